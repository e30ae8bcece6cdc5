"""Leases: a leader that a majority has promised not to replace serves linearizable reads without a round.

A heartbeat names the groups that want a promise. A follower that accepts it for such a group neither votes
nor campaigns there for PROMISE_S, whatever happens to the connection. Only a transfer overrides that.
docs/internals/replication.md has the argument.

Invariants:
- A lease counts from the sending of the heartbeat, and ends earlier than its promises by DRIFT.
- Only the reply to a heartbeat renews it. No other message makes a promise.
- The leader's clocks must all agree that it runs. `elapsed` continues while the machine is suspended.
- The follower counts by `monotonic`, which may only be late.
- A process does not know what the one before has promised, so it starts with a promise for every group.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from holdfast_raft.platform.clock import Clock

PROMISE_S: Final = 0.3
"""How long a follower's promise lasts.

It is independent of a node's timeouts, because the next process must know it. No release may shorten it.
"""
DRIFT: Final = 0.1
"""The fraction by which a follower's clock may run faster than its leader's."""
HEARTBEATS_KEPT: Final = 16
_NEVER: Final = float("-inf")


class _PromiseRequest(NamedTuple):
    """The groups that asked for lease promises in one heartbeat, and its send time by each clock."""

    groups: frozenset[int]
    monotonic: float
    elapsed: float
    wall_ms: int


class _Granted(NamedTuple):
    """A peer's promise not to elect another leader, and how long a read lease may rely on it."""

    groups: frozenset[int]
    sent_at: float
    until_elapsed: float
    from_wall_ms: int
    until_wall_ms: float


class Leases:
    """Tracks the promises not to elect another leader, given and received, on which read leases rely.

    Attributes:
        wanted: The groups that may use a lease when they are led here. The owner changes this set.
    """

    def __init__(self, clock: Clock) -> None:
        self.wanted: set[int] = set()
        self._clock = clock
        self._promised_until: dict[int, float] = {}  # by group
        self._requests: dict[int, _PromiseRequest] = {}  # by `sent_at_ns`, the oldest first
        self._granted: dict[int, _Granted] = {}  # by peer

    # ---- as a follower ----

    def promise(self, groups: Iterable[int]) -> None:
        self._promised_until.update(dict.fromkeys(groups, self._clock.monotonic() + PROMISE_S))

    def promised_until(self, group: int) -> float:
        """Returns the time before which the replica must not help to elect another leader."""
        return self._promised_until.get(group, _NEVER)

    def forget(self, group: int) -> None:
        """Drops the lease state of a group whose replica has ended."""
        self.wanted.discard(group)
        self._promised_until.pop(group, None)

    # ---- as a leader ----

    def request_promises(self, sent_at_ns: int, now: float) -> frozenset[int]:
        """Records that heartbeats are about to be sent, and returns the groups that request a promise."""
        groups, clock = frozenset(self.wanted), self._clock
        self._requests.setdefault(sent_at_ns, _PromiseRequest(groups, now, clock.elapsed(), clock.wall_ms()))
        if len(self._requests) > HEARTBEATS_KEPT:
            del self._requests[next(iter(self._requests))]
        return groups

    def handle_reply(self, peer: int, sent_at_ns: int, accepted: Iterable[int], promise_ms: int) -> None:
        """Records the promises in a peer's reply to the heartbeat sent at `sent_at_ns`."""
        request, known = self._requests.get(sent_at_ns), self._granted.get(peer)
        if request is not None and (known is None or request.monotonic > known.sent_at):
            lease_ms = promise_ms / (1 + DRIFT)
            self._granted[peer] = _Granted(
                request.groups.intersection(accepted),
                request.monotonic,
                request.elapsed + lease_ms / 1000,
                request.wall_ms,
                request.wall_ms + lease_ms,
            )

    def holds(self, group: int, others: tuple[int, ...], led_since: float) -> bool:
        """Returns whether this leader and the followers with unexpired lease promises form a majority."""
        missing, elapsed, wall_ms = (len(others) + 1) // 2, self._clock.elapsed(), self._clock.wall_ms()
        for peer in others:
            if (granted := self._granted.get(peer)) is not None:
                groups, sent_at, until_elapsed, from_wall_ms, until_wall_ms = granted
                is_running = elapsed < until_elapsed and from_wall_ms <= wall_ms < until_wall_ms
                missing -= is_running and group in groups and sent_at >= led_since
        return missing <= 0
