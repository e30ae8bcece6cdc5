"""Lets the chaos harness search for planted bugs in real nodes, and records what found them.

    python -m tests.planted.hunt --results FILE [--bug NAME] [--seconds 600]

Nodes run with one bug, otherwise as always. They go through short runs with a workload and faults that suit
the bug, each run with the next seed, until a run is INVALID or the time is up. The same run is repeated
without the bug, where it must pass. FILE gets a line of JSON for each bug. A bug that was found, or searched
for as long, is skipped next time.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import click
from holdfast_chaos.campaign import lines

from tests.planted.bugs import BUGS
from tests.planted.eviction_bugs import EVICTION_BUGS
from tests.planted.idempotency_bugs import IDEMPOTENCY_BUGS
from tests.planted.lease_bugs import LEASE_BUGS
from tests.planted.queue_bugs import QUEUE_BUGS
from tests.planted.reshape_bugs import RESHAPE_BUGS
from tests.planted.round_bugs import ROUND_BUGS

ROOT = Path(__file__).parents[2]
INVALID = 1
VERDICT = "verdict.json"
RUN_S = 25.0
NODE = "holdfast_chaos.node"


class Mix(NamedTuple):
    """The workload and faults for a bug. more: further options of the run."""

    workload: str
    nemeses: str
    more: tuple[str, ...] = ()


TWO = ("--side-by-side", "2")
THREE = ("--side-by-side", "3")
SPARE = ("--nodes", "5")
DEEP = ("--clients", "6", "--in-flight", "12")
"""Many operations per client: frames contain several, and much is in flight when a fault begins."""
WIDE = ("--clients", "36", "--in-flight", "1")
"""Many clients: each finds out separately that a shard has moved."""
MANY = ("--clients", "100", "--in-flight", "1", "--rate", "150")
"""Clients with few requests: some contact a paused leader first, and wait for its answer."""
QUICK = ("--interval", "1", "--rest", "0")
LOG = Mix("append", "kill-isolated,isolate-leader", (*QUICK, *DEEP))
"""A restarted leader that was cut off receives a commit index before the end of its log is replaced."""
LATE = Mix("append", "delay,kill-leader,kill-isolated,partition-flapping", (*TWO, *QUICK, *DEEP))
DIVERGED = Mix("append", "isolate-leader,transfer-leader,kill-isolated", (*TWO, *QUICK, *DEEP))
"""A node that was cut off with entries of its own meets a later leader, whose appends start after them."""
POWER = Mix("append", "power-loss,slow-disks", (*TWO, *QUICK))
VOTES = Mix("append", "power-loss,slow-disks,crash-loop,partition-flapping", (*TWO, *QUICK))
FROZEN = Mix("append", "freeze,partition-flapping,slow-disks", (*THREE, *QUICK, *DEEP))
"""All nodes are stopped between an early answer and its sync."""
FROZEN_TAILS = Mix("append", "freeze,isolate-briefly,slow-disks", (*THREE, *QUICK, *DEEP))
"""The end of a log is replaced by the first entries of the next leader."""
FROZEN_VOTES = Mix("append", "late-votes,freeze", (*TWO, *QUICK, "--rate", "60"))
"""A vote is delayed until its candidate is one again. With few writes, leaders can be transferred."""
SNAPSHOTS = Mix("append", "compaction,power-loss,kill-one,isolate-leader", (*TWO, *QUICK))
BEHIND = Mix("append", "compaction,partition-halves,reset,pause-follower", (*TWO, *QUICK))
READS = Mix(
    "register", "isolate-leader,pause-leader,partition-bridge,partition-one-way,delay", (*TWO, *QUICK)
)
ROUNDS = Mix("register", "pause-leader,delay", (*TWO, *QUICK, *MANY))
"""A leader that continues after a pause finds old answers to its questions, and new questions to itself."""
FOLLOWERS = Mix("register", "delay,pause-follower", (*TWO, *QUICK, *DEEP))
"""Replicas ask their leader for an index while its rounds take long."""
AGES = Mix("register", "delay,pause-follower,partition-one-way,partition-halves", (*TWO, *QUICK))
SESSIONS = Mix("session", "pause-follower,delay,partition-one-way,partition-halves", (*TWO, *QUICK))
RETRIES = Mix("counter", "reset,half-open,partition-clients,transfer-leader", (*TWO, *QUICK, *DEEP))
CLOCKS = Mix("ttl", "clock-jump,clock-drift,isolate-leader,transfer-leader", (*TWO, *QUICK))
FEW = ("--rate", "40", "--clients", "3")
"""Steady writes hide a replica that has a wrong idea of the time."""
RESHAPES = Mix("register", "reshape,isolate-leader,pause-follower", (*SPARE, *TWO, *QUICK, *WIDE))
RESHAPES_LATE = Mix(
    "register", "reshape,delay,partition-bridge,partition-one-way", (*SPARE, *TWO, *QUICK, *WIDE)
)
"""Nodes learn of a changed map at different times, and clients through refusals."""
SENDERS = Mix("append", "isolate-sender", (*SPARE, *QUICK, *DEEP))
RESHAPES_POINTS = Mix("append", "reshape,failpoint,slow-disks", (*SPARE, *TWO, *QUICK))
"""A node ends between the creation of a group there and the group's first snapshot."""
PLANS_TAKEN_BACK = Mix("register", "take-back,delay", (*SPARE, *TWO, *QUICK))
PLANS_LATE = Mix("register", "late-orders", QUICK)
"""A command of a placement leader is delayed until the next one has cancelled the plan."""
MOVES = Mix("register", "move-placement,crash-loop,pause-follower,kill-one", (*SPARE, *THREE, *QUICK))
"""The placement group moves away from nodes, and to nodes, that are down."""
RECEIVERS = Mix("append", "kill-receiver,slow-disks", (*SPARE, *TWO, *QUICK))
"""Disk syncs come between a phase of a plan and its effect."""
PLACEMENT = Mix("register", "move-placement,reshape,transfer-leader,kill-one", (*SPARE, *THREE, *QUICK))
RESHAPES_RETRIES = Mix("counter", "reshape,partition-clients", (*SPARE, *TWO, *QUICK, *DEEP))

MEET: list[tuple[Mix, str]] = [
    (LATE, "d1 d2"),
    (FROZEN_VOTES, "d5"),
    (DIVERGED, "d14"),
    (POWER, "ack-before-sync leader-counts-unsynced no-fsync"),
    (FROZEN, "vote-before-sync"),
    (FROZEN_TAILS, "durable-by-index"),
    (VOTES, "vote-not-persisted"),
    (SNAPSHOTS, "base-before-snapshot-durable snapshot-off-by-one"),
    (BEHIND, "d6"),
    (READS, " ".join(bug.name for bug in ROUND_BUGS)),
    (ROUNDS, "nonce-reused confirmation-of-any-round"),
    (FOLLOWERS, "read-joins-running-round index-of-any-round read-before-apply"),
    (AGES, "bounded-age-from-arrival"),
    (SESSIONS, "session-token-ignored"),
    (RETRIES, "dedupe-off dedupe-by-frame mark-ignored session-forgotten-early"),
    (CLOCKS, "expiry-by-local-clock clocks-against-own"),
    (Mix("ttl", "lead-again", (*QUICK, *FEW)), "early-after-pause"),
    (Mix("ttl", "delay,transfer-leader", (*TWO, *QUICK, *FEW)), "early-after-late-replies"),
    (Mix("ttl", "slow-disks", (*QUICK, *FEW)), "late-while-expiry-waits"),
    (Mix("ttl", "reshape,slow-disks", (*TWO, *QUICK, *FEW)), "late-after-merge"),
    (RESHAPES, " ".join(bug.name for bug in RESHAPE_BUGS)),
    (RESHAPES_LATE, "reads-ignore-seal"),
    (SENDERS, "copy-follows-uncommitted"),
    (RECEIVERS, "copy-born-behind placement-copies-forgotten"),
    (RESHAPES_POINTS, "start-without-state"),
    (PLANS_LATE, "plan-floor-missing"),
    (PLANS_TAKEN_BACK, "placement-judges-cancel"),
    (MOVES, "sealed-for-nobody"),
    (PLACEMENT, "placement-outlives-its-seal placement-goes-on-where-it-was"),
    (RESHAPES_RETRIES, "retries-not-carried"),
]
MIXES = {name: mix for mix, names in MEET for name in names.split()}
"""Bugs that are not listed here use LOG."""

INVISIBLE = {
    "age-by-leaders-clock": "all processes of a machine share one monotonic clock",
    "callback-applies-twice": "no callback of a node fails, and clients cannot register any",
    "d13": "a node never reports a commit index below its applied index",
    "own-write-unseen": "operations in one frame overlap, so a read may come first",
    "samples-spin": "it only uses CPU time of the node and breaks no promise",
    "restore-order": "a node evicts only near its memory budget, and the workloads stay below it",
    "eviction-by-local-recency": "a node evicts only near its memory budget, and the workloads stay below it",
    **{bug.name: "the workloads stay below the budget and the limits" for bug in EVICTION_BUGS},
    **{bug.name: "these workloads have no consumers" for bug in QUEUE_BUGS},
    **{bug.name: "the workloads send request ids" for bug in IDEMPOTENCY_BUGS},
    **{bug.name: "these runs use no leases" for bug in LEASE_BUGS},
    "late-behind-other-keys": "one entry removes all keys of the workload that expire together",
    "empty-replica-votes": "nodes without a replica get no vote requests; one that lost its disk is new",
    "tail-acked-unsynced": "in the harness, every end of a process that can lose power is a loss of power",
    "snapshot-name-unsynced": "in the harness, every end of a process that can lose power is a loss of power",
    "sealed-for-nobody": "a group with a leader has its state on a majority, so the bug needs a group that"
    " moves and gets smaller; groups in the harness keep three replicas, or damage could take the last one",
}
"""Bugs that are not searched for, with the reason why the harness cannot observe them."""

RARE = {
    "d6": "a leader must have a newer snapshot than a follower has confirmed when their connection returns;"
    " the state that is rolled back is applied again within milliseconds, and until then reads wait for the"
    " indexes of their sessions or of the leader",
    "nonce-reused": "after a pause a node reads its peers' old answers before new questions, and a node"
    " that is cut off steps down before another one leads, so an old answer meets no new round",
    "read-joins-running-round": "a leader has applied what it answers with, and followers learn of a commit"
    " within 2 ms, on the connection that carries the answer to a round; the read must fit into that time",
}
"""Bugs that are searched for, but rarely found, with the reason."""


class Hunted(NamedTuple):
    """The result of a search. rules: that were broken, with their checkers; empty: not found in `seconds`."""

    bug: str
    seconds: float
    runs: int
    rules: list[str]
    command: str
    without_it: str


def run(mix: Mix, seed: int, folder: Path, bug: str = "") -> int:
    """Runs the harness once; returns its exit status."""
    program = f"tests.planted {bug} {NODE}" if bug else NODE
    command = [
        *(sys.executable, "-m", "holdfast_chaos", "run"),
        *("--workload", mix.workload, "--nemesis", mix.nemeses, *mix.more),
        *("--time", str(RUN_S), "--seed", str(seed), "--program", program),
        # A busy machine also breaks promises about time, so these have wide bounds.
        *("--rate-min", "10", "--recovery-ms", "30000", "--p99-ms", "60000", "--out", str(folder)),
    ]
    return subprocess.run(command, check=False, cwd=ROOT, capture_output=True).returncode


def broken(folder: Path) -> list[str]:
    """The rules that a run broke; none if it has no verdict."""
    if not (folder / VERDICT).exists():
        return []
    verdict = json.loads((folder / VERDICT).read_text())
    return sorted(
        {
            f"{judgement['checker']}: {finding['rule']}"
            for judgement in verdict["checkers"]
            if judgement["verdict"] == "invalid"
            for finding in judgement["findings"]
        }
    )


def nameless(command: str, bug: str) -> str:
    """The command of a run without the name of its bug, to compare runs."""
    return command.replace(f"tests.planted {bug} ", "tests.planted ")


def without(found: Hunted, mix: Mix, home: Path, done: Iterable[Mapping[str, Any]]) -> str:
    """The result of the same run without the bug, taken from earlier results if possible.

    Commands are compared, not names of mixes, because a mix may have changed since.
    """
    mine = nameless(found.command, found.bug)
    for line in done:
        if line["rules"] and nameless(line["command"], line["bug"]) == mine:
            return str(line["without_it"])
    folder = home / "without"
    return "valid" if run(mix, found.runs, folder) == 0 else ", ".join(broken(folder)) or "void"


def hunt(name: str, seconds: float, keep: Path | None, done: Iterable[Mapping[str, Any]] = ()) -> Hunted:
    """Runs the harness until it finds the bug or the time is up."""
    mix = MIXES.get(name, LOG)
    begun = time.monotonic()
    seed = 0
    while time.monotonic() - begun < seconds:
        seed += 1
        with tempfile.TemporaryDirectory() as home:
            folder = Path(home, "run")
            status = run(mix, seed, folder, name)
            click.echo(f"  {name}, seed {seed}, status {status}: {broken(folder)}", err=True)
            if status != INVALID or not (folder / VERDICT).exists():
                continue  # without a verdict the run itself failed, and proves nothing
            took, rules = time.monotonic() - begun, broken(folder)
            command = json.loads((folder / "record.jsonl").open().readline()).get("command", "")
            if keep is not None:
                shutil.copytree(
                    folder, keep / name, ignore=shutil.ignore_patterns("nodes"), dirs_exist_ok=True
                )
            found = Hunted(name, round(took, 1), seed, rules, command, "")
            return found._replace(without_it=without(found, mix, Path(home), done))
    return Hunted(name, round(time.monotonic() - begun, 1), seed, [], "", "")


def known(results: Path) -> dict[str, dict[str, Any]]:
    """The earlier results by bug."""
    return {line["bug"]: line for line in lines(results)}


def report(lines: Iterable[Mapping[str, Any]]) -> str:
    """The results of all bugs as Markdown: found, not found, not observable, and not searched for."""
    known = {line["bug"]: line for line in lines}
    rows = ["| bug | found after, s | runs | broken rules | without the bug |", "| --- " * 5 + "|"]
    not_found = []
    for bug, line in known.items():
        took, runs, rules = f"{line['seconds']:.0f}", line["runs"], ", ".join(line["rules"])
        if rules:
            rows.append(f"| `{bug}` | {took} | {runs} | {rules} | {line['without_it']} |")
        else:
            why = f": {RARE[bug]}" if bug in RARE else ""
            not_found.append(f"- `{bug}`: not found in {runs} runs, {took} s{why}")
    unseen = [f"| `{bug}` | {why} |" for bug, why in INVISIBLE.items()]
    left = [f"`{bug}`" for bug in BUGS if bug not in known and bug not in INVISIBLE]
    end = ["", f"Not searched for: {', '.join(left) or 'none'}"]
    return "\n".join([*rows, "", *not_found, "", "| bug | why |", "| --- | --- |", *unseen, *end])


@click.command()
@click.option("--bug", "names", multiple=True, type=click.Choice(list(BUGS)), help="[default: all]")
@click.option("--seconds", default=600.0, show_default=True, help="Maximum time for each bug.")
@click.option("--results", type=click.Path(path_type=Path, dir_okay=False), required=True)
@click.option(
    "--keep", type=click.Path(path_type=Path, file_okay=False), help="Keeps the reports of found bugs."
)
@click.option("--table", is_flag=True, help="Only print the results in the file.")
def main(names: tuple[str, ...], seconds: float, results: Path, keep: Path | None, *, table: bool) -> None:
    """Searches for planted bugs with the chaos harness."""
    done = known(results)
    if table:
        click.echo(report(done.values()))
        return
    for name in names or [name for name in BUGS if name not in INVISIBLE]:
        if name in done and (done[name]["rules"] or done[name]["seconds"] >= seconds):
            continue
        found = hunt(name, seconds, keep, done.values())
        with results.open("a") as file:
            file.write(json.dumps(found._asdict()) + "\n")
        rules = ", ".join(found.rules) or "NOT FOUND"
        click.echo(f"{name}: {rules} after {found.seconds:.0f} s, {found.runs} runs {found.without_it}")


if __name__ == "__main__":
    main()
