"""The subcommands that write and check records: run, campaign, list, check and report."""

from __future__ import annotations

import json
import shutil
import tempfile
import textwrap
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

import click
import uvloop

from holdfast_chaos.campaign import SIZES, line_of, lines, next_seed, options_of, summary, table
from holdfast_chaos.cli.ports import PORTS_OPTION, listening_within
from holdfast_chaos.cli.results import (
    EXIT,
    SEVERITY,
    NoRunError,
    current_commit,
    new_folder,
    print_findings,
    worst_status,
)
from holdfast_chaos.cluster import host_network, releases
from holdfast_chaos.cluster.node_process import NodeEndedError
from holdfast_chaos.history.record import Header, Record, RecordError
from holdfast_chaos.history.record_file import load
from holdfast_chaos.limits import MIXED_RATE_MIN, OPERATIONS_MIN, RECOVERY_REQUESTS, Limits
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
from holdfast_chaos.plan.workload_generators import DESCRIPTIONS, GENERATORS
from holdfast_chaos.record_check import CHECKERS, WORKLOADS, Budget, check_record
from holdfast_chaos.reporting.report import page
from holdfast_chaos.reporting.wording import MEANINGS, WHY_LONGER, rule_of, time_spent
from holdfast_chaos.runner import Outcome, RunOptions, check_run, expected_load_s, plan_of, run
from holdfast_chaos.scenarios import DAMAGE, SCENARIOS, scenario_runs
from holdfast_chaos.verdict import CheckResult, Verdict, as_json, overall

REPORT: Final = "report.html"
WIDTH: Final = 110
CHECK_S: Final = 300.0
"""The timeout for all linearizability searches of a run together.

Keys that have not been searched by then are UNKNOWN. The `check` subcommand can be given more time.
"""
_LEASES: Final = click.option(
    "--leases", is_flag=True, help="Turn read leases on. A run in which they serve no read is void."
)


def _limit_options(function: Callable[..., None]) -> Callable[..., None]:
    """Adds --rate-min, --operations-min, --recovery-ms and --p99-ms to a command."""
    for option in (
        click.option(
            "--p99-ms",
            type=float,
            default=500.0,
            show_default=True,
            help="The 99th percentile of latency during faults that leave a quorum up must be within this"
            " time, or the run is slow.",
        ),
        click.option(
            "--recovery-ms",
            type=float,
            help="Writes must succeed within this time after a fault is healed, or the run is slow."
            f" [default: 2000, or the time for {RECOVERY_REQUESTS} requests if that is longer]",
        ),
        click.option(
            "--operations-min",
            type=click.IntRange(1),
            help="Total number of operations that must be answered, or the run is void."
            f" [default: {OPERATIONS_MIN}]",
        ),
        click.option(
            "--rate-min",
            type=float,
            help="Operations per second that must be answered, or the run is slow. [default: a sixth of the"
            f" rate, at most 100 ({MIXED_RATE_MIN:g} in scenarios and campaigns)]",
        ),
    ):
        function = option(function)
    return function


@click.command("run")
@click.option(
    "--workload",
    type=click.Choice(sorted(GENERATORS)),
    default="register",
    show_default=True,
    help="What the clients do; see `list`.",
)
@click.option(
    "--nemesis",
    default="",
    help="Comma-separated kinds of faults to inject; see `list`. `all` excludes freeze, and the faults that"
    " need --hosts or --release. [default: none]",
)
@click.option("--nodes", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of nodes.")
@click.option(
    "--time",
    "seconds",
    type=click.FloatRange(8),
    default=60.0,
    show_default=True,
    help="Seconds of load for which faults are planned. Healing and --rest extend the run, and node startup,"
    " final reads and checking take additional time.",
)
@click.option(
    "--rate",
    type=click.FloatRange(1),
    default=600.0,
    show_default=True,
    help="Requests per second, for all clients together.",
)
@click.option(
    "--clients",
    type=click.IntRange(1),
    default=12,
    show_default=True,
    help="Number of clients, each with its own session.",
)
@click.option(
    "--in-flight",
    type=click.IntRange(1),
    default=3,
    show_default=True,
    help="Concurrent operations per client.",
)
@click.option("--seed", type=int, help="Random seed for requests and faults. [default: from the clock]")
@click.option(
    "--interval",
    type=click.FloatRange(0.5),
    default=5.0,
    show_default=True,
    help="Average seconds between the starts of two faults.",
)
@click.option(
    "--side-by-side",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    help="Number of faults that may overlap.",
)
@click.option(
    "--rest",
    type=float,
    default=2.5,
    show_default=True,
    help="Seconds to wait before a fault that overlaps no other, so that recovery can be observed.",
)
@_limit_options
@click.option("--in-order", is_flag=True, help="Inject each fault of --nemesis once, in that order.")
@click.option(
    "--deadline",
    type=click.FloatRange(0.1),
    default=RunOptions().deadline,
    show_default=True,
    help="Deadline for each call, in seconds.",
)
@click.option(
    "--no-errors", is_flag=True, help="Make the run invalid if a call fails, and slow if one times out."
)
@click.option(
    "--unary", is_flag=True, help="Clients use generated stubs instead of the SDK. Ignores --p99-ms."
)
@click.option(
    "--max-mib",
    type=click.IntRange(1),
    help="Run with the default eviction policy and this size limit. An evicted key counts as lost.",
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
    help=f"The release that the nodes start with: {releases.LATEST}, latest, or a later commit.",
)
@click.option(
    "--program", default="", help="The program that runs a node, as the arguments after `python -m`."
)
@click.option(
    "--scenario",
    type=click.Choice(sorted(SCENARIOS)),
    help="Run a series of runs that share --time, instead of --workload and --nemesis; see `list`.",
)
@click.option(
    "--out", type=click.Path(path_type=Path), help="A new folder for the results. [default: chaos-runs/TIME]"
)
@PORTS_OPTION
def run_command(
    out: Path | None,
    ports: range | None,
    nemesis: str,
    program: str,
    seed: int | None,
    scenario: str | None,
    in_flight: int,
    **facts: Any,
) -> None:
    """Starts a cluster, injects faults, and checks what its clients observed.

    \b
    Examples:
      # Kill the leader repeatedly for a minute
      python -m holdfast_chaos run --workload register --nemesis kill-leader
      # Inject every kind of fault in turn, with several workloads, for ten minutes
      python -m holdfast_chaos run --scenario all --time 600
      # On three hosts with TLS, check that no caller notices a new CA or a new address
      python -m holdfast_chaos run --hosts --nemesis replace-ca,move-node --no-errors
      # Test your own build of a node, on five nodes
      python -m holdfast_chaos run --nemesis kill-all --nodes 5 --program "my_node_module"
    """  # noqa: D301 - \b is click's, not Python's
    seed = time.time_ns() % 1_000_000 if seed is None else seed
    folder = new_folder(out)
    started = ("-m", *program.split()) if program else ()
    limits = Limits(*(facts.pop(name) for name in Limits._fields))
    facts["hosts"] = facts["hosts"] or ""
    nemeses = nemeses_named(nemesis, facts["nodes"], on_hosts=bool(facts["hosts"]))
    base = RunOptions(nemeses=nemeses, seed=seed, program=started, hands=in_flight, **facts)
    _check_needs(base)
    planned = scenario_runs(scenario, base._replace(rate_min=MIXED_RATE_MIN)) if scenario else [("", base)]
    parts = [(name, _with_limits(options, limits)) for name, options in planned]
    if base.hosts:
        host_network.isolate()
    if len(parts) > 1:
        load_s = sum(expected_load_s(options) for _, options in parts)
        click.echo(f"{len(parts)} runs, each on a new cluster, with {load_s:.0f} s of load or more", err=True)
    nodes = max(options.nodes for _, options in parts)
    statuses = []
    for name, options in parts:
        with listening_within(ports, nodes=nodes):
            statuses.append(EXIT[_run_and_report(options, folder / name, ports).verdict])
        click.echo(f"report: {folder / name / REPORT}")
    raise SystemExit(max(statuses, key=SEVERITY.index))


def _with_limits(options: RunOptions, limits: Limits) -> RunOptions:
    """Applies the limits to the options. Raises UsageError if the run is too small to count."""
    options = limits.applied_to(options)
    load = f"the workload {options.workload} sends {options.rate:g} requests per second"
    if options.rate * options.seconds < (options.operations_min or 0):
        raise click.UsageError(
            f"{load} for {options.seconds:g} s, but a run needs {options.operations_min} answers to count:"
            " raise --rate or --time"
        )
    if options.rate < options.rate_min:
        click.echo(
            f"warning: {load}, below --rate-min {options.rate_min:g}: expect the verdict slow", err=True
        )
    return options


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
    if options.release and (obstacle := releases.obstacle(options.release)):
        raise click.UsageError(obstacle)
    if options.hosts and (obstacle := host_network.obstacle()):
        raise click.UsageError(obstacle)


def _run_and_report(options: RunOptions, folder: Path, ports: range | None) -> Outcome:
    """Performs and checks one run, and writes its report."""
    within = f" --ports {ports[0]}-{ports[-1]}" if ports else ""
    options = options._replace(command=command_of(options) + within)
    _announce(options)
    began = time.monotonic()
    try:
        path = uvloop.run(run(options, folder, lambda line: click.echo(line, err=True)))
    except NodeEndedError as error:
        raise NoRunError(str(error)) from error
    stopped = time.monotonic()
    click.echo(f"checking the record; keys not checked within {CHECK_S:g} s count as unknown", err=True)
    outcome = check_run(path, CHECK_S)
    (folder / REPORT).write_text(page(outcome.record, outcome.results), encoding="utf-8")
    _print(outcome.record.header, outcome.results)
    _print_times(outcome.record, stopped - began, time.monotonic() - stopped)
    return outcome


def _announce(options: RunOptions) -> None:
    """Prints what the run will do and how long it will take."""
    plan, load_s = plan_of(options), expected_load_s(options)
    text = (
        f"Plan: start {options.nodes} nodes, send requests for {load_s:.0f} s or more (faults: {len(plan)}),"
        " read everything back, and check the record."
    )
    if load_s >= options.seconds + 1:
        text += f" The load exceeds --time {options.seconds:g} because {WHY_LONGER}."
    if plan and options.recovery_ms > 1000 * options.rest:
        text += (
            f" Recovery is judged only where {options.recovery_ms / 1000:g} s without faults follow"
            " (--recovery-ms); a longer --rest gives more of these."
        )
    click.echo(_wrapped(text), err=True)
    if skipped := set(options.nemeses) - {fault.name for fault in plan}:
        click.echo(f"the run is too short for: {', '.join(sorted(skipped))}; raise --time", err=True)


def _print_times(record: Record, running_s: float, checking_s: float) -> None:
    recorded_s = record.events[-1].time_ns / 1e9 if record.events else 0.0
    sentences = (
        f"The run took {running_s + checking_s:.0f} s.",
        time_spent(record),
        f"Starting and stopping the nodes took {running_s - recorded_s:.0f} s, checking {checking_s:.0f} s.",
    )
    click.echo(_wrapped(" ".join(filter(None, sentences))))


def _wrapped(text: str, indent: int = 0) -> str:
    margin = " " * indent
    return textwrap.fill(text, WIDTH, initial_indent=margin, subsequent_indent=margin, break_on_hyphens=False)


@click.command("campaign")
@click.option(
    "--results",
    type=click.Path(path_type=Path, dir_okay=False),
    required=True,
    help="File that gets one line of JSON for each run. A campaign resumes after its last line.",
)
@click.option(
    "--minutes",
    type=click.FloatRange(0),
    default=60.0,
    show_default=True,
    help="Do not start new runs after this time. 0 only summarizes the results file.",
)
@click.option(
    "--first-seed", type=int, default=1, show_default=True, help="The first seed of a new campaign."
)
@click.option(
    "--rate", type=click.FloatRange(1), default=600.0, show_default=True, help="Requests per second."
)
@_limit_options
@_LEASES
@click.option("--commit", default="", help="The commit to record in each line. [default: from git]")
@click.option(
    "--keep", type=click.Path(path_type=Path), help="Folder in which to keep the runs that are not valid."
)
@PORTS_OPTION
def campaign_command(
    results: Path, minutes: float, first_seed: int, commit: str, keep: Path | None, **facts: Any
) -> None:
    """Runs random mixes of faults, one after another, on three or five nodes.

    \b
    Examples:
      # Run for an hour; run the command again to continue
      python -m holdfast_chaos campaign --results campaign.jsonl --minutes 60
    """  # noqa: D301 - \b is click's, not Python's
    end = time.monotonic() + 60 * minutes
    commit, ports = commit or current_commit(), facts.pop("ports")
    limits = Limits(*(facts.pop(name) for name in Limits._fields))
    base = RunOptions(rate_min=MIXED_RATE_MIN, **facts)
    while time.monotonic() < end:
        seed = next_seed(lines(results), first_seed)
        with listening_within(ports, nodes=max(SIZES)):
            folder = Path(tempfile.mkdtemp(prefix="holdfast-campaign-")) / str(seed)
            outcome = _run_and_report(_with_limits(options_of(seed, base), limits), folder, ports)
        with results.open("a", encoding="utf-8") as file:
            file.write(json.dumps(line_of(outcome, commit)) + "\n")
        if keep is not None and outcome.verdict is not Verdict.VALID:
            keep.mkdir(parents=True, exist_ok=True)
            kept = Path(shutil.move(folder, keep / str(seed)))
            click.echo(f"report: {kept / REPORT}")
        shutil.rmtree(folder.parent, ignore_errors=True)
    known = lines(results)
    click.echo(f"{summary(known)}\n\n{table(known)}")
    raise SystemExit(worst_status(known))


def nemeses_named(text: str, nodes: int, *, on_hosts: bool = False) -> tuple[str, ...]:
    """Parses the value of --nemesis into a tuple of names.

    Raises UsageError if a nemesis is unknown, needs more nodes, or cannot be combined with the others.
    """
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
    """Returns the command line that repeats a run with the same faults, timing and requests."""
    words = ["python -m holdfast_chaos run"]
    words += [f"--nemesis {','.join(options.nemeses)}"] if options.nemeses else []
    words += [f'--program "{" ".join(options.program[1:])}"'] if options.program else []
    shown = {"time": options.seconds, "in_flight": options.hands, **options._asdict()}
    for name in ("nemeses", "program", "seconds", "hands", "command"):
        del shown[name]
    for name, value in shown.items():
        if value is not False and value not in ("", None):
            words.append(f"--{name.replace('_', '-')}" + ("" if value is True else f" {value}"))
    return " ".join(words)


@click.command("list")
def list_command() -> None:
    """Lists the workloads, the checkers, the kinds of faults and the scenarios."""
    click.echo("workloads (--workload), and their checkers:")
    for name in sorted(GENERATORS):
        click.echo(f"  {name:<10} {DESCRIPTIONS[name]} [{', '.join(WORKLOADS[name])}]")
    click.echo("checkers, and what they demand:")
    for name, checker in sorted(CHECKERS.items()):
        click.echo(f"  {name:<16} {checker.rule}")
    click.echo("kinds of faults (--nemesis), and how long each lasts:")
    for name, kind in KINDS.items():
        if name in NEMESES:
            about = (NEMESES[name].__doc__ or "").strip().splitlines()[0]
            click.echo(f"  {name:<20} {kind.shortest_s:g}-{kind.longest_s:g} s  {about}")
    click.echo("scenarios (--scenario), with the workload and the faults of each run:")
    for name, parts in SCENARIOS.items():
        for part in parts:
            click.echo(f"  {name:<10} {part.workload:<10} {', '.join(part.nemeses)}")


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("-o", "--output", type=click.Choice(["table", "json"]), default="table", show_default=True)
@click.option(
    "--steps",
    type=click.IntRange(1),
    default=STEPS_MAX,
    show_default=True,
    help="Maximum number of search steps for each key.",
)
@click.option(
    "--seconds", type=click.FloatRange(0), help="Timeout for all searches together. [default: none]"
)
def check(file: Path, output: str, steps: int, seconds: float | None) -> None:
    """Checks a saved record again.

    \b
    Examples:
      # Print the result as text
      python -m holdfast_chaos check record.jsonl
      # Print JSON, and allow more steps for keys whose result was unknown
      python -m holdfast_chaos check record.jsonl -o json --steps 50000000
    """  # noqa: D301 - \b is click's, not Python's
    until = None if seconds is None else time.monotonic() + seconds
    budget = Budget(steps, None if until is None else lambda: time.monotonic() > until)
    try:
        record = load(file)
        results = check_record(record, budget)
    except (RecordError, UnicodeDecodeError) as error:
        raise click.UsageError(f"{file}: {error}") from None
    if record.torn:
        click.echo("the last line is incomplete and was ignored", err=True)
    if output == "json":
        header = {**record.header._asdict(), "settings": dict(record.header.settings)}
        document = {"file": str(file), "header": header, "torn": record.torn, **as_json(results)}
        click.echo(json.dumps(document, indent=2, ensure_ascii=False))
    else:
        _print(record.header, results)
    raise SystemExit(EXIT[overall(results)])


@click.command("report")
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
    except (RecordError, UnicodeDecodeError) as error:
        raise click.UsageError(f"{file}: {error}") from None
    target = out or file.with_name(REPORT)
    target.write_text(page(record, results), encoding="utf-8")
    click.echo(f"{overall(results)}: {target}")


def _print(header: Header, results: Iterable[CheckResult]) -> None:
    every = tuple(results)
    faults = ", ".join(header.nemeses) or "no faults"
    click.echo(
        f"{header.workload} on {header.nodes} nodes, {faults}, seed {header.seed}: {overall(every).upper()}"
    )
    click.echo(MEANINGS[overall(every)])
    for result in every:
        click.echo(f"  {result.checker:<16} {result.verdict:<8} {rule_of(result.checker)}".rstrip())
        if result.checked:
            click.echo(_wrapped(result.checked, indent=28))
        print_findings(result)
    click.echo(f"repeat with: {header.command}")
