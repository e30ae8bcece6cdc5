"""Decides when each operation of a stream may start, so that operations on a key stay in order.

A *turn* is a group of operations that may run together. Consecutive reads of a key share a turn. So do
consecutive puts, or increments, that have no condition: the gateway keeps those in order
(requests/write_run.py). Any other write has a turn of its own. A turn begins when the earlier turns of its
keys have ended. A range counts as all keys.

Invariant: every turn begins once, after all earlier turns that have one of its keys have ended.

This module is pure: it uses no clock, network or callbacks.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Hashable, Iterable
from enum import Enum, auto
from typing import Final

from holdfast.errors import HoldfastError

from holdfast_node.requests.request import Request, RequestBatch
from holdfast_node.requests.write_run import WriteRun


class Access(Enum):
    """What an operation does to its keys. PUT and INCREMENT have no condition, WRITE is any other write."""

    READ = auto()
    PUT = auto()
    INCREMENT = auto()
    WRITE = auto()
    READ_RANGE = auto()
    WRITE_RANGE = auto()


_IN_RUNS: Final = (Access.PUT, Access.INCREMENT)


class Progress:
    """Tracks the time of the latest success among stream operations that wait for each other."""

    __slots__ = ("_at", "_merged_into")

    def __init__(self) -> None:
        self._at = -math.inf
        self._merged_into: Progress | None = None

    def _root(self) -> Progress:
        root = self
        while root._merged_into is not None:
            root = root._merged_into
        if root is not self:
            self._merged_into = root
        return root

    def latest(self) -> float:
        """Returns the time of the latest success, in monotonic seconds."""
        return self._root()._at

    def record(self, now: float) -> None:
        self._root()._at = now

    def merge(self, other: Progress) -> Progress:
        """Merges two trackers, and returns the combined one."""
        root, other_root = self._root(), other._root()
        if other_root is not root:
            other_root._merged_into = root
            root._at = max(root._at, other_root._at)
        return root


class Turn[T: Hashable]:
    """A group of stream operations that may run together without breaking the order on their keys.

    Attributes:
        run: Keeps the operations in order if they are writes of one key.
        blockers: The number of earlier turns that have not ended.
        followers: The turns that wait for this one.
        waiting: The turn's operations, until it begins.
        unfinished: The number of its operations that have not ended.
        progress: The progress tracker, shared with the turns that this one waits for.
    """

    __slots__ = ("access", "blockers", "followers", "keys", "progress", "run", "unfinished", "waiting")

    def __init__(self, access: Access, keys: Collection[Hashable], earlier: Iterable[Turn[T] | None]) -> None:
        self.access = access
        self.keys = keys
        self.run: WriteRun[Request, RequestBatch] | None = WriteRun() if access in _IN_RUNS else None
        self.followers: list[Turn[T]] = []
        self.waiting: dict[T, None] = {}
        self.blockers = self.unfinished = 0
        self.progress = Progress()
        for turn in earlier:
            if turn is not None:
                turn.followers.append(self)
                self.progress = turn.progress.merge(self.progress)
                self.blockers += 1


class KeyOrder[T: Hashable]:
    """Orders the unfinished operations of a stream or frame, so that none overtakes one on its key.

    Attributes:
        size: The number of keys in all turns. A turn whose operations have given up counts until it has
            begun.
    """

    __slots__ = ("_last", "_last_range", "_range_refusal", "_ready", "_refusals", "size")

    def __init__(self, ready: deque[T]) -> None:
        """Starts empty. Operations that had to wait are appended to `ready` when their turn begins."""
        self._ready = ready
        self._last: dict[Hashable, Turn[T]] = {}  # each key's last turn, if later than `_last_range`
        self._last_range: Turn[T] | None = None
        self._refusals: dict[Hashable, HoldfastError] = {}  # by key
        self._range_refusal: HoldfastError | None = None
        self.size = 0

    def add(self, operation: T, access: Access, keys: Collection[Hashable]) -> Turn[T]:
        """Queues an operation behind earlier ones on its keys, and returns its turn.

        The operation may start now unless its turn has `blockers`. Call `end` in any case.
        """
        if access is Access.READ_RANGE or access is Access.WRITE_RANGE:
            turn = self._turn_of_range(access)
        else:
            turn = self._turn_of_keys(access, keys)
        turn.unfinished += 1
        if turn.blockers:
            turn.waiting[operation] = None
        return turn

    def _turn_of_keys(self, access: Access, keys: Collection[Hashable]) -> Turn[T]:
        earlier = [self._last.get(key, self._last_range) for key in keys]
        if access is not Access.WRITE and earlier[0] is not None and earlier[0].access is access:
            return earlier[0]
        turn = Turn(access, keys, earlier)
        self.size += len(keys) or 1
        for key in keys:
            self._last[key] = turn
        return turn

    def _turn_of_range(self, access: Access) -> Turn[T]:
        last = self._last_range
        if last is not None and not self._last and last.access is access is Access.READ_RANGE:
            return last
        turn = self._last_range = Turn(access, (), [last, *self._last.values()])
        self._last.clear()
        self.size += 1
        return turn

    def refuse_writes(self, turn: Turn[T], refusal: HoldfastError) -> None:
        """Refuses all further writes to the turn's keys.

        The refusal is permanent, so use this only on the order of a single frame.
        """
        self._refusals.update(dict.fromkeys(turn.keys, refusal))
        if turn.access is Access.WRITE_RANGE:
            self.refuse_all_writes(refusal)
        if turn.run is not None:
            turn.run.refusal = refusal

    def refuse_all_writes(self, refusal: HoldfastError) -> None:
        """Refuses all further writes."""
        self._range_refusal = refusal

    def refusal_of(self, turn: Turn[T]) -> HoldfastError | None:
        """Returns the error that keeps the turn's writes from starting, or None."""
        keys = self._refusals if turn.access is Access.WRITE_RANGE else turn.keys
        return next((self._refusals[key] for key in keys if key in self._refusals), self._range_refusal)

    def end(self, operation: T, turn: Turn[T]) -> None:
        """Records that an operation has ended, perhaps without having started."""
        turn.waiting.pop(operation, None)
        turn.unfinished -= 1
        ended = [] if turn.unfinished or turn.blockers else [turn]
        while ended:
            ended += self._remove(ended.pop())

    def _remove(self, turn: Turn[T]) -> list[Turn[T]]:
        """Removes an ended turn (a group of operations), and unblocks the turns that waited for it.

        Returns the followers whose operations all ended while they were waiting.
        """
        self.size -= len(turn.keys) or 1
        for key in turn.keys:
            if self._last.get(key) is turn:
                del self._last[key]
        if self._last_range is turn:
            self._last_range = None
        empty = []
        for follower in turn.followers:
            follower.blockers -= 1
            if not follower.blockers:
                self._ready.extend(follower.waiting)
                follower.waiting = {}
                if not follower.unfinished:
                    empty.append(follower)
        return empty
