"""Subcommands with their own judge: recover, write-behind, follow, regions, rollout, mqtt and zoo."""

from __future__ import annotations

import itertools
import json
import math
import shutil
import signal
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import reduce
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NoReturn

import click
import uvloop
from holdfast_cli.tools.dev import mosquitto

from holdfast_chaos.campaign import lines
from holdfast_chaos.cli.ports import PORTS_OPTION, listening_within
from holdfast_chaos.cli.results import (
    EXIT,
    NoRunError,
    current_commit,
    new_folder,
    print_findings,
    worst_status,
)
from holdfast_chaos.cluster import host_network, releases
from holdfast_chaos.cluster.node_process import NodeEndedError
from holdfast_chaos.fleets import mqtt_judge, mqtt_run, rollout_judge, rollout_run, zoo_judge, zoo_run
from holdfast_chaos.fleets.stage import Programs
from holdfast_chaos.recovery import judge
from holdfast_chaos.recovery.run import choices_of, run_seed
from holdfast_chaos.regions import judge as regions_judge
from holdfast_chaos.regions import run as regions_run
from holdfast_chaos.reporting.wording import MEANINGS
from holdfast_chaos.verdict import CheckResult, Verdict, as_json, label_of

_LIMITS: Final = regions_judge.Limits()
NODES: Final = 3
"""The number of nodes in a run with workers."""


def _job_options(function: Callable[..., None]) -> Callable[..., None]:
    """Adds --seed, --program, --worker-program, --out and --ports to a command."""
    for option in (
        PORTS_OPTION,
        click.option(
            "--out",
            type=click.Path(path_type=Path),
            help="A new folder for the results. [default: chaos-runs/TIME]",
        ),
        click.option(
            "--worker-program",
            default="holdfast_cli",
            help="The program that runs a worker, as the arguments after `python -m`.",
        ),
        click.option(
            "--program",
            default="holdfast_node",
            help="The program that runs a node, as the arguments after `python -m`.",
        ),
        click.option(
            "--seed",
            type=int,
            default=lambda: time.time_ns() % 1_000_000,
            help="Random seed for requests and faults. [default: from the clock]",
        ),
    ):
        function = option(function)
    return function


@click.command("recover")
@click.option(
    "--seeds",
    type=click.IntRange(0),
    default=50,
    show_default=True,
    help="Number of runs, each with its own seed.",
)
@click.option("--first-seed", type=int, default=1, show_default=True)
@click.option(
    "--out",
    type=click.Path(path_type=Path, file_okay=False),
    default="chaos-runs/recover",
    show_default=True,
    help="Folder for results.jsonl and for the files of runs that are not valid. Seeds that already have a"
    " result are skipped.",
)
@click.option(
    "--program",
    default="holdfast_node",
    help="The program that runs a node, as the arguments after `python -m`.",
)
@PORTS_OPTION
def recover_command(seeds: int, first_seed: int, out: Path, program: str, ports: range | None) -> None:
    """Destroys a majority under load, recovers the cluster, and checks what its clients observed.

    \b
    Examples:
      # Run fifty seeds; run the command again to continue
      python -m holdfast_chaos recover --seeds 50
      # Rerun one seed
      python -m holdfast_chaos recover --first-seed 7 --seeds 1 --out chaos-runs/again
    """  # noqa: D301 - \b is click's, not Python's
    results, commit = out / "results.jsonl", current_commit()
    left = set(range(first_seed, first_seed + seeds)) - {line["seed"] for line in lines(results)}
    nodes = max((choices_of(seed).nodes for seed in left), default=0)
    for seed in sorted(left):
        folder = out.resolve() / f"seed-{seed}"
        shutil.rmtree(folder, ignore_errors=True)  # left over from an interrupted run
        try:
            with listening_within(ports, nodes=nodes):
                line = uvloop.run(run_seed(seed, folder, ("-m", *program.split()))) | {"commit": commit}
        except NodeEndedError as error:
            raise NoRunError(str(error)) from error
        with results.open("a", encoding="utf-8") as file:
            file.write(json.dumps(line) + "\n")
        click.echo(json.dumps(line), err=True)
        if Verdict(line["verdict"]) is Verdict.VALID:
            shutil.rmtree(folder)
    known = lines(results)
    click.echo(judge.summary(known))
    raise SystemExit(worst_status(known))


@click.command("write-behind")
@click.option(
    "--faults", type=click.IntRange(1), default=100, show_default=True, help="Number of kills and pauses."
)
@click.option("--rate", type=click.FloatRange(1), default=600.0, show_default=True, help="Writes per second.")
@_job_options
def write_behind_command(
    faults: int,
    rate: float,
    seed: int,
    program: str,
    worker_program: str,
    out: Path | None,
    ports: range | None,
) -> None:
    """Kills and pauses workers, nodes and PostgreSQL under a write-behind job, and checks the table.

    \b
    Examples:
      # Inject a hundred faults
      python -m holdfast_chaos write-behind
      # Run with a planted bug in the nodes
      python -m holdfast_chaos write-behind --faults 20 --program "tests.planted NAME holdfast_node"
    """  # noqa: D301 - \b is click's, not Python's
    _prepare_for_postgresql()
    from holdfast_chaos.write_behind import judge, run

    folder = new_folder(out)
    options = run.Options(seed, faults, rate, ("-m", *program.split()), ("-m", *worker_program.split()))
    click.echo(f"seed {seed}; the logs are in {folder}", err=True)
    try:
        with listening_within(ports, nodes=NODES, others=run.WORKERS):
            seen = uvloop.run(run.run(options, folder.resolve(), lambda line: click.echo(line, err=True)))
    except NodeEndedError as error:
        raise NoRunError(str(error)) from error
    observed = {name: getattr(seen, name) for name in ("writes", "waits", "reads", "commits")}
    (folder / "observed.json").write_text(json.dumps(observed), encoding="utf-8")
    _end_with(judge.judge(seen), folder)


@click.command("regions")
@click.option(
    "--time",
    "seconds",
    type=click.FloatRange(1),
    default=20.0,
    show_default=True,
    help="How many seconds to measure the mirror's lag. The failover and failback take additional time.",
)
@click.option(
    "--rate", type=click.FloatRange(10), default=_LIMITS.rate, show_default=True, help="Writes per second."
)
@click.option(
    "--delay-ms",
    type=click.FloatRange(0, 1000),
    default=50.0,
    show_default=True,
    help="Network delay between the regions, each way.",
)
@click.option(
    "--nodes", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of nodes in each region."
)
@click.option("--wipe", is_flag=True, help="The lost region also loses its disks.")
@click.option("--patient", is_flag=True, help="For a busy machine: check the data, but not times or rates.")
@click.option(
    "--out", type=click.Path(path_type=Path), help="A new folder for the results. [default: chaos-runs/TIME]"
)
@PORTS_OPTION
def regions_command(out: Path | None, patient: bool, ports: range | None, **facts: Any) -> None:
    """Mirrors one region to another, takes the first down, and follows the failover runbook. Needs root.

    \b
    Examples:
      # Run 2000 writes per second, with a delay of 50 ms each way
      python -m holdfast_chaos regions
      # Use a longer delay, and rebuild the lost region from scratch
      python -m holdfast_chaos regions --delay-ms 150 --wipe
    """  # noqa: D301 - \b is click's, not Python's
    folder, options = new_folder(out), regions_run.Options(**facts)
    if obstacle := host_network.obstacle(with_tunnels=True):
        raise click.UsageError(f"each region is a host, a network namespace; {obstacle}")
    host_network.isolate()
    with listening_within(ports, nodes=0, others=2):  # the nodes have hosts of their own
        seen = uvloop.run(regions_run.run(options, folder.resolve(), click.echo))
    limits = (
        regions_judge.Limits(0, math.inf, math.inf, math.inf)
        if patient
        else _LIMITS._replace(rate=options.rate)
    )
    _end_with(regions_judge.judge(seen, limits), folder)


@click.command("rollout")
@click.option(
    "--bad",
    type=click.IntRange(500),
    default=10_000,
    show_default=True,
    help="Number of devices in the bad rollout.",
)
@click.option(
    "--good",
    type=click.IntRange(100),
    default=100_000,
    show_default=True,
    help="Number of devices in the good rollout.",
)
@click.option(
    "--kills",
    type=click.IntRange(2),
    default=6,
    show_default=True,
    help="Number of processes to kill during the good rollout.",
)
@_job_options
def rollout_command(
    out: Path | None, ports: range | None, program: str, worker_program: str, **facts: Any
) -> None:
    """Checks that a bad rollout stops and is undone, and that a good one reaches each device once.

    \b
    Examples:
      # Run with 10 000 and 100 000 devices
      python -m holdfast_chaos rollout
      # Run with fewer devices, and a planted bug in the workers
      python -m holdfast_chaos rollout --good 1000 --worker-program "tests.planted NAME holdfast_cli"
    """  # noqa: D301 - \b is click's, not Python's
    folder = new_folder(out)
    seen = _run_fleet(rollout_run.run, rollout_run.Options(**facts), folder, ports, program, worker_program)
    _end_with(rollout_judge.judge(seen), folder)


@click.command("mqtt")
@click.option("--devices", type=click.IntRange(50, 10_000), default=1000, show_default=True)
@click.option(
    "--time", "seconds", type=click.FloatRange(0, mqtt_run.ROUND_S), default=mqtt_run.ROUND_S,
    show_default=True,
    help="How many seconds to measure the latency of deltas. The restarts take additional time.",
)  # fmt: skip
@click.option("--patient", is_flag=True, help="For a busy machine: check the data, but not the latency.")
@click.option(
    "--release",
    default="",
    metavar="VERSION",
    help="Begin with `latest` or a later commit, then upgrade the nodes, but not the bridge, and finalize.",
)
@_job_options
def mqtt_command(
    out: Path | None, ports: range | None, program: str, worker_program: str, patient: bool, **facts: Any
) -> None:
    """Measures how fast deltas reach MQTT devices, and checks that restarts lose no change.

    It restarts the broker, the bridge and the nodes.

    \b
    Examples:
      # 1000 devices
      python -m holdfast_chaos mqtt
      # Upgrade the nodes under a bridge of the latest release
      python -m holdfast_chaos mqtt --release latest --patient
    """  # noqa: D301 - \b is click's, not Python's
    if mosquitto.PROGRAM is None:
        raise click.UsageError(mosquitto.MISSING)
    if facts["release"] and (obstacle := releases.obstacle(facts["release"])):
        raise click.UsageError(obstacle)
    folder = new_folder(out)
    seen = _run_fleet(mqtt_run.run, mqtt_run.Options(**facts), folder, ports, program, worker_program)
    _end_with(mqtt_judge.judge(seen, math.inf if patient else mqtt_judge.P99_MS), folder)


def _wave_options(name: str, seeds: int) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Returns the options of a command whose seeds run in waves, each on one cluster."""
    options = (
        click.option(
            "--seeds", type=click.IntRange(0), default=seeds, show_default=True,
            help="Number of runs, each with its own seed.",
        ),
        click.option("--first-seed", type=click.IntRange(1), default=1, show_default=True),
        click.option(
            "--out", type=click.Path(path_type=Path, file_okay=False), default=f"chaos-runs/{name}",
            show_default=True,
            help="Folder for results.jsonl and the logs. Seeds that already have a result are skipped.",
        ),
        click.option(
            "--program", default="holdfast_node",
            help="The program that runs a node, as the arguments after `python -m`.",
        ),
        click.option(
            "--worker-program", default="holdfast_cli",
            help="The program that runs a worker, as the arguments after `python -m`.",
        ),
        PORTS_OPTION,
    )  # fmt: skip
    return lambda function: reduce(lambda inner, option: option(inner), reversed(options), function)


@click.command("zoo")
@click.option(
    "--log",
    type=click.Choice(["shown", "hidden"]),
    help="Whether the bridge receives the broker's log. [default: varies with the seed]",
)
@_wave_options("zoo", 300)
def zoo_command(
    seeds: int,
    first_seed: int,
    log: str | None,
    out: Path,
    program: str,
    worker_program: str,
    ports: range | None,
) -> None:
    """Checks rollouts and `--differs` against the settings that many kinds of firmware really run.

    \b
    Examples:
      # Run 300 seeds; run the command again to continue
      python -m holdfast_chaos zoo
      # Rerun one seed
      python -m holdfast_chaos zoo --first-seed 7 --seeds 1 --out chaos-runs/again
    """  # noqa: D301 - \b is click's, not Python's
    if mosquitto.PROGRAM is None:
        raise click.UsageError(mosquitto.MISSING)

    def options_of(members: list[int], wave: int) -> zoo_run.Options:
        shows_log = log == "shown" if log else wave % 2 == 0
        return zoo_run.Options(
            members, shows_log, lambda seen: _record(out, seen.plan.seed, zoo_judge.judge(seen))
        )

    chosen = range(first_seed, first_seed + seeds)
    known = _run_waves(zoo_run, options_of, chosen, out, ports, program, worker_program)
    click.echo(zoo_judge.summary([line["figures"] for line in known]))
    _end_waves(known)


@click.command("follow")
@_wave_options("follow", 100)
@click.option(
    "--database", type=click.Choice(["postgresql", "sqlite"]), default="postgresql", show_default=True,
    help="The database of the tables. A file of SQLite is restored instead of killed.",
)  # fmt: skip
def follow_command(
    seeds: int,
    first_seed: int,
    out: Path,
    program: str,
    worker_program: str,
    database: str,
    ports: range | None,
) -> None:
    """Changes three joined tables with plain SQL while workers, nodes and the database are killed and frozen.

    \b
    Examples:
      # Run 100 seeds; run the command again to continue
      python -m holdfast_chaos follow
      # Run with a planted bug in the workers
      python -m holdfast_chaos follow --seeds 10 --worker-program "tests.planted follow-cursor holdfast_cli"
    """  # noqa: D301 - \b is click's, not Python's
    _prepare_for_postgresql()
    from holdfast_chaos.following import judge, run

    def options_of(members: list[int], _wave: int) -> run.Options:
        return run.Options(members, database, lambda seen: _record(out, seen.seed, judge.judge(seen)))

    chosen = range(first_seed, first_seed + seeds)
    _end_waves(_run_waves(run, options_of, chosen, out, ports, program, worker_program))


def _prepare_for_postgresql() -> None:
    """Only the subcommands that call this need the examples and a database driver."""
    try:
        import psycopg  # noqa: F401 - the runs import it

        from examples.settings_service import postgres
    except ModuleNotFoundError as error:
        raise click.UsageError(f"{error}: run it in the root of a checkout, after `make setup`") from None
    if not postgres.IS_INSTALLED:
        raise click.UsageError("PostgreSQL is not installed: apt-get install postgresql")
    # PostgreSQL is not a child of the harness, so it would keep running if the harness exited abruptly.
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background job ignores it
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))


def _record(out: Path, seed: int, result: CheckResult) -> None:
    (checked,) = as_json([result])["checkers"]
    with (out / "results.jsonl").open("a", encoding="utf-8") as file:
        file.write(json.dumps({"seed": seed, "commit": current_commit(), **checked}) + "\n")
    click.echo(f"seed {seed}: {result.verdict}; {result.checked}")
    print_findings(result)


def _run_waves(
    module: ModuleType,
    options_of: Callable[[list[int], int], Any],
    seeds: range,
    out: Path,
    ports: range | None,
    *programs: str,
) -> list[dict[str, Any]]:
    """Runs the seeds that have no result yet with the module's `run`, and returns all results."""
    results = out / "results.jsonl"
    left = set(seeds) - {line["seed"] for line in lines(results)}
    for wave, members in itertools.groupby(sorted(left), module.wave_of):
        options = options_of(list(members), wave)
        folder = out / f"from-seed-{options.seed}"
        shutil.rmtree(folder, ignore_errors=True)  # left over from an interrupted run
        _run_fleet(module.run, options, folder, ports, *programs)
        for data in list(folder.glob("node-*/data")):
            shutil.rmtree(data)
    return lines(results)


def _end_waves(known: list[dict[str, Any]]) -> NoReturn:
    """Prints the seeds that are not valid and the broken rules, and exits with the worst status."""
    seeds: dict[str, list[str]] = defaultdict(list)
    broken: Counter[str] = Counter()
    for line in known:
        seeds[line["verdict"]].append(str(line["seed"]))
        if line["verdict"] == Verdict.INVALID:
            # The findings of a campaign that began with release 0.7.0 have no verdict.
            violations = (f for f in line["findings"] if f.get("verdict", Verdict.INVALID) == Verdict.INVALID)
            broken.update({finding["rule"] for finding in violations})
    click.echo(f"{len(seeds.pop(Verdict.VALID, []))} of {len(known)} seeds are valid")
    for verdict, numbers in sorted(seeds.items()):
        click.echo(f"{verdict}: {'seed' if len(numbers) == 1 else 'seeds'} {', '.join(numbers)}")
    for rule, count in broken.most_common():
        click.echo(f"  {rule:<12} is broken in {count}")
    raise SystemExit(worst_status(known))


def _run_fleet(
    perform: Callable[..., Any], options: Any, folder: Path, ports: range | None, *programs: str
) -> Any:
    began, started = time.monotonic(), Programs(*(("-m", *each.split()) for each in programs))

    def say(line: str) -> None:
        click.echo(f"{time.monotonic() - began:4.0f} s  {line}", err=True)

    say(f"seed {options.seed}; the logs are in {folder}")
    try:
        with listening_within(ports, nodes=NODES, others=2):  # two workers, or a worker and a broker
            return uvloop.run(perform(options, started, folder.resolve(), say))
    except NodeEndedError as error:
        raise NoRunError(str(error)) from error


def _end_with(result: CheckResult, folder: Path) -> NoReturn:
    """Prints and saves the result of a run that has one checker, and exits with its status.

    If the run is valid, the nodes' data is deleted and their logs are kept.
    """
    (folder / "verdict.json").write_text(json.dumps(as_json([result]), indent=2), encoding="utf-8")
    for name, figure in result.figures.items():
        click.echo(f"  {label_of(name):<40} {figure}")
    print_findings(result)
    if result.verdict is Verdict.VALID:
        for data in list(folder.rglob("node-*/data")):
            shutil.rmtree(data)
    click.echo(MEANINGS[result.verdict])
    click.echo(f"{result.verdict.upper()}; the logs are in {folder}")
    raise SystemExit(EXIT[result.verdict])
