"""Chooses the node for an operation, from the shard map, the known leaders and the health of nodes.

Invariants:

- A node that failed is not chosen while another replica may answer, but it is never excluded for good. A
  replica that refused a read gets no more reads until its next turn.
- A leader without a stream stays the leader while a node forwards. One that has just gone silent does not:
  a node that forwarded to it would wait for it once more, while the others elect a new one.
- The latest known group serves a key: group ids only grow over the life of a key. So groups learned from a
  WRONG_SHARD answer replace those of any map that does not know them yet, even if only some are known.

All this is only a hint: a wrong choice costs a redirect, never a wrong answer.

Sends nothing and reads no clock: `now` is the caller's monotonic time in seconds.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from typing import Any, Final

from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Shard, ShardMap

# About how long one replica of a shard serves all reads of a client that any replica may serve. Reads at the
# same time then share frames, and find a replica that is awake.
READER_TURN_S: Final = 0.05
# How long a node counts as suspect after a failure: doubles with each failure in a row. A node that stopped
# answering gets the maximum immediately: the others name it as leader until they have elected a new one.
SUSPECT_S_MIN: Final = 0.1
SUSPECT_S_MAX: Final = 2.0
# A node that has missed a ping may only be busy. It has this long to accept a new stream.
SILENT_S: Final = 0.5
# While no node answers, one that has failed this often in a row is dialled only after this pause.
RECONNECT_FAILURES: Final = 3
RECONNECT_PAUSE_S: Final = 0.15
# How long a discovered group counts as new: it may still elect its first leader, which takes tens of ms.
NEW_GROUP_S: Final = 0.5

# A node that gives one of these reasons may no longer lead the group: another replica may lead by now.
_CANNOT_LEAD: Final = frozenset(
    {Reason.NO_QUORUM, Reason.LEADERSHIP_LOST, Reason.STOPPED, Reason.DISK_FULL, Reason.WRONG_SHARD}
)


class Router:
    """The shard map, the leaders and the health of nodes, as one session knows them."""

    def __init__(self, turn: int = 0) -> None:
        """turn: the replica to start with. It differs between clients, or all would start with the same
        one.
        """
        self.map = ShardMap(0, ())
        self.is_restricted = False  # the map has only the namespaces that the user has permissions on
        self.ready: set[int] = set()  # nodes with an open stream that have sent their welcome
        self.forwarders: set[int] = set()  # those of them that take operations to any shard
        self.reached: set[int] = set()  # nodes that have ever been ready
        self._leaders: dict[int, int] = {}  # group -> node
        self._suspect: dict[int, tuple[float, int]] = {}  # node -> until when, failures in a row
        self._lost_at: dict[int, float] = {}  # node -> when its latest stream ended
        self._failed_from: dict[int, float] = {}  # node -> from when that counts as a failure
        self._unresponsive: set[int] = set()  # ready nodes that owe answers and send none
        self._readers: dict[int, tuple[int, ...]] = {}  # group -> ready replicas, cached
        self._new_until: dict[int, float] = {}  # group -> until when it counts as new
        self._spread = turn  # so that clients choose different nodes among equal ones
        self._turn = turn  # advances with every call of next_replica
        self._reader_turn = turn  # advances with time, not with next_replica
        self._reader_turn_ends = float("-inf")  # monotonic seconds
        self._random = random.Random(turn)

    # ---- the map ----

    def learn_map(self, newer: ShardMap, now: float) -> tuple[Shard, ...]:
        """Takes over a map unless the known one is newer. Returns the shards of newly discovered groups."""
        if newer.epoch < self.map.epoch or not newer.shards:
            return ()
        ahead = [shard for shard in self.map.shards if newer.group(shard.group) is None]
        return self._adopt(newer.overlaid(ahead) if ahead else newer, now)

    def missing(self, namespace: str) -> HoldfastError:
        """The error for a namespace that is not in the map."""
        if self.is_restricted:
            message = (
                f"this user has no permission on namespace {namespace!r}, or it does not exist: ask an"
                " administrator"
            )
            return error(Reason.PERMISSION_DENIED, message, field="namespace")
        return error(
            Reason.UNKNOWN_NAMESPACE, f"the cluster has no namespace {namespace!r}", field="namespace"
        )

    def forget_map(self) -> None:
        """Forgets all shards and leaders: in a new incarnation, epochs and group ids mean something else."""
        self._adopt(ShardMap(0, ()), 0.0)

    def learn_shards(self, shards: Iterable[Shard], now: float) -> tuple[Shard, ...]:
        """Adds the map entries of an answer. Returns the shards of newly discovered groups."""
        fresh = [shard for shard in shards if self.map.group(shard.group) is None]
        return self._adopt(self.map.overlaid(fresh), now) if fresh else ()

    def _adopt(self, changed: ShardMap, now: float) -> tuple[Shard, ...]:
        addresses = self.nodes() if self._suspect else {}
        known, self.map = self.map, changed
        for node, address in self.nodes().items() if addresses else ():
            if addresses.get(node, address) != address:
                self._suspect.pop(node, None)  # it failed at an address that it has left
        self._readers.clear()
        fresh = tuple(s for s in changed.shards if known.shards and known.group(s.group) is None)
        for shard in changed.shards:
            if shard.leader:
                self._leaders.setdefault(shard.group, shard.leader)
        for shard in fresh:
            self._leaders.setdefault(shard.group, shard.replicas[0].node)  # the first replica should lead
            self._new_until[shard.group] = now + NEW_GROUP_S
        by_group: tuple[dict[int, Any], ...] = (self._leaders, self._new_until)
        for facts in by_group:
            for group in [g for g in facts if changed.group(g) is None]:
                del facts[group]
        return fresh

    def is_new_group(self, shard: Shard, now: float) -> bool:
        """Whether the shard's group was discovered a moment ago: it may have no leader yet."""
        return now < self._new_until.get(shard.group, 0.0)

    def nodes(self) -> dict[int, str]:
        """All nodes of the map with their addresses."""
        return {replica.node: replica.address for shard in self.map.shards for replica in shard.replicas}

    # ---- leaders ----

    def learn_leader(self, group: int, node: int, reported_by: int) -> None:
        """Records a group's leader. Only the leader itself can correct a known one that can be asked."""
        known = self._leaders.get(group)
        if node == reported_by or known is None or (self.forwarders and known not in self.ready):
            self._leaders[group] = node

    def learn_from_failure(self, failure: HoldfastError, shard: Shard, node: int, now: float) -> bool:
        """Updates the shard's leader after a failed call. True: `node` named another node that can be
        asked.
        """
        if failure.reason is Reason.NOT_LEADER:
            return self.not_leader(shard, node, failure.leader, now)
        if failure.reason in _CANNOT_LEAD:
            self.forget_leader(shard.group, node)
        return False

    def may_have_moved(self, failure: HoldfastError, shard: Shard) -> bool:
        """Whether the failure names a leader at an unknown address, or at one that has stopped answering."""
        hint = next((r.node for r in shard.replicas if r.address == failure.leader), None)
        return bool(failure.leader) and (hint is None or (hint in self._suspect and hint not in self.ready))

    def not_leader(self, shard: Shard, node: int, leader_address: str, now: float) -> bool:
        """`node` reported that it does not lead. True: it named another node that can be asked."""
        self.forget_leader(shard.group, node)
        hint = next((r.node for r in shard.replicas if r.address == leader_address), None)
        if hint is None or hint == node or not self._may_lead(hint, now):
            return False
        self._leaders[shard.group] = hint
        return True

    def forget_leader(self, group: int, node: int) -> None:
        """`node` cannot act as the group's leader. The next call asks other replicas."""
        if self._leaders.get(group) == node:
            del self._leaders[group]

    def forwarding_failed(self, failure: HoldfastError, shard: Shard) -> None:
        """A node has not found a leader for the shard either."""
        if failure.reason in _CANNOT_LEAD or failure.reason is Reason.NOT_LEADER:
            self._leaders.pop(shard.group, None)

    def _may_lead(self, node: int, now: float) -> bool:
        """Whether to choose the node if it is said to lead."""
        return not self._is_down(node, now) or self.may_bypass(node, now)

    def leader_of(self, shard: Shard, now: float, tried: int = 0) -> int:
        """The node for writes and linearizable reads: the leader, or a replica that may know it.

        Args:
            shard: the shard.
            now: monotonic seconds.
            tried: bit set of nodes that failed the call. If no leader is known, others are preferred.
        """
        node = self._leaders.get(shard.group)
        if node is not None and (node in self.ready or self._may_lead(node, now)):
            return node
        return self.next_replica(shard, now, tried)

    # ---- nodes without a stream ----

    def may_bypass(self, node: int, now: float) -> bool:
        """Whether the node has no stream, and another one can take its calls."""
        has_just_gone_silent = now < self._failed_from.get(node, now)
        return bool(self.forwarders) and node not in self.ready and not has_just_gone_silent

    def distant_leader(self, shard: Shard, now: float) -> int:
        """The shard's leader, if it is reached by forwarding. Otherwise 0."""
        node = self._leaders.get(shard.group, 0)
        return node if node and self.may_bypass(node, now) else 0

    def has_ready_replica(self, shard: Shard) -> bool:
        """Whether any replica of the shard has a stream."""
        return bool(self._readers_of(shard))

    def stand_in(self, shard: Shard, now: float, tried: int = 0) -> int:
        """The node that takes the place of one that is bypassed. A replica is preferred: it knows the leader.

        The choice is stable, so that calls share frames.
        """

        def rank(node: int) -> tuple[bool | int, ...]:
            is_doubtful = node in self._unresponsive or self.is_suspect(node, now)
            return shard.address_of(node) is None, bool(tried >> node & 1), is_doubtful, node ^ self._spread

        return min(self.forwarders, key=rank)

    # ---- replicas ----

    def reader_of(self, shard: Shard, now: float, tried: int = 0) -> int:
        """The replica for reads that any replica may serve: the same one for a while, then the next.

        Args:
            shard: the shard.
            now: monotonic seconds.
            tried: bit set of nodes that failed the call.
        """
        readers = self._readers_of(shard)
        if not readers or tried:
            return self.next_replica(shard, now, tried)
        if now >= self._reader_turn_ends:
            self._end_reader_turn(now)
        return readers[self._reader_turn % len(readers)]

    def refused_read(self, shard: Shard, node: int, now: float) -> None:
        """`node` refused such a read. If it is its turn, the turn ends."""
        readers = self._readers_of(shard)
        if readers and readers[self._reader_turn % len(readers)] == node:
            self._end_reader_turn(now)

    def _readers_of(self, shard: Shard) -> tuple[int, ...]:
        readers = self._readers.get(shard.group)
        if readers is None:
            ready = [r.node for r in shard.replicas if r.node in self.ready]
            readers = tuple([node for node in ready if node not in self._unresponsive] or ready)
            self._readers[shard.group] = readers
        return readers

    def _end_reader_turn(self, now: float) -> None:
        self._reader_turn += 1
        # The length varies, so that clients that use the same replica now do not stay together.
        self._reader_turn_ends = now + READER_TURN_S * self._random.uniform(0.5, 1.5)

    def has_other_reader(self, shard: Shard, node: int, tried: int) -> bool:
        """Whether another replica than `node` is ready, answers, and has not failed the call."""
        return any(
            r.node != node
            and r.node in self.ready
            and r.node not in self._unresponsive
            and not tried >> r.node & 1
            for r in shard.replicas
        )

    def has_untried(self, shard: Shard, now: float, tried: int) -> bool:
        """Whether a replica that may answer has not been asked yet."""
        return any(not (tried >> r.node & 1 or self._is_down(r.node, now)) for r in shard.replicas)

    def _is_down(self, node: int, now: float) -> bool:
        """Whether the node failed and has no stream since. A call to it would wait for a connection."""
        return node not in self.ready and self.is_suspect(node, now)

    def next_replica(self, shard: Shard, now: float, tried: int = 0) -> int:
        """Another replica at each call, among the best ones. For watches, and when no leader is known.

        Preferred are, in this order, replicas that are not down, have not failed the call, are not suspect,
        and are ready. A node that is down ranks behind one that failed the call: a leader whose process is
        suspended still accepts the connection and then answers nothing for a second, in which the others
        elect a new one.
        """
        self._turn += 1

        def rank(node: int) -> tuple[bool, bool, bool, bool]:
            doubtful = self.is_suspect(node, now) or node in self._unresponsive
            return self._is_down(node, now), bool(tried >> node & 1), doubtful, node not in self.ready

        ranks = {replica.node: rank(replica.node) for replica in shard.replicas}
        best = min(ranks.values())
        nodes = [node for node, found in ranks.items() if found == best]
        return nodes[self._turn % len(nodes)]

    # ---- health ----

    def mark_ready(self, node: int, *, forwards: bool = False) -> None:
        """The node has accepted a new stream."""
        self.ready.add(node)
        self.reached.add(node)
        if forwards:
            self.forwarders.add(node)
        self._readers.clear()

    def mark_healthy(self, node: int) -> None:
        """The node has answered an operation. Its past failures no longer count."""
        if self._suspect:
            self._suspect.pop(node, None)

    def mark_unresponsive(self, node: int) -> None:
        """The node owes answers and sends none. Until it does, other replicas serve reads."""
        if node not in self._unresponsive:
            self._unresponsive.add(node)
            self._readers.clear()

    def mark_responsive(self, node: int) -> None:
        """The node sends answers again."""
        self._unresponsive.discard(node)
        self._readers.clear()

    def mark_lost(self, node: int, now: float, *, was_unresponsive: bool = False) -> None:
        """The node's stream has ended. Other replicas are preferred until it accepts a new one."""
        silent_until = now + SILENT_S if node in self.ready else self._failed_from.get(node, now)
        self._failed_from[node] = max(now, silent_until) if was_unresponsive else now
        was_ready = node in self.ready
        self.ready.discard(node)
        self.forwarders.discard(node)
        self._unresponsive.discard(node)
        self._readers.clear()
        self._lost_at[node] = now
        failures = self.failures_in_a_row(node) + 1
        pause = SUSPECT_S_MAX if was_unresponsive else SUSPECT_S_MIN * 2.0 ** min(failures - 1, 10)
        self._suspect[node] = (now + min(SUSPECT_S_MAX, pause), failures)
        if was_ready or not self.forwarders:
            for group in [g for g, leader in self._leaders.items() if leader == node]:
                del self._leaders[group]

    def is_suspect(self, node: int, now: float) -> bool:
        """Whether the node failed a moment ago."""
        found = self._suspect.get(node)
        return found is not None and now < found[0]

    def has_failed(self, node: int, since: float, now: float) -> bool:
        """Whether the node has lost its stream since then, and has no new one.

        A node that failed earlier may be back: nothing connects to it until a call needs it. One that answers
        only pings has not failed: during an election, all followers hold their calls.
        """
        is_lost = node in self._suspect and node not in self.ready
        return is_lost and since <= self._failed_from[node] <= now

    def reconnect_pause_s(self, node: int, now: float) -> float:
        """How long to wait before connecting. The retries of all calls then share one attempt."""
        if self.ready or self.failures_in_a_row(node) < RECONNECT_FAILURES:
            return 0.0
        return max(0.0, self._lost_at[node] + RECONNECT_PAUSE_S - now)

    def failures_in_a_row(self, node: int) -> int:
        """How often the node's stream ended since it last answered an operation."""
        return self._suspect.get(node, (0.0, 0))[1]

    def unconnected(self, shards: Iterable[Shard], now: float) -> dict[int, str]:
        """Nodes of these shards (id and address) that have no stream and are not suspect."""
        return {
            replica.node: replica.address
            for shard in shards
            for replica in shard.replicas
            if replica.node not in self.ready and not self.is_suspect(replica.node, now)
        }

    def __repr__(self) -> str:
        return f"<Router {self.map!r}, ready {sorted(self.ready)}, leaders {self._leaders}>"
