"""Session guarantees and the age of reads, checked by the revisions in the answers.

Promises to each session (operations of a session that overlap are not ordered):
- *read your writes*: a read at SESSION or stronger sees the session's own writes to the key, or later ones;
- *monotonic reads*: such a read never sees an older state of the key than the session has already read, at
  whatever level;
- *monotonic writes*: a later write of the session gets a greater revision within its shard;
- *writes follow reads*: it also gets a greater revision than anything that the session has read there;
- *token*: a replica that answers a session has applied everything that the session has seen of its group.
A session that received another session's token (note `token`, `{"from": a, "to": b}`) has seen what that one
saw.

Promises to everyone:
- *bounded*: a BOUNDED read sees everything that was acknowledged earlier than its bound allows to miss;
- *age*: the age in its answer is within the bound;
- *real time*: a LINEARIZABLE read sees everything that was acknowledged before it began. This is much weaker
  than linearizability, but it is checked in linear time, so it covers runs of any length.

What it cannot see: an absent key has no revision. Absence is accepted if the key may have expired, or if a
delete that had begun may be newer than what was seen. Reads at ANY promise nothing here; `values.py` checks
them.

Source: Terry et al. 1994 (session guarantees); docs/internals/replication.md#reads.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from holdfast_chaos.history.key_access import reads_of, writes_of
from holdfast_chaos.history.operation import FOREVER, Operation, text_of
from holdfast_chaos.history.record import Event
from holdfast_chaos.verdict import CheckResult, Finding, conclude

_INVOKED, _NOTED, _REPLIED = 0, 1, 2  # events of the same ns overlap, so invokes come first
_STRONG: Final = frozenset({"SESSION", "LINEARIZABLE"})


class _Floor(NamedTuple):
    """The lowest revision that must be seen, and the operation that saw it.

    A value of n + 0.5 stands for a delete whose revision is unknown, but is greater than n.
    """

    at: float
    by: Operation


class _Seen:
    """The highest revisions and applied indexes that one session has seen."""

    __slots__ = ("indexes", "keys", "revisions")

    def __init__(self) -> None:
        self.keys: dict[str, _Floor] = {}  # key -> revision
        self.indexes: dict[int, _Floor] = {}  # group -> applied index
        self.revisions: dict[int, _Floor] = {}  # group -> revision

    def add(self, other: _Seen) -> None:
        for mine, theirs in (
            (self.keys, other.keys), (self.indexes, other.indexes), (self.revisions, other.revisions),
        ):  # fmt: skip
            for name, floor in theirs.items():
                _raise(mine, name, floor)


def _raise(floors: dict[str, _Floor] | dict[int, _Floor], name: str | int, floor: _Floor) -> None:
    known = floors.get(name)  # type: ignore[arg-type]
    if known is None or floor.at > known.at:
        floors[name] = floor  # type: ignore[index]


class _Needs(NamedTuple):
    """The revisions and indexes that an operation's session had seen when the operation began."""

    keys: dict[str, _Floor]
    indexes: dict[int, _Floor]
    revisions: dict[int, _Floor]


class _Removals:
    """The deletes, expiries and evictions that can explain why a key is absent."""

    def __init__(self, operations: Iterable[Operation], *, evicting: bool) -> None:
        self._deletes: dict[str, list[tuple[int, int | None]]] = {}
        self._perishable: set[str] = set()
        self._all = evicting
        for operation in operations:
            if operation.f == "delete_range":
                self._all = True
            for change in writes_of(operation):
                if operation.invoke.ttl_ms:
                    self._perishable.add(change.key)
                if change.removes:
                    self._deletes.setdefault(change.key, []).append((operation.start_ns, change.revision))

    def explain(self, key: str, floor: float, end_ns: int) -> float | None:
        """Returns the lowest revision that explains the key's absence by `end_ns`, if there is one.

        The floor itself may be the revision of a delete.
        """
        if self._all or key in self._perishable:
            return floor
        after = [
            int(floor) + 0.5 if revision is None else revision
            for start_ns, revision in self._deletes.get(key, ())
            if start_ns <= end_ns and (revision is None or revision >= floor)
        ]
        return min(after, default=None)


class _Acknowledged:
    """The greatest acknowledged revision of each key, over time."""

    def __init__(self) -> None:
        self._times: dict[str, list[int]] = {}
        self._floors: dict[str, list[_Floor]] = {}

    def add(self, key: str, end_ns: int, floor: _Floor) -> None:
        """Records that a revision of `key` was acknowledged at `end_ns`.

        Calls must be made in chronological order.
        """
        floors = self._floors.setdefault(key, [])
        if not floors or floor.at > floors[-1].at:
            floors.append(floor)
            self._times.setdefault(key, []).append(end_ns)

    def before(self, key: str, at_ns: int) -> _Floor | None:
        """Returns the key's greatest revision that was acknowledged before `at_ns`, if any."""
        at = bisect_left(self._times.get(key, ()), at_ns)
        return self._floors[key][at - 1] if at else None


class _Sweep:
    """Checks the session guarantees in one chronological pass through a record."""

    def __init__(self, operations: tuple[Operation, ...], slack_ms: float, *, evicting: bool) -> None:
        self._removals = _Removals(operations, evicting=evicting)
        self._sessions: dict[str, _Seen] = {}
        self._acknowledged = _Acknowledged()
        self._slack_ms = slack_ms
        self.needs: dict[int, _Needs] = {}
        self.judged = 0

    def seen(self, session: str) -> _Seen:
        return self._sessions.setdefault(session, _Seen())

    def invoked(self, at: int, operation: Operation) -> None:
        seen = self.seen(operation.session)
        # Which keys a scan will return is not known yet.
        named = {change.key for change in writes_of(operation)} | {s.key for s in reads_of(operation)}
        keys = {key: seen.keys[key] for key in named if key in seen.keys}
        self.needs[at] = _Needs(keys, dict(seen.indexes), dict(seen.revisions))

    def handle_token(self, note: Event) -> None:
        self.seen(note.value["to"]).add(self.seen(note.value["from"]))

    def replied(self, at: int, operation: Operation) -> Iterator[Finding]:
        needs = self.needs.pop(at)
        if not operation.is_ok:
            return
        self.judged += 1
        yield from self._reads(operation, needs)
        yield from self._writes(operation, needs)
        yield from self._index(operation, needs)

    def _reads(self, operation: Operation, needs: _Needs) -> Iterator[Finding]:
        seen = self.seen(operation.session)
        is_strong = operation.is_write or operation.level in _STRONG
        for key, value, revision in reads_of(operation):
            if revision is None and value is not None:
                continue
            at: float = revision or 0
            required_floors = [(needs.keys.get(key), "")] if is_strong else []
            required_floors.append(self._acknowledged_before(operation, key))
            for floor, rule in required_floors:
                if floor is None:
                    continue
                explained = revision if value is not None else self._explained(key, floor, operation)
                if explained is None or explained < floor.at:
                    yield _stale(operation, key, floor, rule)
                elif value is None:
                    at = max(at, explained)
            if at:
                floor = _Floor(at, operation)
                _raise(seen.keys, key, floor)
                if value is not None and operation.reply is not None and operation.reply.group is not None:
                    _raise(seen.revisions, operation.reply.group, floor)
        age_ms = None if operation.reply is None else operation.reply.age_ms
        bound_ms = operation.invoke.bound_ms
        if operation.level == "BOUNDED" and age_ms is not None and bound_ms is not None and age_ms > bound_ms:
            message = f"the answer is {age_ms} ms old, but the read allowed at most {bound_ms} ms"
            yield Finding("age", message, operation.key or "", (text_of(operation),))

    def _explained(self, key: str, floor: _Floor, operation: Operation) -> float | None:
        return self._removals.explain(key, floor.at, operation.end_ns)

    def _acknowledged_before(self, operation: Operation, key: str) -> tuple[_Floor | None, str]:
        if operation.is_write or operation.level == "LINEARIZABLE":
            return self._acknowledged.before(key, operation.start_ns), "real time"
        bound_ms = operation.invoke.bound_ms
        if operation.level != "BOUNDED" or bound_ms is None:
            return None, ""
        since = operation.start_ns - int((bound_ms + self._slack_ms) * 1e6)
        return self._acknowledged.before(key, since), "bounded"

    def _writes(self, operation: Operation, needs: _Needs) -> Iterator[Finding]:
        seen = self.seen(operation.session)
        group = None if operation.reply is None else operation.reply.group
        for key, _, revision, _ in writes_of(operation):
            if not revision:
                continue
            own = needs.keys.get(key)
            shard = None if group is None else needs.revisions.get(group)
            floor = max((f for f in (own, shard) if f is not None), key=lambda f: f.at, default=None)
            if floor is not None and revision <= floor.at:
                rule = "monotonic writes" if floor.by.is_write else "writes follow reads"
                message = f"the write got revision {revision}, but the session had already seen {floor.at:g}"
                yield Finding(rule, message, key, (text_of(floor.by), text_of(operation)))
            made = _Floor(revision, operation)
            if group is not None:
                _raise(seen.revisions, group, made)
            if operation.f != "touch":  # a touch does not change the revision of the value
                _raise(seen.keys, key, made)
                self._acknowledged.add(key, operation.end_ns, made)

    def _index(self, operation: Operation, needs: _Needs) -> Iterator[Finding]:
        reply = operation.reply
        if reply is None or reply.group is None or reply.applied_index is None:
            return
        floor = needs.indexes.get(reply.group)
        if floor is not None and reply.applied_index < floor.at and operation.level in _STRONG:
            message = (
                f"the replica answered at index {reply.applied_index} of group {reply.group},"
                f" but the session had already seen index {floor.at:g}"
            )
            yield Finding("token", message, operation.key or "", (text_of(floor.by), text_of(operation)))
        _raise(self.seen(operation.session).indexes, reply.group, _Floor(reply.applied_index, operation))


def _stale(operation: Operation, key: str, floor: _Floor, rule: str) -> Finding:
    rule = rule or ("read your writes" if floor.by.is_write else "monotonic reads")
    shown = f"revision {operation.revision}" if operation.revision else "no value"
    message = f"the read shows {shown}, but revision {floor.at:g} had to be visible"
    return Finding(rule, message, key, (text_of(floor.by), text_of(operation)))


def check(
    operations: Iterable[Operation],
    notes: Iterable[Event] = (),
    *,
    slack_ms: float = 0.0,
    evicting: bool = False,
) -> CheckResult:
    """Checks the guarantees of every session, and the age of every read.

    Args:
        operations: The operations of a record.
        notes: The notes of the same record. Only `token` notes are used.
        slack_ms: The clock error to tolerate when checking a staleness bound.
        evicting: Whether keys may be evicted at any time.
    """
    every = tuple(operations)
    sweep = _Sweep(every, slack_ms, evicting=evicting)
    edges: list[tuple[int, int, int, Operation | Event]] = []
    for at, operation in enumerate(every):
        edges.append((operation.start_ns, _INVOKED, at, operation))
        if operation.end_ns != FOREVER:
            edges.append((operation.end_ns, _REPLIED, at, operation))
    edges += [(note.time_ns, _NOTED, i, note) for i, note in enumerate(notes) if note.f == "token"]
    violations: list[Finding] = []
    for _, kind, at, what in sorted(edges, key=lambda act: act[:3]):
        if isinstance(what, Event):
            sweep.handle_token(what)
        elif kind == _INVOKED:
            sweep.invoked(at, what)
        else:
            violations += sweep.replied(at, what)
    sessions = len({operation.session for operation in every})
    return conclude(
        "guarantees", violations=violations, stats={"sessions": sessions, "operations": sweep.judged}
    )
