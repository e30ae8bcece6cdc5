"""The command line of the cluster in virtual time: `python -m tests.virtual --help`."""

from __future__ import annotations

import gc
import sys
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from typing import NamedTuple

import click
from holdfast_chaos.runner import RunOptions
from holdfast_chaos.verdict import Verdict

from tests.sim.__main__ import Seeds
from tests.virtual import faults, schedule


class Summary(NamedTuple):
    """What a worker reports of a seed. problem: empty if its run is valid."""

    seed: int
    problem: str
    counts: Counter[str]


def summarize(options: RunOptions) -> Summary:
    seed = options.seed
    try:
        report = schedule.run(options)
    except Exception as error:  # noqa: BLE001 - the other seeds go on
        return Summary(seed, "".join(traceback.format_exception(error)).partition("The log of")[0], Counter())
    finally:
        gc.collect()
    error = "" if report.verdict is Verdict.VALID else "\n".join([report.verdict.value, *report.findings])
    return Summary(seed, error, report.counts)


@click.group()
def main() -> None:
    """Runs whole nodes and real clients in virtual time, under seeded faults.

    See docs/internals/testing.md.
    """
    gc.freeze()  # so that the collection after each seed skips all modules


_nemeses = click.option(
    "--nemesis", "nemeses", multiple=True, type=click.Choice(list(faults.NEMESES)),
    help="Only this kind of fault; may be repeated. Default: each seed chooses.",
)  # fmt: skip
_workload = click.option(
    "--workload", type=click.Choice(sorted({*schedule.WORKLOADS, schedule.FLEET})),
    help="Only this workload; `fleet` writes device documents. Default: each seed chooses one of keys.",
)  # fmt: skip


@main.command()
@_nemeses
@_workload
@click.option("--seeds", type=Seeds(), default="100", show_default=True, help="N, or FIRST:END.")
@click.option("--jobs", type=int, default=2, show_default=True, help="Processes.")
def run(nemeses: tuple[str, ...], workload: str | None, seeds: range, jobs: int) -> None:
    """Runs a range of seeds. Fails unless all are valid."""
    counts: Counter[str] = Counter()
    failed = []
    schedules = [schedule.options_of(seed, nemeses, workload) for seed in seeds]
    with ProcessPoolExecutor(jobs, initializer=gc.freeze) as pool:
        for ran, summary in enumerate(pool.map(summarize, schedules), 1):
            counts += summary.counts
            if summary.problem:
                failed.append(summary.seed)
                click.echo(f"seed {summary.seed}: {summary.problem}")
            if ran % 50 == 0:
                click.echo(f"{ran} seeds have run", err=True)
    for name, count in sorted(counts.items()):
        click.echo(f"{count:10,} {name}")
    click.echo(f"{len(seeds) - len(failed)} passed, {len(failed)} failed")
    if failed:
        only = "".join(f" --nemesis {name}" for name in nemeses)
        only += f" --workload {workload}" if workload else ""
        click.echo(f"To see one in full: python -m tests.virtual replay --seed {failed[0]}{only}")
        sys.exit(1)


@main.command()
@_nemeses
@_workload
@click.option("--seeds", type=Seeds(), required=True, help="N, or FIRST:END.")
def find(nemeses: tuple[str, ...], workload: str | None, seeds: range) -> None:
    """Runs seeds until one is not valid, in this process, which may have a planted bug. Fails if all are."""
    for seed in seeds:
        if problem := summarize(schedule.options_of(seed, nemeses, workload)).problem:
            click.echo(f"seed {seed}: {problem}")
            return
    sys.exit(1)


@main.command()
@_nemeses
@_workload
@click.option("--seed", type=int, required=True)
def replay(nemeses: tuple[str, ...], workload: str | None, seed: int) -> None:
    """Runs one seed, and prints the log of all its processes. Fails unless it is valid."""
    options = schedule.options_of(seed, nemeses, workload)
    click.echo(schedule.describe(options))
    report = schedule.run(options, click.echo)
    click.echo("\n".join([*report.findings, f"{report.verdict.value}, with the digest {report.digest:x}"]))
    sys.exit(report.verdict is not Verdict.VALID)


if __name__ == "__main__":
    main()
