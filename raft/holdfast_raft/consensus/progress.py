"""What a leader knows of one follower, and what it may send it next.

    PROBE      one append at a time until one matches: `next` may be wrong
    REPLICATE  several appends in flight, up to a window; `next` runs ahead of `match`
    SNAPSHOT   the follower needs entries that are no longer in the log; it receives a snapshot

Invariant: match < next. The module does no I/O, and is modelled on etcd-io/raft tracker/progress.go.
"""

from __future__ import annotations

from collections import deque
from enum import Enum

from holdfast_raft.consensus.guard import next_after_reply
from holdfast_raft.transport.messages import AppendReply

MESSAGES_IN_FLIGHT_MAX = 64
BYTES_IN_FLIGHT_MAX = 16 * 1024 * 1024

PROBE_TICKS_MAX = 10
HURRY_S = 1.0


class Phase(Enum):
    """How a follower receives the log."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


_PROBE, _REPLICATE = Phase.PROBE, Phase.REPLICATE  # enum member lookups are slow

# A follower's disk may be slow, and its replies to snapshot chunks wait for the disk.
_QUIET_TICKS_MAX = {
    Phase.PROBE: PROBE_TICKS_MAX,
    Phase.REPLICATE: 4 * PROBE_TICKS_MAX,
    Phase.SNAPSHOT: 20 * PROBE_TICKS_MAX,
}


class Progress:
    """A leader's record of how much of the log one follower has, and what to send it next."""

    __slots__ = (
        "_in_flight",
        "_in_flight_bytes",
        "_quiet_ticks",
        "bulk_until",
        "commit_sent",
        "confirmed_at",
        "heard_at",
        "hurried_until",
        "is_patient",
        "is_spare",
        "match",
        "next",
        "phase",
        "probe_pending",
    )

    def __init__(self, next_index: int, now: float) -> None:
        self.match = 0
        self.next = next_index
        self.phase = Phase.PROBE
        self.probe_pending = False  # a probe has no reply yet
        self.heard_at = now  # last reply in this term: check-quorum
        self.confirmed_at = float("-inf")  # when the leader sent the last message that it confirmed
        self.bulk_until = 0  # appends up to here took the bulk lane; until they match, later ones must too
        self.is_spare = False  # the majority is complete without it
        self.is_patient = False  # nobody waits for its state
        self.hurried_until = float("-inf")  # until then, replies that claim to be patient are not believed
        self.commit_sent = 0  # the last commit index sent to it
        self._in_flight: deque[tuple[int, int]] = deque()  # (last index, bytes)
        self._in_flight_bytes = 0
        self._quiet_ticks = 0

    def may_send(self) -> bool:
        """Returns whether another append may be sent now."""
        if self.phase is _PROBE:
            return not self.probe_pending
        return (
            self.phase is _REPLICATE
            and len(self._in_flight) < MESSAGES_IN_FLIGHT_MAX
            and self._in_flight_bytes < BYTES_IN_FLIGHT_MAX
        )

    def sent(self, last_index: int, size_bytes: int) -> None:
        """Records that an append ending with `last_index` was sent."""
        if self.phase is _PROBE:
            self.probe_pending = True
            self._quiet_ticks = 0
            return
        self.next = last_index + 1
        self._in_flight.append((last_index, size_bytes))
        self._in_flight_bytes += size_bytes

    def has_lost(self, reply: AppendReply) -> bool:
        """Returns whether the follower's log may end before an entry that it has confirmed.

        Only the follower can be certain: this reply may be older than a later success.
        """
        return not reply.matched and self.phase is _PROBE and reply.index < self.match

    def replied(self, reply: AppendReply) -> bool:
        """Updates a follower's progress from an append reply of this term. Returns whether `match` rose."""
        if not reply.matched and self.phase is _REPLICATE and reply.index < self.match:
            return False  # older than a success that has arrived
        self._quiet_ticks = 0
        before = self.match
        self.match, self.next = next_after_reply(self.match, self.next, reply)
        self.probe_pending = False
        if reply.matched:
            while self._in_flight and self._in_flight[0][0] <= self.match:
                self._in_flight_bytes -= self._in_flight.popleft()[1]
            if self.phase is _PROBE:
                self._become(Phase.REPLICATE)
                self.next = self.match + 1
        elif self.phase is _REPLICATE:
            self._become(Phase.PROBE)
        return self.match > before

    def confirmed(self, index: int) -> None:
        """Handles a successful reply in the REPLICATE phase. This is a fast path for `replied`."""
        self._quiet_ticks, in_flight = 0, self._in_flight
        if index > self.match:
            self.match = index
            if index >= self.next:
                self.next = index + 1
            while in_flight and in_flight[0][0] <= index:
                self._in_flight_bytes -= in_flight.popleft()[1]

    def hurry(self, now: float) -> None:
        """Stops delaying messages to this follower.

        For HURRY_S, replies that mark it as patient are ignored, because they may have been sent earlier.
        """
        self.is_patient, self.hurried_until = False, now + HURRY_S

    def heard_snapshot(self) -> None:
        self._quiet_ticks = 0

    def stalled(self) -> bool:
        """Counts a tick. Returns whether the follower has not replied for too long."""
        if not (self.probe_pending or self._in_flight or self.phase is Phase.SNAPSHOT):
            self._quiet_ticks = 0
            return False
        self._quiet_ticks += 1
        return self._quiet_ticks >= _QUIET_TICKS_MAX[self.phase]

    def reconnected(self) -> None:
        """Probes the follower from its last matching index after a reconnect, which may lose messages."""
        self.next = self.match + 1 if self.match else self.next
        self.bulk_until = 0
        self._become(Phase.PROBE)

    def restart(self) -> None:
        """Goes back to probing from the last matching index, after a connected follower's long silence."""
        self.next = self.match + 1 if self.match else self.next
        self._become(Phase.PROBE)

    def back_off(self) -> None:
        """Delays the next probe by some ticks, because the follower cannot receive the snapshot now."""
        self.restart()
        self.probe_pending = True

    def needs_snapshot(self) -> None:
        """Enters the SNAPSHOT phase, because the follower's next entry is no longer in the log."""
        self._become(Phase.SNAPSHOT)

    def snapshot_installed(self, index: int) -> None:
        """Resumes probing after the follower has durably installed a snapshot at `index`."""
        self.match = max(self.match, index)
        self.next = self.match + 1
        self._become(Phase.PROBE)

    def _become(self, phase: Phase) -> None:
        self.phase = phase
        self._quiet_ticks = 0
        self.probe_pending = self.is_patient = False
        self._in_flight.clear()
        self._in_flight_bytes = 0

    def __repr__(self) -> str:
        return (
            f"<Progress {self.phase.value} match {self.match} next {self.next} flight {len(self._in_flight)}>"
        )
