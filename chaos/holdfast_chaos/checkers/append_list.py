"""Append-only lists: checks the complete order of a long run in linear time.

Promise: appends to a list take effect one after the other, none is lost or repeated, and reads see them as
their consistency level demands.

How it decides: a read shows which appends took effect, and in which order, so no search is needed. The
longest list that was read of a key gives the order of its elements. Rules:
- *forked*: every list that was read is a prefix of the longest one;
- *duplicated*: no element is in a list twice;
- *never appended*, *refused*, *from the future*: each element was appended by a client, the append was not
  refused, and it had begun before the read ended;
- *lost*: an acknowledged append is in every list that is read LINEARIZABLE afterwards;
- *reordered*: if one append ended before another began, its element comes first;
- *stale*: a LINEARIZABLE read shows at least what was read or acknowledged before it began; a SESSION read
  shows at least what its own session had read or written.

What it cannot see: appends that no later read covers (the statistic `never_read` counts them).

In the record: `append` of an element, unique for its key, and `read` of a list.
Source: Kingsbury & Alvaro 2020 (Elle), list-append, with the real-time order of its strict variant.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from holdfast_chaos.history.operation import FOREVER, Operation, text_of
from holdfast_chaos.history.record import Type
from holdfast_chaos.verdict import CheckResult, Finding, conclude


def check(operations: Iterable[Operation]) -> CheckResult:
    """Checks the appends and reads of every list in a history."""
    lists: dict[str, list[Operation]] = {}
    for operation in operations:
        if operation.f in ("append", "read"):
            lists.setdefault(operation.key or "", []).append(operation)
    violations: list[Finding] = []
    acknowledged = unseen = 0
    for key, own in lists.items():
        one = _List(key, own)
        violations += one.findings()
        acknowledged += len(one.acknowledged)
        unseen += sum(1 for append in one.acknowledged if append.argument not in one.positions)
    stats = {"lists": len(lists), "acknowledged": acknowledged, "never_read": unseen}
    return conclude("append", violations=violations, stats=stats)


class _List:
    """The operations on one append-only list, and the checks of their order."""

    def __init__(self, key: str, operations: Sequence[Operation]) -> None:
        self.key = key
        self.operations = operations
        self.reads = [o for o in operations if o.f == "read" and o.is_ok]
        self.appends = {o.argument: o for o in operations if o.f == "append"}
        self.acknowledged = [o for o in operations if o.f == "append" and o.is_ok]
        self.longest = max(self.reads, key=lambda read: len(read.result or ()), default=None)
        order = [] if self.longest is None else self.longest.result or []
        self.order: list[Any] = order
        self.positions: dict[Any, int] = {}
        for position, element in enumerate(order):
            self.positions.setdefault(element, position)

    def findings(self) -> Iterator[Finding]:
        if len(self.appends) != sum(o.f == "append" for o in self.operations):
            yield self._finding(
                "not unique", "an element was appended by two requests: the workload is wrong"
            )
        yield from self._elements()
        for read in self.reads:
            elements = read.result or []
            if elements != self.order[: len(elements)]:
                assert self.longest is not None
                message = f"two reads disagree: {_tail(elements)} is not a prefix of {_tail(self.order)}"
                yield self._finding("forked", message, self.longest, read)
        yield from self._in_time()

    def _elements(self) -> Iterator[Finding]:
        reported: set[Any] = set()
        for read in self.reads:
            read_elements = read.result or []
            if len(set(read_elements)) != len(read_elements):
                twice = next(e for i, e in enumerate(read_elements) if e in read_elements[:i])
                if twice not in reported:
                    reported.add(twice)
                    appends = [self.appends[twice]] if twice in self.appends else []
                    yield self._finding("duplicated", f"{twice!r} is in the list twice", *appends, read)
            # If a list is a prefix of the longest one, only its last element can be new: it may be too early.
            elements = (
                read_elements
                if read is self.longest or read_elements != self.order[: len(read_elements)]
                else read_elements[-1:]
            )
            for element in elements:
                append = self.appends.get(element)
                rule = ""
                if append is None:
                    rule, why = "never appended", "no client appended it"
                elif append.outcome is Type.FAIL:
                    rule, why = "refused", "its append was refused"
                elif append.start_ns > read.end_ns:
                    rule, why = "from the future", "its append had not begun yet"
                if rule and element not in reported:
                    reported.add(element)
                    story = [read] if append is None else [append, read]
                    yield self._finding(rule, f"{element!r} was read, but {why}", *story)

    def _in_time(self) -> Iterator[Finding]:
        """Checks in one sweep that each operation sees everything that ended before it began."""
        edges = [(o.start_ns, 0, i) for i, o in enumerate(self.operations)]
        edges += [(o.end_ns, 1, i) for i, o in enumerate(self.operations) if o.end_ns != FOREVER and o.is_ok]
        last = -1  # the highest position that was read or acknowledged
        by: Operation | None = None
        sessions: dict[str, tuple[int, Operation]] = {}
        unplaced: list[Operation] = []  # acknowledged appends whose element is in no list
        for _, is_end, i in sorted(edges):
            operation = self.operations[i]
            if not is_end:
                own = sessions.get(operation.session)
                yield from self._begun(operation, last, by, own)
                if self._shows_all(operation):
                    for append in unplaced:
                        why = f"{append.argument!r} was acknowledged, but a later read does not show it"
                        yield self._finding("lost", why, append, operation)
                    unplaced.clear()
                continue
            position = self._position(operation)
            if operation.f == "append" and position is None:
                unplaced.append(operation)
                continue
            position = -1 if position is None else position
            if position > last:
                last, by = position, operation
            if position > sessions.get(operation.session, (-1, operation))[0]:
                sessions[operation.session] = (position, operation)

    def _begun(
        self, operation: Operation, last: int, by: Operation | None, own: tuple[int, Operation] | None
    ) -> Iterator[Finding]:
        """Checks an operation against the list positions that were known when it began."""
        position = self._position(operation)
        if operation.f == "append":
            if position is not None and position <= last and by is not None:
                message = (
                    f"{operation.argument!r} is at position {position}, but position {last} was known before"
                    " it began"
                )
                yield self._finding("reordered", message, by, operation)
            return
        if not operation.is_ok:
            return
        need, seen_by = last, by
        if operation.level == "SESSION":
            need, seen_by = own or (-1, None)
        elif operation.level != "LINEARIZABLE":
            return
        if (-1 if position is None else position) < need and seen_by is not None:
            message = (
                f"it shows {len(operation.result or ())} elements, but {need + 1} were known before it began"
            )
            yield self._finding("stale", message, seen_by, operation)

    def _shows_all(self, operation: Operation) -> bool:
        """Returns whether the operation must reflect every append acknowledged before it began."""
        if operation.f == "append":
            return self._position(operation) is not None  # earlier elements must come before it
        return operation.is_ok and operation.level == "LINEARIZABLE"

    def _position(self, operation: Operation) -> int | None:
        """Returns the position of an append's element, or the last position that a read shows."""
        if operation.f == "append":
            return self.positions.get(operation.argument)
        return len(operation.result or ()) - 1

    def _finding(self, rule: str, message: str, *story: Operation) -> Finding:
        return Finding(rule, message, self.key, tuple(text_of(operation) for operation in story))


def _tail(elements: Sequence[Any]) -> str:
    shown = ", ".join(str(element) for element in elements[-5:])
    return f"[{'..., ' if len(elements) > 5 else ''}{shown}]"
