"""The command line of the cluster in virtual time: `python -m tests.virtual --help`."""

from __future__ import annotations

import gc
import multiprocessing
import sys
import traceback
from collections import Counter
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
    except Exception as problem:  # noqa: BLE001 - the other seeds go on
        return Summary(
            seed, "".join(traceback.format_exception(problem)).partition("The log of")[0], Counter()
        )
    finally:
        gc.collect()
    problem = "" if report.verdict is Verdict.VALID else "\n".join([report.verdict.value, *report.findings])
    return Summary(seed, problem, report.counts)


@click.group()
def main() -> None:
    """Runs whole nodes and real clients in virtual time, under seeded faults. See docs/testing.md."""
    gc.freeze()  # so that the collection after each seed skips all modules


_nemeses = click.option(
    "--nemesis", "nemeses", multiple=True, type=click.Choice(list(faults.NEMESES)),
    help="Only this kind of fault; may be repeated. Default: each seed chooses.",
)  # fmt: skip


@main.command()
@_nemeses
@click.option("--seeds", type=Seeds(), default="100", show_default=True, help="N, or FIRST:END.")
@click.option("--jobs", type=int, default=2, show_default=True, help="Processes.")
@click.option("--first", "ends_early", is_flag=True, help="End at the first seed that is not valid.")
def run(nemeses: tuple[str, ...], seeds: range, jobs: int, ends_early: bool) -> None:
    """Runs a range of seeds. Fails unless all are valid."""
    counts: Counter[str] = Counter()
    ran, failed = 0, []
    schedules = (schedule.options_of(seed, nemeses) for seed in seeds)
    with multiprocessing.get_context("fork").Pool(jobs) as pool:  # a fork keeps a planted bug
        for ran, summary in enumerate(pool.imap(summarize, schedules), 1):
            counts += summary.counts
            if summary.problem:
                failed.append(summary.seed)
                click.echo(f"seed {summary.seed}: {summary.problem}")
                if ends_early:
                    break
            if ran % 100 == 0:
                click.echo(f"{ran} seeds have run", err=True)
    for name, count in sorted(counts.items()):
        click.echo(f"{count:10,} {name}")
    click.echo(f"{ran - len(failed)} passed, {len(failed)} failed")
    if failed:
        only = "".join(f" --nemesis {name}" for name in nemeses)
        click.echo(f"To see one in full: python -m tests.virtual replay --seed {failed[0]}{only}")
        sys.exit(1)


@main.command()
@_nemeses
@click.option("--seed", type=int, required=True)
def replay(nemeses: tuple[str, ...], seed: int) -> None:
    """Runs one seed, and prints the log of all its processes. Fails unless it is valid."""
    options = schedule.options_of(seed, nemeses)
    click.echo(schedule.describe(options))
    report = schedule.run(options, click.echo)
    click.echo("\n".join([*report.findings, f"{report.verdict.value}, with the digest {report.digest:x}"]))
    sys.exit(report.verdict is not Verdict.VALID)


if __name__ == "__main__":
    main()
