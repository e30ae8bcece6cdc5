"""Which peers answer this node, and what they say about their own fitness to lead.

A connection proves little: it stays open for seconds after a link has broken, and a link may work in one
direction only. So a peer counts as reached while heartbeats make the round trip.

Invariant: time is counted in ticks, so a pause of this process makes no peer silent.
"""

from __future__ import annotations

from holdfast_raft.consensus.election import Timing
from holdfast_raft.transport.messages import HeartbeatReplies


class Peers:
    """What one node knows about its peers from their heartbeats.

    Attributes:
        reached: The peers whose replies are not overdue by an election timeout.
        is_unfit: Whether this node tells its peers that it should not lead. handover.py sets it.
    """

    def __init__(self, timing: Timing) -> None:
        self.reached: set[int] = set()
        self.is_unfit = False
        self.timing = timing
        self._ticks = 0
        self._silent_since: dict[int, int | None] = {}  # None if the peer owes no reply
        self._replies: dict[int, HeartbeatReplies] = {}  # the latest of each connected peer
        self._echoes: dict[int, int] = {}
        self._round_trips: dict[int, tuple[float, int]] = {}  # seconds, and the tick of the reply

    @property
    def reached_nodes(self) -> int:
        """The number of nodes that this node reaches, including itself."""
        return 1 + len(self.reached)

    def silent_s(self, peer: int) -> float:
        """Returns how long the peer has owed a reply or has been disconnected."""
        since = self._silent_since.get(peer, 0)
        return 0.0 if since is None else (self._ticks - since) * self.timing.heartbeat

    def round_trip_s(self, peer: int) -> float:
        """Returns roughly the shortest recent heartbeat round trip, or 0 if it is unknown."""
        return self._round_trips[peer][0] if peer in self._round_trips else 0.0

    def reached_by(self, peer: int) -> int:
        """Returns how many nodes the peer says that it reaches, or 0 if that is unknown."""
        return self._replies[peer].reached_nodes if peer in self._replies else 0

    def may_lead(self, peer: int) -> bool:
        """Returns whether the peer is reachable and has not declared itself unfit."""
        return peer in self.reached and not (peer in self._replies and self._replies[peer].is_unfit)

    def tick(self) -> None:
        self._ticks += 1
        self.reached -= {peer for peer in self.reached if self.silent_s(peer) > self.timing.timeout_max}

    def heartbeat_sent(self, peer: int) -> None:
        """Records that the peer owes a reply to a heartbeat."""
        if self._silent_since.get(peer, 0) is None:
            self._silent_since[peer] = self._ticks

    def answered(self, peer: int) -> None:
        """Records that the peer has completed a round trip, such as a handshake."""
        self._silent_since[peer] = None
        self.reached.add(peer)

    def record_reply(self, peer: int, reply: HeartbeatReplies, took_s: float) -> None:
        # The estimate rises with time and not with each reply, because a peer that was paused sends many late
        # replies at once.
        before, at = self._round_trips.get(peer, (0.0, self._ticks))
        at_most = before + self.timing.heartbeat if self._ticks > at else before
        self._round_trips[peer] = min(took_s, at_most), self._ticks
        self._replies[peer] = reply
        self.answered(peer)

    def record_echo(self, peer: int, echo_ns: int) -> None:
        """Counts a heartbeat that echoes a new reply of this node as a completed round trip.

        Unlike the peer's own replies, its heartbeats do not wait for its disk.
        """
        if echo_ns != self._echoes.get(peer, 0):
            self._echoes[peer] = echo_ns
            self.answered(peer)

    def disconnected(self, peer: int) -> None:
        self.heartbeat_sent(peer)
        self.reached.discard(peer)
        self._replies.pop(peer, None)
        self._round_trips.pop(peer, None)
