"""The state of one operation from submission to outcome.

Session, retry queue and streams pass it to each other and update it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

from holdfast._session.binding import Binding
from holdfast._shared.following import Origin
from holdfast._shared.protocol import wire
from holdfast._shared.retry import Attempts
from holdfast._shared.text import seconds_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.types import Level, Outcome, Served

WRITE: Final = 0  # Call.level of everything that is not a read
LINEARIZABLE: Final = int(Level.LINEARIZABLE)
SESSION: Final = int(Level.SESSION)

Answer = tuple[Any, Served]
"""A `wire.Result` and how it was served.

For an item of a GetMany or PutMany, the result is already the caller's `Reading` or `PutResult`.
"""


_start_future = asyncio.Future.__init__  # super() would add a tenth to the cost of a call
PRECISION_S: Final = 0.01
_NEVER: Final = float("inf")


class Frame:
    """The bookkeeping for one frame (a batch of operations) that was sent to a node.

    Attributes:
        unanswered: The number of its operations that have no answer yet.
        groups: The groups that it has operations for and that have not answered yet.
        claims: The value of `Claims.count` when the frame was packed.
    """

    __slots__ = ("claims", "groups", "packed_at", "unanswered")

    def __init__(self, unanswered: int, packed_at: float) -> None:
        self.unanswered = unanswered
        self.packed_at = packed_at
        self.groups: set[int] = set()
        self.claims = 0


class Call(asyncio.Future[Answer]):
    """An operation in progress: the future the caller awaits, and everything needed to send it again."""

    __slots__ = (
        "alone",
        "attempts",
        "binding",
        "deadline",
        "failures",
        "frame",
        "group",
        "in_doubt",
        "is_forwarded",
        "is_place",
        "key",
        "kind",
        "level",
        "namespace",
        "node",
        "not_after",
        "origin",
        "paced",
        "places",
        "queued_at",
        "sequence",
        "started",
        "table",
        "tried",
        "where",
    )
    places: KeyRange
    """A range that contains everything the call reads. It is set when a SESSION read is routed."""
    origin: Origin
    """The cluster of the latest attempt. It is set only if the call has a binding."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        sequence: int,
        namespace: str,
        where: bytes,
        key: bytes,
        kind: wire.Kind,
        level: int,
        started: float,
        deadline: float,
        table: dict[int, Call],
        is_place: bool = False,
    ) -> None:
        _start_future(self, loop=loop)
        self.sequence = sequence
        self.namespace = namespace
        self.where = where  # routes the call: a key, or a place if is_place
        self.is_place = is_place
        # A paced call belongs to a bulk operation with few calls in flight, so it is never refused because
        # the queue is long.
        self.paced = False
        self.key = key  # Operation.key: empty for scans, ranges and transactions
        self.kind = kind
        self.level = level
        self.started = started
        self.deadline = deadline
        self.table = table  # the session's table of unfinished calls that contains this one
        self.binding: Binding | None = None
        self.not_after = 0  # for writes only; fixed at the first attempt
        self.alone = False  # if set, the call must not be packed into a GetMany or PutMany
        self.frame: Frame | None = None  # None until the current attempt is sent
        self.attempts = 0  # the number of failed attempts
        self.queued_at = 0.0  # when the current attempt began to wait for a frame
        self.tried = 0  # bit set of the nodes where an attempt failed
        self.node = 0  # the last node asked
        self.group = 0  # the group that node was asked for
        self.is_forwarded = False  # whether that node forwards the call to the shard
        self.in_doubt = False  # an attempt may have taken effect
        self.failures: Attempts | None = None  # created at the first failure, since most calls have none

    def bind(self, binding: Binding) -> None:
        """Ties the call to the binding's cluster. If there is none yet, the call's answer decides it."""

        def record_answer(_: object) -> None:
            if not self.cancelled() and self.exception() is None:
                binding.record_answer(self.origin)

        self.binding = binding
        if binding.origin is None:
            self.add_done_callback(record_answer)

    def encode(self) -> bytes:
        """Encodes the call as a standalone operation."""
        tail = b"" if self.level else wire.not_after(self.not_after)
        return wire.operation(self.sequence, self.key, tail, wire.encoded(self.kind))

    def make_linearizable(self) -> None:
        """Upgrades a SESSION read to LINEARIZABLE, for cases that no token can cover."""
        self.level = Level.LINEARIZABLE
        self.kind = wire.as_linearizable(wire.encoded(self.kind))

    def final_outcome(self, failure: HoldfastError) -> Outcome | None:
        """Returns the outcome to report if the call ends with this failure.

        A write counts as refused only if every attempt was refused.
        """
        if self.level != WRITE:
            return Outcome.REFUSED  # a read has no effect
        did_happen = failure.outcome is None  # PREVIOUS_NOT_KEPT
        in_doubt = not did_happen and (self.in_doubt or self.frame is not None)
        outcome = Outcome.UNKNOWN if in_doubt else failure.outcome
        return Outcome.REFUSED if outcome is Outcome.UNKNOWN and wire.only_reads(self.kind) else outcome

    def deadline_error(self, connection_failure: str, unreached: str = "") -> HoldfastError:
        """Returns the most informative error for a call that has reached its deadline.

        Args:
            connection_failure: The session's latest connection failure.
            unreached: The address that the call is waiting to connect to, if any.
        """
        message = f"no answer within {seconds_text(self.deadline - self.started)}"
        if self.frame is not None:
            message += f" (sent to node {self.node})"
        elif cause := (self.failures and self.failures.last) or connection_failure:
            message += f" (last failure: {cause})"
        if unreached:
            message += f"; node {self.node} at {unreached} cannot be reached"
        late = error(
            Reason.DEADLINE, message, outcome=Outcome.REFUSED if self.frame is None else Outcome.UNKNOWN
        )
        if self.failures is None:
            return late
        self.failures.record(late)
        return self.failures.error()


class HedgedRead:
    """A placeholder for a read that was also sent to another node.

    When the first node's answer arrives, it is dropped, because the caller gets the other node's answer.
    """

    __slots__ = ("frame", "level", "sequence", "table")

    def __init__(self, call: Call) -> None:
        self.sequence = call.sequence
        self.level = call.level
        self.frame = call.frame
        self.table: dict[int, Call] = {}

    def done(self) -> bool:
        """Returns True, because no caller waits for this answer."""
        return True


class Deadlines:
    """Expires the calls in several tables with a single timer.

    The owner of the tables must call `arm` for each deadline that is earlier than `next_at`.
    """

    def __init__(self, tables: Sequence[dict[int, Call]], expire: Callable[[Call], None]) -> None:
        self.next_at = _NEVER
        self._tables = tables
        self._expire = expire
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None

    def arm(self, deadline: float) -> None:
        self.cancel()
        self.next_at = max(deadline, self._loop.time() + PRECISION_S)
        self._timer = self._loop.call_at(self.next_at, self._sweep)

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self.next_at = None, _NEVER

    def _sweep(self) -> None:
        """Expires calls past their deadline, removes finished ones, and waits for the next deadline."""
        self.cancel()
        now, earliest = self._loop.time(), _NEVER
        for table in self._tables:
            for call in list(table.values()):
                if call.done():
                    table.pop(call.sequence, None)
                elif call.deadline <= now:
                    self._expire(call)
                elif call.deadline < earliest:
                    earliest = call.deadline
        if earliest < _NEVER:
            self.arm(earliest)
