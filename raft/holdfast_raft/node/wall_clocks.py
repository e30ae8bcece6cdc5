"""Estimates how the wall clocks of a node and its peers differ.

A clock is kept as its offset from `Clock.elapsed`. This node's wall clock is no reference, because it may
jump at any moment.

A peer reads its clock somewhere between the sending of a heartbeat and the arrival of the reply. So a reply
gives a range. If this node's clock lies in it, the two count as equal. If it is close, the nearer end counts.
Otherwise the lower end does, which the peer's clock has surely passed. So the delay of a network never makes
synchronized clocks look more different than they are.

Source: Cristian, "Probabilistic clock synchronization" (1989).
"""

from __future__ import annotations

from typing import NamedTuple

from holdfast_raft.node.clock_jumps import OWN, JumpFilter
from holdfast_raft.platform.clock import Clock

AGING = 0.05
"""How fast the uncertainty of a measured clock offset grows, in seconds per second.

This lets newer measurements replace it.
"""
PROBE_EVERY = 0.5
"""Seconds between heartbeats to all peers. The replies also show which are reachable (peers.py)."""
TICK_MS = 1.0
"""The resolution of wall clocks."""
CLOSE_MS = 250.0
"""The difference within which two clocks count as synchronized."""
SUSPENSION_MIN = 0.002


class _Range(NamedTuple):
    """The bounds on a peer's clock offset, and when they were measured by `Clock.elapsed`."""

    low_ms: float
    high_ms: float
    heard_at: float


class WallClocks:
    """Estimates the peers' wall clock offsets from their heartbeat replies."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ranges: dict[int, _Range] = {}
        self._jumps = JumpFilter()
        self._peers: dict[int, None] = {}
        self._awake_since = self._probe_all_at = clock.monotonic()
        self._suspended = clock.elapsed() - clock.monotonic()

    def connected(self, peer: int) -> None:
        self._peers[peer] = None

    def disconnected(self, peer: int) -> None:
        """Forgets the peer's clock, because its next process may have a different one."""
        self._peers.pop(peer, None)
        self._ranges.pop(peer, None)
        self._jumps.forget(peer)

    def peers_to_probe(self, now: float) -> list[int]:
        """Returns the peers whose clock is unknown, or all peers once every `PROBE_EVERY` seconds."""
        if now < self._probe_all_at:
            return [peer for peer in self._peers if peer not in self._ranges]
        self._probe_all_at = now + PROBE_EVERY
        self.believed_offsets_ms()  # a jump must be noticed on time even if no group asks
        return list(self._peers)

    def record_reply(self, peer: int, wall_ms: int, sent_at: float) -> None:
        """Records the wall clock in a reply to the heartbeat sent at the monotonic time `sent_at`."""
        elapsed, now = self._clock.elapsed(), self._clock.monotonic()
        if elapsed - now > self._suspended + SUSPENSION_MIN:
            self._suspended, self._awake_since = elapsed - now, now
        if not self._awake_since <= sent_at <= now:
            return  # the machine was suspended meanwhile, or another process asked: the delay is not known
        low_ms = wall_ms - 1000 * elapsed
        new = _Range(low_ms, low_ms + 1000 * (now - sent_at) + TICK_MS, elapsed)
        known = self._ranges.get(peer)
        if known is None or _replaces(new, known):
            self._ranges[peer] = new

    def own_offset_ms(self) -> float:
        """Returns this node's wall clock minus `Clock.elapsed`. The result is never too high."""
        clock = self._clock
        # It is measured twice, because the process may be interrupted between reading the two clocks.
        return max(clock.wall_ms() - 1000 * clock.elapsed(), clock.wall_ms() - 1000 * clock.elapsed())

    def peer_offsets_ms(self, own_ms: float) -> dict[int, float]:
        """Returns the likely offset of each peer that has replied, given this node's own offset."""
        return {peer: _likely_ms(known, own_ms) for peer, known in self._ranges.items()}

    def believed_offsets_ms(self) -> dict[int, float]:
        """Returns the clock offsets of the peers and this node (OWN), ignoring recent suspicious jumps.

        See clock_jumps.py.
        """
        own_ms = self.own_offset_ms()
        return self._jumps.believed({OWN: own_ms, **self.peer_offsets_ms(own_ms)}, self._clock.elapsed())


def _likely_ms(known: _Range, own_ms: float) -> float:
    return min(own_ms, known.high_ms) if known.low_ms <= own_ms <= known.high_ms + CLOSE_MS else known.low_ms


def _replaces(new: _Range, known: _Range) -> bool:
    """Returns whether new bounds on a peer's clock offset should replace the known bounds.

    They do if they are narrower, or disjoint because the peer's clock has jumped.
    """
    if new.low_ms > known.high_ms or new.high_ms < known.low_ms:
        return True
    age_ms = 1000 * (new.heard_at - known.heard_at)
    return new.high_ms - new.low_ms <= known.high_ms - known.low_ms + AGING * age_ms
