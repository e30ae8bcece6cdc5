"""Decides when a node that owes answers counts as unresponsive, and what to do about it.

    no answer for HEDGE_AFTER_S     reads that another replica can serve are sent there too (hedged reads)
    no message for PING_AFTER_S     the node is pinged
    no pong within PONG_S           the connection is given up

A node that answers pings is kept, however long its answers take: a shard without a leader answers nothing
until the election ends. A distant or overloaded node gets more time: twice the longest gap between its
recent messages, and at least two round trips.

A large message on a slow link looks like silence too, at whichever node. So a call that has lost several
connections to silence gets more time with each loss, up to TRANSFER_S_MAX.

A watch depends on a node that may have nothing to send for seconds. Such a node is probed: it is pinged
although it owes no answer, and given up after IDLE_PONG_S. That is longer than PONG_S, because every watch on
the node then has to move.

Invariant: a late check blames no node. If this process was suspended or busy, the messages that arrived
meanwhile are read first.

Reads no clock: `now` is the caller's monotonic time in seconds.
"""

from __future__ import annotations

from typing import Final, NamedTuple

CHECK_INTERVAL_S: Final = 0.04
LATE_CHECK_S: Final = 0.18  # a longer gap between two checks means that this process did not run
HEDGE_AFTER_S: Final = 0.2
PING_AFTER_S: Final = 0.12
PONG_S: Final = 0.16
TIMEOUT_S_MAX: Final = 1.0  # upper bound of the two above, however slow the node was
IDLE_PONG_S: Final = 0.6
SLACK_MAX: Final = 4.0
TRANSFER_S_MAX: Final = 16.0  # enough for the largest value at 100 kB/s


class LivenessAction(NamedTuple):
    """The actions that a liveness check of a node calls for.

    Attributes:
        hedge: Whether to also send reads to other replicas that can serve them.
        ping: Whether to send a ping.
        failure: Why the connection must be abandoned, or "" to keep it.
    """

    hedge: bool = False
    ping: bool = False
    failure: str = ""


class PeerLiveness:
    """Tracks whether the node on one connection still responds, and decides when to ping or abandon it."""

    def __init__(self) -> None:
        self.slack = 1.0
        """A multiplier for the node's timeouts. It is above 1 after a failure, as recovery may be slow."""
        self.heard_at = 0.0
        """When the last message arrived."""
        self.is_probed = False
        """Whether a pong is outstanding although no answer is."""
        self.round_trip_s = 0.0
        """The node's shortest response time, at most `TIMEOUT_S_MAX`, or 0 if it has never answered."""
        self._requested_at: float | None = None
        self._answered_at = 0.0
        self._pinged_at: float | None = None
        self._checked_at = 0.0
        self._awake_since = 0.0
        self._longest_gap = 0.0
        self._kept_until: dict[object, float] = {}  # by call

    def expect_answer(self, now: float) -> None:
        """Starts the timeouts for an answer from the node."""
        self._answered_at = self.heard_at = now
        self._pinged_at = None
        self.is_probed = False

    def start_round_trip(self, now: float) -> None:
        """Starts measuring a round trip, which ends with the next answer."""
        self._requested_at = now

    def start_probe(self, now: float) -> None:
        """Records a ping to a node that has no outstanding answers."""
        self.expect_answer(now)
        self._pinged_at = now
        self.is_probed = True

    def record_message(self, now: float, *, is_answer: bool) -> None:
        """Records that a message arrived. Only an answer, not a pong, restarts the delay before hedging."""
        self._longest_gap = max(now - self.heard_at, 0.9 * self._longest_gap)
        self.heard_at = now
        self._pinged_at = None
        self.is_probed = False
        self.slack = 1.0
        if is_answer:
            self._answered_at = now
            if self._requested_at is not None:
                self.round_trip_s = min(now - self._requested_at, self.round_trip_s or TIMEOUT_S_MAX)
                self._requested_at = None

    def continue_after(self, given_up: PeerLiveness) -> None:
        """Inherits an abandoned connection's longest gap between messages, including its last silence.

        Otherwise a node that is busy with a large answer would be given up at the same point of each retry.
        """
        self._longest_gap = given_up._longest_gap

    def allow_for(self, call: object, silences: int, now: float) -> None:
        """Lets the node stay silent for longer, for a call that has lost `silences` connections to silence.

        Call `end_allowance` when the call ends.
        """
        self._kept_until[call] = now + min(2**silences, TRANSFER_S_MAX)

    def end_allowance(self, call: object) -> None:
        """Removes the extra time that `allow_for` granted to a call."""
        self._kept_until.pop(call, None)

    def start_checks(self, now: float) -> None:
        """Records that the caller will call `check` every `CHECK_INTERVAL_S` from now on."""
        self._checked_at = now

    def awake_since(self, now: float) -> float:
        """Returns the time since which this process has run without a pause, as far as the checks show."""
        return now if now - self._checked_at > LATE_CHECK_S else self._awake_since

    def check(self, now: float) -> LivenessAction:
        """Decides what to do, given how long the node has sent nothing."""
        if now - self._checked_at > LATE_CHECK_S:
            self._awake_since = now
            is_probed = self.is_probed
            self.expect_answer(now)
            self.is_probed = is_probed
        self._checked_at = now
        unanswered = now - self._answered_at
        hedge = unanswered > max(HEDGE_AFTER_S, 2 * self.round_trip_s)
        if self._pinged_at is None:
            ping = now - self.heard_at > self._timeout_s(PING_AFTER_S)
            self._pinged_at = now if ping else None
            return LivenessAction(hedge, ping)
        limit = self._timeout_s(IDLE_PONG_S if self.is_probed else PONG_S) * self.slack
        is_lost = now - self._pinged_at > limit and now >= max(self._kept_until.values(), default=now)
        if not is_lost:
            return LivenessAction(hedge)
        self._longest_gap = max(self._longest_gap, now - self.heard_at)
        return LivenessAction(hedge, failure=f"no message and no pong for {now - self.heard_at:.1f} s")

    def _timeout_s(self, usual_s: float) -> float:
        return max(usual_s, min(2 * max(self._longest_gap, self.round_trip_s), TIMEOUT_S_MAX))
