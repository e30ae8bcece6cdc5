"""Chooses the node for an operation, from the shard map, the known leaders and the health of nodes.

Invariants:

- A node that failed is not chosen while another replica may answer, but it is never excluded permanently. A
  replica that refused a read gets no more reads until its next turn.
- A leader without a stream still counts as the leader as long as another node can forward to it. A leader
  that has just gone silent does not, because the forwarding node would wait for it all over again while the
  others elect a new one.
- The latest known group serves a key, because group ids only grow over the life of a key. Groups learned from
  a WRONG_SHARD error therefore override any map that lacks them, even if only some of the new groups are
  known.

All this is only a hint: a wrong choice costs a redirect, never a wrong answer.

The router sends nothing and reads no clock. `now` is the caller's monotonic time in seconds.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from typing import Any, Final

from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Shard, ShardMap

# Roughly how long a client uses one replica for all the reads that any replica of the shard may serve.
# Concurrent reads then share frames, and find a replica that is awake.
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
        """Creates a router whose rotation among replicas starts at `turn`.

        Each client passes a different value, so that they do not all start with the same replica.
        """
        self.map = ShardMap(0, ())
        self.is_restricted = False  # the map has only the namespaces that the user has permissions on
        self.ready: set[int] = set()  # nodes with an open stream that have sent their welcome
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
        """Adopts a shard map unless the known one is newer. Returns the newly discovered shards."""
        if newer.epoch < self.map.epoch or not newer.shards:
            return ()
        ahead = [shard for shard in self.map.shards if newer.group(shard.group) is None]
        return self._adopt(newer.overlaid(ahead) if ahead else newer, now)

    def missing(self, namespace: str) -> HoldfastError:
        """Returns the error for a namespace that is not in the map."""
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
        """Adds the shards named in a response to the shard map. Returns the newly discovered ones."""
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
        for table in by_group:
            for group in [g for g in table if changed.group(g) is None]:
                del table[group]
        return fresh

    def is_new_group(self, shard: Shard, now: float) -> bool:
        """Returns whether the shard's group was discovered so recently that it may have no leader yet."""
        return now < self._new_until.get(shard.group, 0.0)

    def nodes(self) -> dict[int, str]:
        """Returns the address of each node in the map, by node id."""
        return {replica.node: replica.address for shard in self.map.shards for replica in shard.replicas}

    # ---- leaders ----

    def learn_leader(self, group: int, node: int, reported_by: int) -> None:
        """Records a group's leader.

        While the known leader is reachable, only a node that reports itself as the leader replaces it.
        """
        known = self._leaders.get(group)
        if node == reported_by or known is None or (self.ready and known not in self.ready):
            self._leaders[group] = node

    def learn_from_failure(self, failure: HoldfastError, shard: Shard, node: int, now: float) -> bool:
        """Updates the shard's leader after a failed call.

        Returns True if `node` named another node that is worth trying.
        """
        if failure.reason is Reason.NOT_LEADER:
            return self.not_leader(shard, node, failure.leader, now)
        if failure.reason in _CANNOT_LEAD:
            self.forget_leader(shard.group, node)
        return False

    def may_have_moved(self, failure: HoldfastError, shard: Shard) -> bool:
        """Returns whether the error names a leader whose address is unknown or has stopped answering."""
        hint = next((r.node for r in shard.replicas if r.address == failure.leader), None)
        return bool(failure.leader) and (hint is None or (hint in self._suspect and hint not in self.ready))

    def not_leader(self, shard: Shard, node: int, leader_address: str, now: float) -> bool:
        """Records that `node` is not the leader.

        Returns True if it named another node that is worth trying.
        """
        self.forget_leader(shard.group, node)
        hint = next((r.node for r in shard.replicas if r.address == leader_address), None)
        if hint is None or hint == node or not self._may_lead(hint, now):
            return False
        self._leaders[shard.group] = hint
        return True

    def forget_leader(self, group: int, node: int) -> None:
        """Stops treating `node` as the group's leader, so that the next call tries other replicas."""
        if self._leaders.get(group) == node:
            del self._leaders[group]

    def forwarding_failed(self, failure: HoldfastError, shard: Shard) -> None:
        """Forgets the shard's leader if the forwarding node could not find one either."""
        if failure.reason in _CANNOT_LEAD or failure.reason is Reason.NOT_LEADER:
            self._leaders.pop(shard.group, None)

    def _may_lead(self, node: int, now: float) -> bool:
        """Returns whether the node is worth trying when it is reported to be the leader."""
        return not self._is_down(node, now) or self.may_bypass(node, now)

    def leader_of(self, shard: Shard, now: float, tried: int = 0) -> int:
        """Returns the node for writes and linearizable reads: the leader, or a replica that may know it.

        `tried` is a bit set of the nodes where the call has failed. If no leader is known, other nodes are
        preferred.
        """
        node = self._leaders.get(shard.group)
        if node is not None and (node in self.ready or self._may_lead(node, now)):
            return node
        return self.next_replica(shard, now, tried)

    # ---- nodes without a stream ----

    def may_bypass(self, node: int, now: float) -> bool:
        """Returns whether the node has no stream, and another node can forward its calls."""
        has_just_gone_silent = now < self._failed_from.get(node, now)
        return bool(self.ready) and node not in self.ready and not has_just_gone_silent

    def distant_leader(self, shard: Shard, now: float) -> int:
        """Returns the shard's leader if it is reached through forwarding, or 0 otherwise."""
        node = self._leaders.get(shard.group, 0)
        return node if node and self.may_bypass(node, now) else 0

    def has_ready_replica(self, shard: Shard) -> bool:
        """Returns whether any replica of the shard has a ready stream."""
        return bool(self._readers_of(shard))

    def stand_in(self, shard: Shard, now: float, tried: int = 0) -> int:
        """Chooses a connected node to take the shard's calls in place of a node that has no stream.

        It prefers a replica, which knows the leader. The choice is stable, so that calls share frames.
        """

        def rank(node: int) -> tuple[bool | int, ...]:
            is_doubtful = node in self._unresponsive or self.is_suspect(node, now)
            return shard.address_of(node) is None, bool(tried >> node & 1), is_doubtful, node ^ self._spread

        return min(self.ready, key=rank)

    # ---- replicas ----

    def reader_of(self, shard: Shard, now: float, tried: int = 0) -> int:
        """Chooses the replica for a read that any replica may serve.

        The choice stays the same for a while, and then moves on to the next replica. `tried` is a bit set of
        the nodes where the call has failed.
        """
        readers = self._readers_of(shard)
        if not readers or tried:
            return self.next_replica(shard, now, tried)
        if now >= self._reader_turn_ends:
            self._end_reader_turn(now)
        return readers[self._reader_turn % len(readers)]

    def refused_read(self, shard: Shard, node: int, now: float) -> None:
        """Switches the shard's reads to the next replica if the current one, `node`, refused a read."""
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
        """Returns whether a replica other than `node` is ready, responsive, and not in `tried`."""
        return any(
            r.node != node
            and r.node in self.ready
            and r.node not in self._unresponsive
            and not tried >> r.node & 1
            for r in shard.replicas
        )

    def has_untried(self, shard: Shard, now: float, tried: int) -> bool:
        """Returns whether there is a replica that has not been tried and is not down."""
        return any(not (tried >> r.node & 1 or self._is_down(r.node, now)) for r in shard.replicas)

    def _is_down(self, node: int, now: float) -> bool:
        """Returns whether the node failed recently and has not reconnected, so a call would have to wait."""
        return node not in self.ready and self.is_suspect(node, now)

    def next_replica(self, shard: Shard, now: float, tried: int = 0) -> int:
        """Picks one of the shard's best replicas in rotation, for watches and calls without a known leader.

        In order of importance, it prefers replicas that are not down, have not failed the call, are not
        suspect, and are ready. A node that is down ranks below one that failed the call, because a suspended
        leader still accepts connections and then stays silent for a second, during which the others elect a
        new leader.
        """
        self._turn += 1

        def rank(node: int) -> tuple[bool, bool, bool, bool]:
            doubtful = self.is_suspect(node, now) or node in self._unresponsive
            return self._is_down(node, now), bool(tried >> node & 1), doubtful, node not in self.ready

        ranks = {replica.node: rank(replica.node) for replica in shard.replicas}
        best = min(ranks.values())
        nodes = [node for node, node_rank in ranks.items() if node_rank == best]
        return nodes[self._turn % len(nodes)]

    # ---- health ----

    def mark_ready(self, node: int) -> None:
        """Records that the node has accepted a new stream."""
        self.ready.add(node)
        self.reached.add(node)
        self._readers.clear()

    def mark_healthy(self, node: int) -> None:
        """Clears the node's past failures after it has answered an operation."""
        if self._suspect:
            self._suspect.pop(node, None)

    def mark_unresponsive(self, node: int) -> None:
        """Diverts reads to other replicas until the node answers again."""
        if node not in self._unresponsive:
            self._unresponsive.add(node)
            self._readers.clear()

    def mark_responsive(self, node: int) -> None:
        """Records that the node is answering again."""
        self._unresponsive.discard(node)
        self._readers.clear()

    def mark_lost(self, node: int, now: float, *, was_unresponsive: bool = False) -> None:
        """Records that the node's stream has ended. Other replicas are preferred until it reconnects."""
        silent_until = now + SILENT_S if node in self.ready else self._failed_from.get(node, now)
        self._failed_from[node] = max(now, silent_until) if was_unresponsive else now
        was_ready = node in self.ready
        self.ready.discard(node)
        self._unresponsive.discard(node)
        self._readers.clear()
        self._lost_at[node] = now
        failures = self.failures_in_a_row(node) + 1
        pause = SUSPECT_S_MAX if was_unresponsive else SUSPECT_S_MIN * 2.0 ** min(failures - 1, 10)
        self._suspect[node] = (now + min(SUSPECT_S_MAX, pause), failures)
        if was_ready or not self.ready:
            for group in [g for g, leader in self._leaders.items() if leader == node]:
                del self._leaders[group]

    def is_suspect(self, node: int, now: float) -> bool:
        """Returns whether the node has failed recently."""
        suspicion = self._suspect.get(node)
        return suspicion is not None and now < suspicion[0]

    def has_failed(self, node: int, since: float, now: float) -> bool:
        """Returns whether the node has lost its stream since the given time, and has no new one.

        A node that failed earlier may be back: nothing connects to it until a call needs it. One that answers
        only pings has not failed: during an election, all followers hold their calls.
        """
        is_lost = node in self._suspect and node not in self.ready
        return is_lost and since <= self._failed_from[node] <= now

    def reconnect_pause_s(self, node: int, now: float) -> float:
        """Returns how long to wait before reconnecting to a node, so that all retries share one attempt."""
        if self.ready or self.failures_in_a_row(node) < RECONNECT_FAILURES:
            return 0.0
        return max(0.0, self._lost_at[node] + RECONNECT_PAUSE_S - now)

    def failures_in_a_row(self, node: int) -> int:
        """Returns how often the node's stream has ended since the node last answered an operation."""
        return self._suspect.get(node, (0.0, 0))[1]

    def unconnected(self, shards: Iterable[Shard], now: float) -> dict[int, str]:
        """Returns the addresses, by id, of these shards' nodes that have no stream and are not suspect."""
        return {
            replica.node: replica.address
            for shard in shards
            for replica in shard.replicas
            if replica.node not in self.ready and not self.is_suspect(replica.node, now)
        }

    def __repr__(self) -> str:
        return f"<Router {self.map!r}, ready {sorted(self.ready)}, leaders {self._leaders}>"
