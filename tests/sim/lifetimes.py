"""The oracle of real time: when each key with a time to live may end, and when it must have ended.

Times are those of the simulated world, which no node can read. The rules are a little stricter than the
promise (docs/internals/state-machine.md#time). A key's time counts from the first append of its entry, which
is after the sending of the write, and at the latest from the first apply, which is before the answer.

While all wall clocks have been right, stamps and linearizable reads must keep to these times. After a
minority was wrong, a key may be early by a round trip between nodes, and lateness is not judged. Nor is a
key whose leader has not known a majority of right clocks since its start: it cannot tell the time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from tests.sim import violation as rule
from tests.sim.violation import Violation

ROUNDING = 0.002
"""Seconds. Wall clocks and stamps have whole milliseconds."""
LATE_MAX = 0.2
ROUND_TRIP_MAX = 0.3
"""Slow links are slower, but the smaller errors of the fault `clock` are not larger than this."""


class Lifetime(NamedTuple):
    """Of one deadline of a key.

    Attributes:
        deadline_ms: by the group's clock.
        earliest, latest: the end of its time, counted from the append and from the apply.
    """

    deadline_ms: int
    ttl_ms: int
    earliest: float
    latest: float


class Lifetimes:
    """Those of one group's keys."""

    def __init__(self, wall_offsets_ms: Mapping[int, int]) -> None:
        """wall_offsets_ms: the world's. It names each node whose clock has ever been wrong."""
        self._wrong_clocks = wall_offsets_ms
        self._present: dict[bytes, Lifetime] = {}
        self._all: dict[tuple[bytes, int], Lifetime] = {}  # by key and deadline
        self._informed: set[object] = set()  # replicas that have led with a majority of right clocks
        self._guessed_at: set[float] = set()  # when others have appended
        self.judged = 0
        """Stamps and reads that came after the end of a key's time."""

    def inherit(self, source: Lifetimes, deadlines: Mapping[bytes, int], *, may_be_prolonged: bool) -> None:
        """Takes the keys of a source. deadlines: as in the target. A merge below level 5 prolongs them."""
        for key, life in source._present.items():
            if key in deadlines:
                more = (deadlines[key] - life.deadline_ms) / 1000 * may_be_prolonged
                self._keep(key, life._replace(deadline_ms=deadlines[key], latest=life.latest + more))

    def proposed(self, replica: object, members: Collection[int], heard: Collection[int], now: float) -> None:
        """A leader appends an entry. heard: the nodes whose clocks it knows."""
        right = [node for node in members if node in heard and node not in self._wrong_clocks]
        if 2 * len(right) > len(members):
            self._informed.add(replica)
        elif self._wrong_clocks and replica not in self._informed:
            self._guessed_at.add(now)

    def stamped(self, where: str, stamp_ms: int, appended_at: float) -> None:
        """An entry is committed, and is about to be applied. Raises Violation."""
        slack = ROUND_TRIP_MAX if self._wrong_clocks else ROUNDING
        for key, life in self._present.items():
            if life.deadline_ms > stamp_ms:
                self._check_not_late(f"{where}: the stamp spares", key, life, appended_at)
                continue
            self.judged += 1
            if appended_at < life.earliest - slack:
                early_ms = 1000 * (life.earliest - appended_at)
                why = f"the stamp ends {key!r} with a TTL of {life.ttl_ms} ms {early_ms:.0f} ms early"
                raise Violation(rule.TTL_EARLY, f"{where}: {why}")

    def changed(self, key: bytes, deadline_ms: int, stamp_ms: int, appended_at: float, now: float) -> None:
        """An entry has left the key with this deadline. 0: it has none, or is gone."""
        before = self._present.pop(key, None)
        if before is not None and before.deadline_ms == deadline_ms:
            self._present[key] = before
        elif deadline_ms:
            ttl_ms = deadline_ms - stamp_ms
            earliest = appended_at + (0 if appended_at in self._guessed_at else ttl_ms / 1000)
            self._keep(key, Lifetime(deadline_ms, ttl_ms, earliest, now + ttl_ms / 1000))

    def returned(self, where: str, found: Iterable[tuple[bytes, int]], began: float) -> None:
        """A linearizable read has returned these keys, each with its deadline. Raises Violation."""
        for key, deadline_ms in found:
            if deadline_ms:
                self._check_not_late(f"{where} returns", key, self._all[key, deadline_ms], began)

    def _keep(self, key: bytes, life: Lifetime) -> None:
        self._present[key] = self._all[key, life.deadline_ms] = life

    def _check_not_late(self, what: str, key: bytes, life: Lifetime, when: float) -> None:
        if when > life.latest + LATE_MAX and not self._wrong_clocks:
            late_ms = 1000 * (when - life.latest)
            why = f"{key!r} with a TTL of {life.ttl_ms} ms {late_ms:.0f} ms after its time"
            raise Violation(rule.TTL_LATE, f"{what} {why}")
