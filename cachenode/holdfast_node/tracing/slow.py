"""Keeps a node's latest slow operations with a breakdown of their time, but no keys or values.

On an overloaded node every operation is slow, so `admits` decides before a breakdown is computed.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from holdfast_node.cache.op import KIND_NAMES, Op

KEPT_MAX: Final = 256
A_SECOND_MAX: Final = 4
"""The most operations that are kept per namespace and second. The slowest ones stay."""
NAME_MAX: Final = 80
"""The longest namespace name that is recorded. A caller may send a longer one, but no namespace has it."""

QUEUE, RETRY, FORWARD, DISK, QUORUM = "queue", "retry", "forward", "disk", "quorum"
BARRIER, APPLY, ANSWER = "barrier", "apply", "answer"
ADVICE: Final = {
    QUEUE: "The operation was queued. Check the node's CPU, the namespace's limits, and earlier writes.",
    RETRY: "Earlier attempts failed. Look for an election, a split or a move at that time.",
    FORWARD: (
        "The operation waited for another node. If that node lists nothing, check the network and whether"
        " that node was paused."
    ),
    DISK: "The leader's WAL was slow to sync. Look at that node's disk, and at pauses of its process.",
    QUORUM: "The leader waited for its followers. Look at their disks, their CPU and the network.",
    BARRIER: "The read waited until its replica was proven fresh. Check the other replicas and the network.",
    APPLY: (
        "The log entry, or earlier ones, took long to apply. Check the node's CPU, and look for large writes."
    ),
    ANSWER: "The answer waited for memory or for its receiver. Look for large values and slow clients.",
}

Parts = list[tuple[str, float]]
"""The names of the parts of an operation, each with the time at which it ends and the next begins."""


class Timed(NamedTuple):
    """The timings of operations that were executed together, in monotonic time.

    See holdfast.v1.SlowOperation.
    """

    namespace: str
    group: int
    kind: str
    rows: int
    level: int
    error: str
    began: float
    parts: Parts
    trace_id: int = 0
    forwarded_to: int = 0

    @property
    def seconds(self) -> float:
        return self.parts[-1][1] - self.began

    def seconds_by_part(self) -> dict[str, float]:
        """Returns the duration of each part, adding up parts with the same name."""
        durations, start = dict[str, float](), self.began
        for name, end in self.parts:
            durations[name], start = durations.get(name, 0.0) + end - start, end
        return durations


def within(parts: Parts, began: float, ended: float) -> Parts:
    """Clamps the end time of each phase of an operation to the interval from `began` to `ended`."""
    return [(name, min(max(end, began), ended)) for name, end in parts]


def kind_of(ops: Sequence[Op]) -> str:
    """Returns the name of the operations' kind, or "read" or "write" if their kinds differ."""
    names = {KIND_NAMES[op.kind] or "unknown" for op in ops}  # unknown: refused before decoding
    return names.pop() if len(names) == 1 else "read" if ops[0].level else "write"


class SlowOperations:
    """A bounded log of the latest operations that took at least `threshold_s`."""

    def __init__(self, threshold_ms: int = 0) -> None:
        """Creates an empty log. A threshold of 0 means that no operation counts as slow."""
        self.threshold_ms = threshold_ms
        self.threshold_s = threshold_ms / 1000 or math.inf
        self._earlier: deque[Timed] = deque(maxlen=KEPT_MAX)
        self._second = 0
        self._of_second: dict[str, list[Timed]] = {}  # by namespace, the slowest first

    def admits(self, namespace: str, began: float, now: float) -> bool:
        """Returns whether `add` would keep an operation that ends now."""
        if now - began < self.threshold_s or len(namespace) > NAME_MAX:
            return False
        if int(now) > self._second:
            self._earlier.extend(self._recent())
            self._second, self._of_second = int(now), {}
        kept = self._of_second.get(namespace)
        if kept is None:
            return len(self._of_second) < KEPT_MAX
        return len(kept) < A_SECOND_MAX or now - began > kept[-1].seconds

    def add(self, timed: Timed) -> None:
        """Records a slow operation that `admits` has accepted."""
        kept = self._of_second.setdefault(timed.namespace, [])
        kept.append(timed)
        kept.sort(key=attrgetter("seconds"), reverse=True)
        del kept[A_SECOND_MAX:]

    def add_wait(self, namespace: str, kind: str, error: str, began: float, now: float) -> None:
        """Records an operation that was refused while it waited in a queue, if it was slow."""
        if self.admits(namespace, began, now):
            self.add(Timed(namespace, 0, kind, 1, 0, error, began, [(QUEUE, now)]))

    def latest(self) -> list[Timed]:
        """Returns the recorded operations, newest first."""
        return sorted([*self._earlier, *self._recent()], key=attrgetter("began"), reverse=True)[:KEPT_MAX]

    def _recent(self) -> list[Timed]:
        return [timed for kept in self._of_second.values() for timed in kept]
