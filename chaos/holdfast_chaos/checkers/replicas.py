"""Replicas: they hold the same entries and the same state, and elections and commits rest on durable data.

Promises:
- *digest*: replicas that have applied the same index of a group have the same state;
- *entry*: up to the commit index, an index of a group's log holds the same entry on every node;
- *leader*: a group has at most one leader per term;
- *durable*: a node that led a term has that term, or a later one, on its disk;
- *elected*: the term of a leader, or a later one, is on the disks of a majority;
- *committed*: a committed entry is on the disks of a majority;
- *behind*: after healing, all replicas of a group reach the same index.

What it cannot see: states between two polls, and disks at moments at which the nodes were not frozen.

In the record, notes of the harness:
- `digest` `{"digest": text}` with node, group and applied_index; `final: true` after healing, and
  `placement: true` for the placement group;
- `leader` `{"term": t}` with node and group;
- `entry` `{"index", "term", "crc"}` and `durable` `{"term": t}`: the content of a node's WAL at the end;
- `frozen` `{"number": n, "groups": {group: {"members": [node], "term": t, "commit": index}}}`: all nodes were
  stopped at one moment, and this is what they had reported before;
- `disks` `{"number": n, "disks": {node: {group: {"term", "last", "terms": [[index, term]],
  "born": [term, index], "base", "retired"}}}}`: what their disks held at that moment (see
  `cluster/wal_dump.py`).
Source: docs/internals/chaos.md#what-is-judged.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from holdfast_chaos.history.record import Event
from holdfast_chaos.verdict import CheckResult, Finding, conclude

NOTES: Final = ("digest", "entry", "leader", "durable", "frozen", "disks")
"""The names of the notes that describe replicas."""


def check(notes: Iterable[Event]) -> CheckResult:
    """Checks that the replicas agree, and returns VOID if no two nodes could be compared."""
    every = [note for note in notes if note.f in NOTES]
    # The placement group changes so rarely that its replicas nearly always agree, so it does not count as
    # compared.
    placement = {note.group or 0 for note in every if note.value.get("placement")}
    violations: list[Finding] = []
    compared = 0
    for rule, names in (("digest", _digests(every)), ("entry", _entries(every)), ("leader", _leaders(every))):
        first: dict[tuple[int, ...], tuple[Any, int]] = {}
        reported: set[tuple[int, ...]] = set()
        for name, value, node in names:
            known, by = first.setdefault(name, (value, node))
            compared += by != node and name[0] not in placement
            if known != value and name not in reported:
                reported.add(name)
                message = f"{_where(rule, name)} differs: {known} on node {by}, {value} on node {node}"
                violations.append(Finding(rule, message))
    violations += _behind(every)
    violations += _forgotten(every)
    disks = {note.value["number"]: note.value["disks"] for note in every if note.f == "disks"}
    for note in every:
        if note.f == "frozen" and note.value["number"] in disks:
            violations += _unsound(note.value["groups"], disks[note.value["number"]])
    missing = (
        [] if compared else [Finding("nothing compared", "no two nodes reported the same index of a group")]
    )
    return conclude("replicas", violations=violations, missing=missing, stats={"compared": compared})


_Named = Iterator[tuple[tuple[int, ...], Any, int]]
"""An iterator of (an item that all nodes must agree on, its value on one node, that node)."""


def _digests(notes: Iterable[Event]) -> _Named:
    for note in notes:
        if note.f == "digest":
            yield (note.group or 0, note.applied_index or 0), note.value["digest"], note.node or 0


def _entries(notes: Iterable[Event]) -> _Named:
    for note in notes:
        if note.f == "entry":
            value = (note.value["term"], note.value["crc"])
            yield (note.group or 0, note.value["index"]), value, note.node or 0


def _leaders(notes: Iterable[Event]) -> _Named:
    for note in notes:
        if note.f == "leader":
            yield (note.group or 0, note.value["term"]), note.node or 0, note.node or 0


def _where(rule: str, name: tuple[int, ...]) -> str:
    group, at = name
    return f"group {group}, {'term' if rule == 'leader' else 'index'} {at}"


def _behind(notes: Iterable[Event]) -> Iterator[Finding]:
    final: dict[int, dict[int, int]] = {}
    for note in notes:
        if note.f == "digest" and note.value.get("final"):
            final.setdefault(note.group or 0, {})[note.node or 0] = note.applied_index or 0
    for group, indexes in sorted(final.items()):
        if len(set(indexes.values())) > 1:
            shown = ", ".join(f"node {node} at {index}" for node, index in sorted(indexes.items()))
            yield Finding(
                "behind", f"the replicas of group {group} do not reach one index after healing: {shown}"
            )


def _forgotten(notes: Iterable[Event]) -> Iterator[Finding]:
    led: dict[tuple[int, int], int] = {}
    durable: dict[tuple[int, int], int] = {}
    for note in notes:
        if note.f in ("leader", "durable"):
            name, known = (note.group or 0, note.node or 0), led if note.f == "leader" else durable
            known[name] = max(known.get(name, 0), note.value["term"])
    for (group, node), term in sorted(durable.items()):
        if term < led.get((group, node), 0):
            message = (
                f"group {group}: node {node} led term {led[group, node]}, but its disk has only term {term}"
            )
            yield Finding("durable", message)


def _unsound(groups: Mapping[str, Any], disks: Mapping[str, Any]) -> Iterator[Finding]:
    """Finds terms and commits that were reported before a freeze but are on no majority of disks.

    The creation of a replica is not checked: its first term has no votes, and its initial state was committed
    in the group that it continues.
    """
    for group, value in groups.items():
        logs = {node: on_disk[group] for node, on_disk in disks.items() if group in on_disk}
        own = [logs[str(node)] for node in value["members"] if str(node) in logs]
        if any(log["retired"] for log in own):
            continue
        term, commit = value["term"], value["commit"]
        begun = max((log["born"][0] for log in own), default=0)
        begun_at = max((max(log["born"][1], log["base"]) for log in own), default=0)
        if term > begun and len(value["members"]) > 1:  # a single member needs no votes
            electing = sum(log["term"] >= term for log in own)
        else:
            electing = len(value["members"])
        if commit > begun_at:
            entries = Counter(_term_at(log, commit) for log in own if log["last"] >= commit)
            holding = entries.pop(None, 0) + max(entries.values(), default=0)
        else:
            holding = len(value["members"])
        for rule, reported, count in (
            ("elected", f"term {term}", electing),
            ("committed", f"index {commit}", holding),
        ):
            if 2 * count <= len(value["members"]):
                shown = "; ".join(f"node {node}: {log}" for node, log in sorted(logs.items()))
                yield Finding(
                    rule, f"group {group} reported {reported}, but no majority of disks holds it: {shown}"
                )


def _term_at(log: Mapping[str, Any], index: int) -> int | None:
    """Returns the term of an entry, or None if a snapshot covers it or the dump omits it."""
    terms = [term for first, term in log["terms"] if first <= index]
    return terms[-1] if terms and index > log["base"] else None
