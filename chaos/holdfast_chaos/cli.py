"""The command line, `python -m holdfast_chaos`: runs, checks and reports.

Exit status: 0 valid · 1 invalid · 2 wrong usage, or a file that is no record · 3 unknown or void.
"""

from __future__ import annotations

import itertools
import json
import math
import shutil
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final, NoReturn

import click
import uvloop
from holdfast_cli.tools.dev import mosquitto

from holdfast_chaos.campaign import line_of, lines, next_seed, options_of, summary, table
from holdfast_chaos.cluster import host_network, releases
from holdfast_chaos.cluster.node_process import NodeEndedError
from holdfast_chaos.fleets import mqtt_judge, mqtt_run, rollout_judge, rollout_run, zoo_judge, zoo_run
from holdfast_chaos.fleets.stage import Programs
from holdfast_chaos.history.record import Header, RecordError
from holdfast_chaos.history.record_file import load
from holdfast_chaos.linearizability.search import STEPS_MAX
from holdfast_chaos.nemesis.registry import (
    MAINTENANCE,
    NEEDS_A_RELEASE,
    NEEDS_HOSTS,
    NEEDS_PROXIES,
    NEMESES,
    REPLICAS,
    fitting,
)
from holdfast_chaos.plan.schedule import KINDS
from holdfast_chaos.plan.workload_generators import GENERATORS
from holdfast_chaos.record_check import WORKLOADS, Budget, check_record
from holdfast_chaos.recovery import judge
from holdfast_chaos.recovery.run import run_seed
from holdfast_chaos.regions import judge as regions_judge
from holdfast_chaos.regions import run as regions_run
from holdfast_chaos.reporting.report import page
from holdfast_chaos.runner import Outcome, RunOptions, check_run, plan_of, run
from holdfast_chaos.scenarios import DAMAGE, SCENARIOS, scenario_runs
from holdfast_chaos.verdict import CheckResult, Verdict, as_json, overall

REPORT: Final = "report.html"
EXIT: Final = {Verdict.VALID: 0, Verdict.INVALID: 1, Verdict.UNKNOWN: 3, Verdict.VOID: 3}
CHECK_S: Final = 300.0
"""Limit for all searches of a run. Keys not searched by then are UNKNOWN; `check` can be given more time."""
_SEVERITY: Final = (0, 3, 1)
"""Exit statuses, best first: of several runs the worst counts."""
_LIMITS: Final = regions_judge.Limits()
_LEASES: Final = click.option(
    "--leases", is_flag=True, help="The namespace has leases. A run in which they serve no read is void."
)


class NoRunError(click.ClickException):
    """The cluster did not start, so there is no record to check."""

    exit_code = 3


def _availability_options(function: Callable[..., None]) -> Callable[..., None]:
    """--recovery-ms, --p99-ms."""
    function = click.option(
        "--p99-ms",
        type=float,
        default=500.0,
        show_default=True,
        help="Latency bound while a fault leaves a majority up.",
    )(function)
    return click.option(
        "--recovery-ms",
        type=float,
        default=2000.0,
        show_default=True,
        help="Writes must succeed within this time after a fault is healed.",
    )(function)


def _job_options(function: Callable[..., None]) -> Callable[..., None]:
    """--seed, --program, --worker-program, --out."""
    for option in (
        click.option(
            "--out", type=click.Path(path_type=Path), help="A new folder. [default: chaos-runs/TIME]"
        ),
        click.option(
            "--worker-program", default="holdfast.cli", help="The same for a worker's command line."
        ),
        click.option(
            "--program", default="holdfast_node", help="Runs a node: the arguments after `python -m`."
        ),
        click.option(
            "--seed",
            type=int,
            default=lambda: time.time_ns() % 1_000_000,
            help="For requests and faults. [default: from the clock]",
        ),
    ):
        function = option(function)
    return function


@click.group("holdfast_chaos")
def root() -> None:
    """Injects faults into a cluster and checks what its clients observed."""


@root.command("run")
@click.option("--workload", type=click.Choice(sorted(GENERATORS)), default="register", show_default=True)
@click.option(
    "--nemesis",
    default="",
    help="Names with commas, or `all` (no freeze, no maintenance); see `list`. [default: none]",
)
@click.option("--nodes", type=click.IntRange(1, 9), default=3, show_default=True)
@click.option("--time", "seconds", type=click.FloatRange(8), default=60.0, show_default=True, help="Seconds.")
@click.option(
    "--rate", type=click.FloatRange(1), default=600.0, show_default=True, help="Requests per second."
)
@click.option(
    "--rate-min",
    type=float,
    default=100.0,
    show_default=True,
    help="Answered operations per second; a run with fewer is void.",
)
@click.option("--clients", type=click.IntRange(1), default=12, show_default=True)
@click.option(
    "--hands", type=click.IntRange(1), default=3, show_default=True, help="Operations in flight per client."
)
@click.option("--seed", type=int, help="For requests and faults. [default: from the clock]")
@click.option(
    "--interval",
    type=click.FloatRange(0.5),
    default=5.0,
    show_default=True,
    help="Average seconds between the starts of two faults.",
)
@click.option(
    "--side-by-side", type=click.IntRange(1), default=1, show_default=True, help="Faults at a time."
)
@click.option(
    "--rest", type=float, default=2.5, show_default=True, help="Seconds without a fault after a single fault."
)
@_availability_options
@click.option("--in-order", is_flag=True, help="Run the nemeses once, as they are listed.")
@click.option(
    "--deadline",
    type=click.FloatRange(0.1),
    default=RunOptions().deadline,
    show_default=True,
    help="Seconds for each call.",
)
@click.option("--no-errors", is_flag=True, help="A failed call makes the run invalid.")
@click.option(
    "--unary", is_flag=True, help="Clients use generated stubs instead of the SDK. Ignores --p99-ms."
)
@click.option(
    "--max-mib",
    type=click.IntRange(1),
    help="Run under the default eviction policy and this limit on bytes. An evicted key counts as lost.",
)
@_LEASES
@click.option(
    "--hosts",
    type=click.Choice(host_network.ADDRESSING),
    is_flag=False,
    flag_value="ipv4",
    help="Give each node a network namespace, and use TLS. Needs root. [without a value: ipv4]",
)
@click.option(
    "--release",
    default="",
    metavar="VERSION",
    help=f"The nodes start with this program: {', '.join(releases.COMMITS)}, latest, or a commit.",
)
@click.option("--program", default="", help="Runs a node: the arguments after `python -m`.")
@click.option("--scenario", type=click.Choice(sorted(SCENARIOS)), help="Replaces --workload and --nemesis.")
@click.option("--out", type=click.Path(path_type=Path), help="A new folder. [default: chaos-runs/TIME]")
def run_command(
    out: Path | None, nemesis: str, program: str, seed: int | None, scenario: str | None, **facts: Any
) -> None:
    """Starts a cluster, injects faults, and checks what its clients observed.

    \b
    Examples:
      # Kill the leader again and again for a minute
      python -m holdfast_chaos run --workload register --nemesis kill-leader
      # Every nemesis in turn, with several workloads, for ten minutes
      python -m holdfast_chaos run --scenario all --time 600
      # On three hosts with TLS, no caller notices a new CA or a new address
      python -m holdfast_chaos run --hosts --nemesis replace-ca,move-node --no-errors
      # Your own build of a node, on five nodes
      python -m holdfast_chaos run --nemesis kill-all --nodes 5 --program "my_node_module"
    """  # noqa: D301 - \b is click's, not Python's
    seed = time.time_ns() % 1_000_000 if seed is None else seed
    folder = _new_folder(out)
    started = ("-m", *program.split()) if program else ()
    facts["hosts"] = facts["hosts"] or ""
    nemeses = nemeses_named(nemesis, facts["nodes"], on_hosts=bool(facts["hosts"]))
    base = RunOptions(nemeses=nemeses, seed=seed, program=started, **facts)
    _check_needs(base)
    if base.hosts:
        host_network.isolate()
    parts = [("", base)] if scenario is None else scenario_runs(scenario, base)
    raise SystemExit(max([_one_run(options, folder / name) for name, options in parts], key=_SEVERITY.index))


def _check_needs(options: RunOptions) -> None:
    """Raises UsageError if the options or the machine lack something that the run needs."""
    for names, is_met, need in (
        (NEEDS_HOSTS, options.hosts, "--hosts"),
        (NEEDS_PROXIES, not options.hosts, "proxies: leave out --hosts"),
        (NEEDS_A_RELEASE, options.release and options.in_order, "--release VERSION and --in-order"),
        (MAINTENANCE, options.side_by_side == 1, "to be alone: leave out --side-by-side"),
    ):
        if not is_met and (unfit := names.intersection(options.nemeses)):
            raise click.UsageError(f"{min(unfit)} needs {need}")
    if options.release and options.max_mib:
        raise click.UsageError("--max-mib needs today's feature level: leave out --release")
    if options.release and options.leases and "finalize" not in options.nemeses:
        raise click.UsageError("--leases needs today's feature level: add the nemesis finalize")
    if options.release and not releases.exists(options.release):
        raise click.UsageError(releases.why_missing(options.release))
    if options.hosts and (obstacle := host_network.obstacle()):
        raise click.UsageError(obstacle)


def _one_run(options: RunOptions, folder: Path) -> int:
    """Runs, checks and reports; returns the exit status."""
    return EXIT[_run_and_report(options, folder).verdict]


def _run_and_report(options: RunOptions, folder: Path) -> Outcome:
    options = options._replace(command=command_of(options))
    skipped = set(options.nemeses) - {fault.name for fault in plan_of(options)}
    if skipped:
        click.echo(f"the run is too short for: {', '.join(sorted(skipped))}", err=True)
    try:
        path = uvloop.run(run(options, folder, lambda line: click.echo(line, err=True)))
    except NodeEndedError as problem:
        raise NoRunError(str(problem)) from problem
    outcome = check_run(path, CHECK_S)
    _print(outcome.record.header, outcome.results)
    (folder / REPORT).write_text(page(outcome.record, outcome.results), encoding="utf-8")
    click.echo(f"report: {folder / REPORT}")
    return outcome


@root.command("campaign")
@click.option(
    "--results",
    type=click.Path(path_type=Path, dir_okay=False),
    required=True,
    help="Gets a line of JSON for each run; a campaign continues after its last line.",
)
@click.option(
    "--minutes",
    type=click.FloatRange(0),
    default=60.0,
    show_default=True,
    help="Start no run after this time; 0: only summarize the results file.",
)
@click.option("--first-seed", type=int, default=1, show_default=True, help="For a new campaign.")
@click.option("--rate", type=click.FloatRange(1), default=600.0, show_default=True)
@click.option(
    "--rate-min",
    type=float,
    default=50.0,
    show_default=True,
    help="Answered operations per second; a run with fewer is void.",
)
@_availability_options
@_LEASES
@click.option("--commit", default="", help="Recorded in each line. [default: from git]")
@click.option("--keep", type=click.Path(path_type=Path), help="Keeps runs that are not valid in this folder.")
def campaign_command(
    results: Path, minutes: float, first_seed: int, commit: str, keep: Path | None, **facts: Any
) -> None:
    """Runs random mixes of faults, one after another, on three or five nodes.

    \b
    Examples:
      # An hour; repeat the command to continue
      python -m holdfast_chaos campaign --results campaign.jsonl --minutes 60
    """  # noqa: D301 - \b is click's, not Python's
    end = time.monotonic() + 60 * minutes
    commit = commit or _commit()
    while time.monotonic() < end:
        seed = next_seed(lines(results), first_seed)
        folder = Path(tempfile.mkdtemp(prefix="holdfast-campaign-")) / str(seed)
        outcome = _run_and_report(options_of(seed, RunOptions(**facts)), folder)
        with results.open("a", encoding="utf-8") as file:
            file.write(json.dumps(line_of(outcome, commit)) + "\n")
        if keep is not None and outcome.verdict is not Verdict.VALID:
            keep.mkdir(parents=True, exist_ok=True)
            shutil.move(folder, keep / str(seed))
        shutil.rmtree(folder.parent, ignore_errors=True)
    known = lines(results)
    click.echo(f"{summary(known)}\n\n{table(known)}")
    raise SystemExit(_worst_status(known))


@root.command("recover")
@click.option("--seeds", type=click.IntRange(0), default=50, show_default=True, help="How many.")
@click.option("--first-seed", type=int, default=1, show_default=True)
@click.option(
    "--out",
    type=click.Path(path_type=Path, file_okay=False),
    default="chaos-runs/recover",
    show_default=True,
    help="Gets results.jsonl, and the files of runs that are not valid. Seeds with a result are skipped.",
)
@click.option("--program", default="holdfast_node", help="Runs a node: the arguments after `python -m`.")
def recover_command(seeds: int, first_seed: int, out: Path, program: str) -> None:
    """Destroys a majority under load, recovers the cluster, and checks what its clients observed.

    \b
    Examples:
      # Fifty seeds; repeat the command to continue
      python -m holdfast_chaos recover --seeds 50
      # One seed again
      python -m holdfast_chaos recover --first-seed 7 --seeds 1 --out chaos-runs/again
    """  # noqa: D301 - \b is click's, not Python's
    results, commit = out / "results.jsonl", _commit()
    for seed in sorted(
        set(range(first_seed, first_seed + seeds)) - {line["seed"] for line in lines(results)}
    ):
        folder = out.resolve() / f"seed-{seed}"
        shutil.rmtree(folder, ignore_errors=True)  # of a run that was interrupted
        try:
            line = uvloop.run(run_seed(seed, folder, ("-m", *program.split()))) | {"commit": commit}
        except NodeEndedError as problem:
            raise NoRunError(str(problem)) from problem
        with results.open("a", encoding="utf-8") as file:
            file.write(json.dumps(line) + "\n")
        click.echo(json.dumps(line), err=True)
        if Verdict(line["verdict"]) is Verdict.VALID:
            shutil.rmtree(folder)
    known = lines(results)
    click.echo(judge.summary(known))
    raise SystemExit(_worst_status(known))


@root.command("write-behind")
@click.option("--faults", type=click.IntRange(1), default=100, show_default=True, help="Kills and pauses.")
@click.option("--rate", type=click.FloatRange(1), default=600.0, show_default=True, help="Writes per second.")
@_job_options
def write_behind_command(
    faults: int, rate: float, seed: int, program: str, worker_program: str, out: Path | None
) -> None:
    """Kills and pauses workers, nodes and PostgreSQL under a write-behind job, and checks the table.

    \b
    Examples:
      # A hundred faults
      python -m holdfast_chaos write-behind
      # With a planted bug in the nodes
      python -m holdfast_chaos write-behind --faults 20 --program "tests.planted NAME holdfast_node"
    """  # noqa: D301 - \b is click's, not Python's
    try:  # only this verb needs the examples and a database driver
        from examples.settings_service import postgres
        from holdfast_chaos.write_behind import judge, run
    except ModuleNotFoundError as problem:
        raise click.UsageError(f"{problem}: run it in the root of a checkout, after `make setup`") from None
    if not postgres.IS_INSTALLED:
        raise click.UsageError("PostgreSQL is not installed: apt-get install postgresql")
    folder = _new_folder(out)
    options = run.Options(seed, faults, rate, ("-m", *program.split()), ("-m", *worker_program.split()))
    # PostgreSQL is no child of the harness, so it would outlive a sudden end.
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background job ignores it
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    click.echo(f"seed {seed}; the logs are in {folder}", err=True)
    try:
        seen = uvloop.run(run.run(options, folder.resolve(), lambda line: click.echo(line, err=True)))
    except NodeEndedError as problem:
        raise NoRunError(str(problem)) from problem
    observed = {name: getattr(seen, name) for name in ("writes", "waits", "reads", "commits")}
    (folder / "observed.json").write_text(json.dumps(observed), encoding="utf-8")
    _end_with(judge.judge(seen), folder)


@root.command("regions")
@click.option(
    "--time", "seconds", type=click.FloatRange(1), default=20.0, show_default=True, help="Of the lag."
)
@click.option(
    "--rate", type=click.FloatRange(10), default=_LIMITS.rate, show_default=True, help="Writes a second."
)
@click.option("--delay-ms", type=click.FloatRange(0, 1000), default=50.0, show_default=True, help="Each way.")
@click.option("--nodes", type=click.IntRange(1, 9), default=3, show_default=True, help="In each region.")
@click.option("--wipe", is_flag=True, help="The lost region also loses its disks.")
@click.option("--patient", is_flag=True, help="For a busy machine: judge the data, but no time or rate.")
@click.option("--out", type=click.Path(path_type=Path), help="A new folder. [default: chaos-runs/TIME]")
def regions_command(out: Path | None, patient: bool, **facts: Any) -> None:
    """Mirrors one region to another, loses the first, and goes through the runbook. Needs root.

    \b
    Examples:
      # 2000 writes a second, and 50 ms each way
      python -m holdfast_chaos regions
      # Further apart; the lost region is built anew
      python -m holdfast_chaos regions --delay-ms 150 --wipe
    """  # noqa: D301 - \b is click's, not Python's
    folder, options = _new_folder(out), regions_run.Options(**facts)
    if obstacle := host_network.obstacle(with_tunnels=True):
        raise click.UsageError(f"each region is a host, a network namespace; {obstacle}")
    host_network.isolate()
    seen = uvloop.run(regions_run.run(options, folder.resolve(), click.echo))
    limits = (
        regions_judge.Limits(0, math.inf, math.inf, math.inf)
        if patient
        else _LIMITS._replace(rate=options.rate)
    )
    _end_with(regions_judge.judge(seen, limits), folder)


@root.command("rollout")
@click.option("--bad", type=click.IntRange(500), default=10_000, show_default=True, help="Devices.")
@click.option("--good", type=click.IntRange(100), default=100_000, show_default=True, help="Devices.")
@click.option("--kills", type=click.IntRange(2), default=6, show_default=True, help="In the good rollout.")
@_job_options
def rollout_command(out: Path | None, program: str, worker_program: str, **facts: Any) -> None:
    """Checks that a bad rollout stops and is undone, and that a good one reaches each device once.

    \b
    Examples:
      # 10 000 and 100 000 devices
      python -m holdfast_chaos rollout
      # Smaller, with a planted bug in the workers
      python -m holdfast_chaos rollout --good 1000 --worker-program "tests.planted NAME holdfast.cli"
    """  # noqa: D301 - \b is click's, not Python's
    folder = _new_folder(out)
    seen = _run_fleet(rollout_run.run, rollout_run.Options(**facts), folder, program, worker_program)
    _end_with(rollout_judge.judge(seen), folder)


@root.command("mqtt")
@click.option("--devices", type=click.IntRange(50, 10_000), default=1000, show_default=True)
@click.option(
    "--time", "seconds", type=click.FloatRange(0, mqtt_run.ROUND_S), default=mqtt_run.ROUND_S,
    show_default=True, help="Of the measurement.",
)  # fmt: skip
@click.option("--patient", is_flag=True, help="For a busy machine: judge the data, but not the time.")
@_job_options
def mqtt_command(out: Path | None, program: str, worker_program: str, patient: bool, **facts: Any) -> None:
    """Times the deltas of MQTT devices, then restarts broker, bridge and nodes. No change may be missed.

    \b
    Examples:
      # 1000 devices
      python -m holdfast_chaos mqtt
    """  # noqa: D301 - \b is click's, not Python's
    if mosquitto.PROGRAM is None:
        raise click.UsageError(mosquitto.MISSING)
    folder = _new_folder(out)
    seen = _run_fleet(mqtt_run.run, mqtt_run.Options(**facts), folder, program, worker_program)
    _end_with(mqtt_judge.judge(seen, math.inf if patient else mqtt_judge.P99_MS), folder)


@root.command("zoo")
@click.option("--seeds", type=click.IntRange(0), default=200, show_default=True, help="How many.")
@click.option("--first-seed", type=click.IntRange(1), default=1, show_default=True)
@click.option(
    "--log", type=click.Choice(["shown", "hidden"]), help="The broker's log. [default: each for some seeds]"
)
@click.option(
    "--out",
    type=click.Path(path_type=Path, file_okay=False),
    default="chaos-runs/zoo",
    show_default=True,
    help="Gets results.jsonl and the logs. Seeds with a result are skipped.",
)
@click.option("--program", default="holdfast_node", help="Runs a node: the arguments after `python -m`.")
@click.option("--worker-program", default="holdfast.cli", help="The same for a worker's command line.")
def zoo_command(
    seeds: int, first_seed: int, log: str | None, out: Path, program: str, worker_program: str
) -> None:
    """Checks the verdicts of rollouts against what MQTT firmware of many kinds really runs.

    \b
    Examples:
      # 200 seeds; repeat the command to continue
      python -m holdfast_chaos zoo
      # One seed again
      python -m holdfast_chaos zoo --first-seed 7 --seeds 1 --out chaos-runs/again
    """  # noqa: D301 - \b is click's, not Python's
    if mosquitto.PROGRAM is None:
        raise click.UsageError(mosquitto.MISSING)
    results, commit = out / "results.jsonl", _commit()

    def finished(seen: zoo_judge.Observed) -> None:
        result = zoo_judge.judge(seen)
        (checked,) = as_json([result])["checkers"]
        with results.open("a", encoding="utf-8") as file:
            file.write(json.dumps({"seed": seen.plan.seed, "commit": commit, **checked}) + "\n")
        click.echo(f"seed {seen.plan.seed}: {result.verdict}; {result.checked}")
        _print_findings(result)

    left = set(range(first_seed, first_seed + seeds)) - {line["seed"] for line in lines(results)}
    for wave, members in itertools.groupby(sorted(left), zoo_run.wave_of):
        options = zoo_run.Options(list(members), log == "shown" if log else wave % 2 == 0, finished)
        folder = out / f"from-seed-{options.seed}"
        shutil.rmtree(folder, ignore_errors=True)  # of a run that was interrupted
        _run_fleet(zoo_run.run, options, folder, program, worker_program)
        for data in list(folder.glob("node-*/data")):
            shutil.rmtree(data)
    known = lines(results)
    broken = Counter(rule for line in known for rule in {each["rule"] for each in line["findings"]})
    click.echo(f"{sum(line['verdict'] == Verdict.VALID for line in known)} of {len(known)} seeds are valid")
    for rule, count in broken.most_common():
        click.echo(f"  {rule:<12} is broken in {count}")
    raise SystemExit(_worst_status(known))


def _run_fleet(perform: Callable[..., Any], options: Any, folder: Path, *programs: str) -> Any:
    began, started = time.monotonic(), Programs(*(("-m", *each.split()) for each in programs))

    def say(line: str) -> None:
        click.echo(f"{time.monotonic() - began:4.0f} s  {line}", err=True)

    say(f"seed {options.seed}; the logs are in {folder}")
    try:
        return uvloop.run(perform(options, started, folder.resolve(), say))
    except NodeEndedError as problem:
        raise NoRunError(str(problem)) from problem


def _new_folder(out: Path | None) -> Path:
    if out is not None and out.exists():
        raise click.UsageError(f"{out} exists already; --out must name a new folder")
    return out or Path("chaos-runs") / time.strftime("%Y%m%dT%H%M%S")


def _end_with(result: CheckResult, folder: Path) -> NoReturn:
    """Prints and saves the result of a run that has one checker. Of a valid run, only the logs stay."""
    (folder / "verdict.json").write_text(json.dumps(as_json([result]), indent=2), encoding="utf-8")
    for name, figure in result.figures.items():
        click.echo(f"  {name.replace('_', ' '):<40} {figure}")
    _print_findings(result)
    if result.verdict is Verdict.VALID:
        for data in list(folder.rglob("node-*/data")):
            shutil.rmtree(data)
    click.echo(f"{result.verdict.upper()}; the logs are in {folder}")
    raise SystemExit(EXIT[result.verdict])


def _worst_status(known: Iterable[dict[str, Any]]) -> int:
    return max((EXIT[Verdict(line["verdict"])] for line in known), key=_SEVERITY.index, default=0)


def _commit() -> str:
    command = ("git", "rev-parse", "--short", "HEAD")
    asked = subprocess.run(command, check=False, capture_output=True, text=True)
    return asked.stdout.strip() or "unknown"


def nemeses_named(text: str, nodes: int, *, on_hosts: bool = False) -> tuple[str, ...]:
    """The nemeses that an option names, checked against the number of nodes. Raises UsageError."""
    if text == "all":
        return fitting(
            (name for name in NEMESES if name not in {"freeze", *MAINTENANCE}), nodes, on_hosts=on_hosts
        )
    names = tuple(name for name in text.split(",") if name)
    for name in names:
        if name not in NEMESES:
            raise click.UsageError(f"there is no nemesis {name!r}; `list` shows the names")
        if not fitting([name], nodes):
            raise click.UsageError(f"{name} needs a spare node: use --nodes {REPLICAS + 1} or more")
    if "freeze" in names and (damage := [name for name in names if name in DAMAGE]):
        why = "freeze compares answers with the disks, so it excludes faults that damage disks"
        raise click.UsageError(f"{why}: {', '.join(damage)}")
    return names


def command_of(options: RunOptions) -> str:
    """The command line that repeats a run: the same faults at the same times, and the same requests."""
    words = ["python -m holdfast_chaos run"]
    words += [f"--nemesis {','.join(options.nemeses)}"] if options.nemeses else []
    words += [f'--program "{" ".join(options.program[1:])}"'] if options.program else []
    shown = {"time": options.seconds, **options._asdict()}
    for name in ("nemeses", "program", "seconds", "command"):
        del shown[name]
    for name, value in shown.items():
        if value is not False and value not in ("", None):
            words.append(f"--{name.replace('_', '-')}" + ("" if value is True else f" {value}"))
    return " ".join(words)


@root.command("list")
def list_command() -> None:
    """Lists the workloads, the nemeses and the scenarios."""
    click.echo("workloads and their checkers:")
    for name in sorted(GENERATORS):
        click.echo(f"  {name:<10} {', '.join(WORKLOADS[name])}")
    click.echo("nemeses:")
    for name, kind in KINDS.items():
        if name in NEMESES:
            about = (NEMESES[name].__doc__ or "").strip().splitlines()[0]
            click.echo(f"  {name:<20} {kind.shortest_s:g}-{kind.longest_s:g} s  {about}")
    click.echo("scenarios:")
    for name, parts in SCENARIOS.items():
        for part in parts:
            click.echo(f"  {name:<10} {part.workload:<10} {', '.join(part.nemeses)}")


@root.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("-o", "--output", type=click.Choice(["table", "json"]), default="table", show_default=True)
@click.option(
    "--steps",
    type=click.IntRange(1),
    default=STEPS_MAX,
    show_default=True,
    help="Maximum steps of the search for each key.",
)
@click.option("--seconds", type=click.FloatRange(0), help="Limit for all searches together. [default: none]")
def check(file: Path, output: str, steps: int, seconds: float | None) -> None:
    """Checks a saved record again.

    \b
    Examples:
      # Print the result as text
      python -m holdfast_chaos check record.jsonl
      # As JSON, with a larger budget for keys that were left unknown
      python -m holdfast_chaos check record.jsonl -o json --steps 50000000
    """  # noqa: D301 - \b is click's, not Python's
    until = None if seconds is None else time.monotonic() + seconds
    budget = Budget(steps, None if until is None else lambda: time.monotonic() > until)
    try:
        record = load(file)
        results = check_record(record, budget)
    except (RecordError, UnicodeDecodeError) as problem:
        raise click.UsageError(f"{file}: {problem}") from None
    if record.torn:
        click.echo("the last line is incomplete and was ignored", err=True)
    if output == "json":
        header = {**record.header._asdict(), "settings": dict(record.header.settings)}
        document = {"file": str(file), "header": header, "torn": record.torn, **as_json(results)}
        click.echo(json.dumps(document, indent=2, ensure_ascii=False))
    else:
        _print(record.header, results)
    raise SystemExit(EXIT[overall(results)])


@root.command("report")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--out", type=click.Path(path_type=Path), help="The HTML file. [default: report.html beside FILE]"
)
def report_command(file: Path, out: Path | None) -> None:
    """Checks a saved record and writes its HTML report.

    \b
    Examples:
      # Write the report of a run again
      python -m holdfast_chaos report chaos-runs/20260101T120000/record.jsonl
    """  # noqa: D301 - \b is click's, not Python's
    try:
        record = load(file)
        results = check_record(record)
    except (RecordError, UnicodeDecodeError) as problem:
        raise click.UsageError(f"{file}: {problem}") from None
    target = out or file.with_name(REPORT)
    target.write_text(page(record, results), encoding="utf-8")
    click.echo(f"{overall(results)}: {target}")


def _print(header: Header, results: Iterable[CheckResult]) -> None:
    every = tuple(results)
    faults = ", ".join(header.nemeses) or "no faults"
    click.echo(
        f"{header.workload} on {header.nodes} nodes, {faults}, seed {header.seed}: {overall(every).upper()}"
    )
    for result in every:
        click.echo(f"  {result.checker:<16} {result.verdict:<8} {result.checked}".rstrip())
        _print_findings(result)
    click.echo(f"repeat with: {header.command}")


def _print_findings(result: CheckResult) -> None:
    for finding in result.findings:
        where = f"{finding.key}: " if finding.key else ""
        click.echo(f"    {finding.rule}: {where}{finding.message}")
        for line in finding.story:
            click.echo(f"      {line}")
    if result.found > len(result.findings):
        click.echo(f"    ... and {result.found - len(result.findings)} more")
