"""Decides when each operation of a stream may start, so that those of one key take effect in their order.

Consecutive reads of a key share a turn, and so do consecutive writes, which the gateway keeps in order.
A turn begins when the earlier turns of its keys have ended. A range counts as all keys.

Invariant: every turn begins once, after all earlier turns that have one of its keys have ended.

Pure: no clock, network or callbacks.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Hashable, Iterable
from enum import Enum, auto
from typing import Generic, TypeVar

from holdfast.errors import HoldfastError

from holdfast_node.requests.request import Request, RequestBatch
from holdfast_node.requests.write_run import WriteRun

T = TypeVar("T")


class Access(Enum):
    """What an operation does to its keys."""

    READ = auto()
    WRITE = auto()
    TRANSACTION = auto()
    READ_RANGE = auto()
    WRITE_RANGE = auto()


class Turn(Generic[T]):
    """Operations that may run together.

    Attributes:
        run: orders them, if they are writes of one key.
        refusal: for the writes of this turn and of all that wait for it.
        blockers: how many earlier turns have not ended. followers: the turns that wait for this one.
        waiting: its operations, until it begins. unfinished: how many have not ended.
    """

    __slots__ = ("access", "blockers", "followers", "keys", "refusal", "run", "unfinished", "waiting")

    def __init__(self, access: Access, keys: Collection[Hashable], earlier: Iterable[Turn[T] | None]) -> None:
        self.access = access
        self.keys = keys
        self.run: WriteRun[Request, RequestBatch] | None = WriteRun() if access is Access.WRITE else None
        self.refusal: HoldfastError | None = None
        self.followers: list[Turn[T]] = []
        self.waiting: list[T] = []
        self.blockers = self.unfinished = 0
        for turn in earlier:
            if turn is not None:
                turn.followers.append(self)
                self.blockers += 1

    def refuse_writes(self, refusal: HoldfastError) -> None:
        """No further write of these keys is attempted."""
        self.refusal = refusal
        if self.run is not None:
            self.run.refusal = refusal


class KeyOrder(Generic[T]):
    """The unfinished operations of a stream or of a frame."""

    __slots__ = ("_last", "_last_range", "_ready")

    def __init__(self, ready: deque[T]) -> None:
        """ready: receives the operations whose turn begins after they have waited."""
        self._ready = ready
        self._last: dict[Hashable, Turn[T]] = {}  # of each key, if it is later than `_last_range`
        self._last_range: Turn[T] | None = None

    def add(self, operation: T, access: Access, keys: Collection[Hashable]) -> Turn[T]:
        """Appends an operation. It may start now unless its turn has `blockers`. Call `end` in any case."""
        if access is Access.READ_RANGE or access is Access.WRITE_RANGE:
            turn = self._turn_of_range(access)
        else:
            turn = self._turn_of_keys(access, keys)
        turn.unfinished += 1
        if turn.blockers:
            turn.waiting.append(operation)
        return turn

    def _turn_of_keys(self, access: Access, keys: Collection[Hashable]) -> Turn[T]:
        earlier = [self._last.get(key, self._last_range) for key in keys]
        if access is not Access.TRANSACTION and earlier[0] is not None and earlier[0].access is access:
            return earlier[0]
        turn = Turn(access, keys, earlier)
        for key in keys:
            self._last[key] = turn
        return turn

    def _turn_of_range(self, access: Access) -> Turn[T]:
        last = self._last_range
        if last is not None and not self._last and last.access is access is Access.READ_RANGE:
            return last
        turn = self._last_range = Turn(access, (), [last, *self._last.values()])
        self._last.clear()
        return turn

    def end(self, turn: Turn[T]) -> None:
        """One of its operations has ended, perhaps without having started."""
        turn.unfinished -= 1
        ended = [] if turn.unfinished or turn.blockers else [turn]
        while ended:
            ended += self._remove(ended.pop())

    def _remove(self, turn: Turn[T]) -> list[Turn[T]]:
        """Lets the followers begin. Returns those whose operations have all ended while they waited."""
        for key in turn.keys:
            if self._last.get(key) is turn:
                del self._last[key]
        if self._last_range is turn:
            self._last_range = None
        empty = []
        for follower in turn.followers:
            follower.blockers -= 1
            if turn.refusal is not None:
                follower.refuse_writes(turn.refusal)
            if not follower.blockers:
                self._ready.extend(follower.waiting)
                follower.waiting = []
                if not follower.unfinished:
                    empty.append(follower)
        return empty
