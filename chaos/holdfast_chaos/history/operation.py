"""Pairs the invoke and reply events of each client request into an operation.

Invariants: a process has at most one operation in flight. A reply belongs to that operation and has the same
`f` and key. After an `info` reply the process is retired, because the operation may still take effect while
the process would send its next request.

An operation is a closed interval: two that share one nanosecond are concurrent. If its outcome is unknown,
the interval never ends.

Source: docs/internals/chaos.md#what-is-judged; porcupine's model.go (closed intervals).
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Any, Final, NamedTuple

from holdfast_chaos.history.record import Event, RecordError, Type

FOREVER: Final = 2**63
"""A time that is later than any time in a record."""

WRITES: Final = frozenset(
    {"put", "delete", "increment", "touch", "txn", "append", "add", "transfer", "delete_range"}
)
"""Operations that may have an effect. All others are reads."""


class Ending(StrEnum):
    """The outcome of an operation as shown to people.

    Unlike the record's `fail`, it distinguishes an unmet condition from a failure.
    """

    OK = "ok"
    CONDITION_NOT_MET = "condition not met"
    FAILED = "failed"
    UNKNOWN = "unknown"


def ending_of(reply: Event | None) -> Ending:
    """Classifies how an operation ended from its reply, or returns UNKNOWN if it has none."""
    if reply is None or reply.type is Type.INFO:
        return Ending.UNKNOWN
    if reply.type is Type.OK:
        return Ending.OK
    return Ending.CONDITION_NOT_MET if reply.error == "CONDITION_FAILED" else Ending.FAILED


class Operation(NamedTuple):
    """An invoke event and its reply, which is None if the record ends first."""

    invoke: Event
    reply: Event | None = None

    @property
    def start_ns(self) -> int:
        """The earliest time at which the operation can have taken effect."""
        return self.invoke.time_ns

    @property
    def end_ns(self) -> int:
        """The latest time at which the operation can have taken effect, or `FOREVER` if unknown."""
        return FOREVER if self.reply is None or self.reply.type is Type.INFO else self.reply.time_ns

    @property
    def outcome(self) -> Type:
        """The type of the reply: OK, FAIL, or INFO if the outcome is unknown."""
        return Type.INFO if self.reply is None else self.reply.type

    @property
    def ending(self) -> Ending:
        """The outcome as shown in reports."""
        return ending_of(self.reply)

    @property
    def f(self) -> str:
        """The name of the operation."""
        return self.invoke.f

    @property
    def key(self) -> str | None:
        """The key or object that the operation acts on."""
        return self.invoke.key

    @property
    def argument(self) -> Any:
        """The value that the client sent."""
        return self.invoke.value

    @property
    def result(self) -> Any:
        """The value that the client received, or None if there is none or it is unknown."""
        return None if self.reply is None else self.reply.value

    @property
    def revision(self) -> int | None:
        """The revision in the reply, or None if it is unknown."""
        return None if self.reply is None else self.reply.revision

    @property
    def error(self) -> str | None:
        """The error reason in the reply, if there is one."""
        return None if self.reply is None else self.reply.error

    @property
    def level(self) -> str:
        """The consistency level that was served, or the requested level if no reply states one."""
        served = None if self.reply is None else self.reply.level
        return served or self.invoke.level or "LINEARIZABLE"

    @property
    def session(self) -> str:
        """The session whose guarantees apply."""
        return self.invoke.session or f"process {self.invoke.process}"

    @property
    def is_write(self) -> bool:
        """Whether this kind of operation can change data."""
        return self.invoke.f in WRITES

    @property
    def is_ok(self) -> bool:
        """Whether the operation is known to have succeeded."""
        return self.reply is not None and self.reply.type is Type.OK


def pair(events: Iterable[Event]) -> tuple[Operation, ...]:
    """Pairs events into operations, in the order of their invokes.

    Raises RecordError if the invokes and replies do not match up.
    """
    operations: list[Operation] = []
    in_flight: dict[int, int] = {}  # process -> index in operations
    retired: set[int] = set()
    for event in events:
        if event.type is Type.NOTE:
            continue
        if event.type is Type.INVOKE:
            if event.process in retired:
                reason = f"process {event.process} sends a request after an unknown outcome retired it"
                raise RecordError(event.line, reason)
            if event.process in in_flight:
                reason = f"process {event.process} sends a request while another one is in flight"
                raise RecordError(event.line, reason)
            in_flight[event.process] = len(operations)
            operations.append(Operation(event))
            continue
        at = in_flight.pop(event.process, None)
        if at is None:
            raise RecordError(event.line, f"process {event.process} gets a reply without a request in flight")
        invoke = operations[at].invoke
        if event.f != invoke.f or event.key not in (None, invoke.key):
            reason = (
                f"process {event.process} sent {invoke.f} {invoke.key}, this replies to {event.f} {event.key}"
            )
            raise RecordError(event.line, reason)
        if event.type is Type.INFO:
            retired.add(event.process)
        operations[at] = Operation(invoke, event)
    return tuple(operations)


def notes(events: Iterable[Event]) -> tuple[Event, ...]:
    """Returns the events that are notes."""
    return tuple(event for event in events if event.type is Type.NOTE)


def text_of(operation: Operation) -> str:
    """Formats an operation as one line of text."""
    invoke, reply = operation.invoke, operation.reply
    what = [invoke.f, invoke.key or ""]
    if invoke.value is not None:
        what.append(_shown(invoke.value))
    if invoke.expect is not None:
        what.append(f"if {invoke.expect if isinstance(invoke.expect, str) else f'at {invoke.expect}'}")
    if not operation.is_write:
        what.append(operation.level)
    answer = "no answer"
    if reply is not None:
        answer = operation.ending.value
        if reply.value is not None or (operation.is_ok and not operation.is_write):
            answer += f" {_shown(reply.value)}"
        answer += "" if reply.revision is None else f" @{reply.revision}"
        if reply.error and operation.ending is not Ending.CONDITION_NOT_MET:
            answer += f" ({reply.error})"
        answer += f" from node {reply.node}" if reply.node else ""
    end = "..." if operation.end_ns == FOREVER else f"{operation.end_ns / 1e6:.3f}"
    where = f"line {invoke.line}: " if invoke.line else ""
    return (
        f"{where}[{invoke.time_ns / 1e6:.3f}, {end}] ms  process {invoke.process}  "
        f"{' '.join(part for part in what if part)} -> {answer}"
    )


def _shown(value: Any) -> str:
    text = str(value)
    return text if len(text) <= 60 else f"{text[:40]}...{text[-15:]}"
