"""A simulated cluster of real shards, which is a node without its RPC layer, and an oracle that checks it."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica
from holdfast.shardmap import Shard as MapEntry
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.results import OpResult
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.shard.shard import Shard
from holdfast_raft.simulation import SimClock, SimDisk
from holdfast_raft.state_machine import Builder, Image, StateMachine
from holdfast_raft.transport.messages import AppendReply, RaftMessage, SnapshotReply, VoteReply
from holdfast_raft.wal.wal import Wal

from tests.sim.cluster import Cluster, SimNode
from tests.sim.oracle import Oracle
from tests.sim.violation import OLD_REPLY, Violation

if TYPE_CHECKING:
    from holdfast_node.shard.reads import Reads
    from holdfast_raft.consensus.group import Group


REPLIES = (AppendReply, VoteReply, SnapshotReply)


def _counted(group: Group) -> object:
    """What replies can change: a leader's knowledge of its followers, and a candidate's votes."""
    followers = group.leadership.followers if group.leadership is not None else {}
    progress = [(peer, known.match, known.next) for peer, known in followers.items()]
    return group.engine.role, progress, sorted(group.engine._ballot._granted)


def _result_text(result: OpResult | HoldfastError) -> str | int:
    if isinstance(result, HoldfastError):
        return result.reason.name
    return Reason(result.error).name if result.error else result.revision


class SimShard(Shard):
    """A shard whose applies are all checked."""

    def __init__(
        self, cluster: ShardCluster, node: SimNode, entry: MapEntry, policy: Policy | None, **more: Any
    ) -> None:
        """more: further arguments of Shard."""
        super().__init__(
            entry,
            node=node.number,
            policy=policy,
            clock=SimClock(cluster.world, node.number),
            encode_event=lambda *_: b"",
            **more,
        )
        self._cluster = cluster
        self._oracle = cluster.oracle
        self._world = cluster.world
        self.bound = False

    def apply(self, index: int, term: int, data: bytes, context: object | None) -> object:
        results: Any = super().apply(index, term, data, context)
        book = self._oracle.books[self.entry.group]
        if self._cluster.trace is not None:
            answers = [[_result_text(result) for result in run] for run in results]
            self._cluster.trace(
                f"node {self.node} applies {self.entry.group}/{index} of term {term}: {answers}"
            )
        try:
            book.applied(self.node, index, term, data, results, self.state, self._world.now)
        except Violation as error:
            self._oracle.fail(error)
        except Exception as defect:  # a bug of the oracle: the replica must not handle it as its own
            self._oracle.fail(Violation("a bug of the oracle", traceback.format_exc(limit=-3)))
            raise AssertionError from defect
        return results

    def want_leases(self, *, is_wanted: bool) -> None:
        unleased = self._cluster.unleased
        super().want_leases(
            is_wanted=is_wanted if unleased is None else (self.node, self.entry.group) not in unleased
        )

    def freeze(self) -> Image:
        self._cluster.taken += 1
        return super().freeze()

    def install(self, builder: Builder) -> None:
        super().install(builder)
        if self.bound:  # otherwise it is its own snapshot, read at the start
            self._cluster.installed += 1

    def bind(self, group: Any, driver: Any) -> None:
        super().bind(group, driver)
        self.bound = True
        self._cluster.reads.append(self.reads)


class WatchedWal(Wal):
    """A WAL that reports every appended entry to the oracle."""

    watcher: Callable[[int, int, int, bytes], None] | None = None

    def _new_id(self) -> bytes:
        return b"simulated WAL id"

    def append_entry(self, group: int, index: int, term: int, data: bytes) -> int:
        if self.watcher is not None:
            self.watcher(group, index, term, data)
        return super().append_entry(group, index, term, data)


class ShardCluster(Cluster):
    """A simulated cluster in which every group is the only shard of its own namespace."""

    def __init__(
        self, seed: int, *, policy: Policy, nodes: int, groups: tuple[int, ...], **limits: Any
    ) -> None:
        """limits: `log_limits` and `wal_options`."""
        self.policy = policy
        members = range(1, nodes + 1)
        replicas = tuple(Replica(node, str(node)) for node in members)
        self.entries = {
            group: MapEntry(f"n{group}", KeyRange(b"", b""), group, 1, replicas, 0) for group in groups
        }
        self.groups = dict.fromkeys(groups, tuple(members))
        self.oracle = self.make_oracle()
        self.wiped: dict[int, SimDisk] = {}
        """Nodes that lost their disks, with the lost disks."""
        self.taken = self.installed = 0
        """Number of snapshots of running replicas."""
        self.unleased: set[tuple[int, int]] | None = None
        """All shards want leases, but for these pairs of node and group. None: the namespace decides."""
        self.reads: list[Reads] = []
        """Those of every replica that has run."""
        self.trace: Callable[[str], None] | None = None
        super().__init__(seed, nodes=nodes, groups=groups, own_monotonics=True, **limits)
        self.world.wall_offset_ms = self.oracle.wall_offsets_ms
        self.world.after = self.oracle.check

    def make_oracle(self) -> Oracle:
        """Creates the oracle."""
        return Oracle(self)

    def make_machine(self, node: SimNode, group: int) -> StateMachine:
        shard = SimShard(self, node, self.entries[group], self.policy)
        shard.want_level(LEVEL_MAX)
        return shard

    def opened(self, node: SimNode, group: Group) -> None:
        assert node.driver is not None
        node.shard(group.id).bind(group, node.driver)
        self._watch_replies(node, group)

    def _watch_replies(self, node: SimNode, group: Group) -> None:
        """Checks which replies a group counts in its term."""
        receive, handle_row_reply = group.receive, group.handle_row_reply

        def watched(sender: int, message: RaftMessage) -> None:
            if message.term >= group.term or not isinstance(message.body, REPLIES):
                receive(sender, message)
                return
            before = _counted(group)
            receive(sender, message)
            if _counted(group) != before:
                why = f"node {node.number} in term {group.term} counts {message} from node {sender}"
                self.oracle.fail(Violation(OLD_REPLY, why))

        def watched_row(sender: int, term: int, *rest: Any) -> bool:
            is_taken = handle_row_reply(sender, term, *rest)
            if is_taken and term < group.term:
                why = (
                    f"node {node.number} in term {group.term} counts a row of term {term} from node {sender}"
                )
                self.oracle.fail(Violation(OLD_REPLY, why))
            return is_taken

        group.receive, group.handle_row_reply = watched, watched_row

    def open_wal(self, node: SimNode) -> Wal:
        wal = WatchedWal.open(node.disk, self.wal_options, node.check_log)
        assert isinstance(wal, WatchedWal)
        books = self.oracle.books
        for number, found in wal.recovered.items():
            before = found.base[1]
            for data, index, term in found.entries:
                books[number].appended(index, term, before, data, node.number, self.world.now)
                before = term

        def watch(group: int, index: int, term: int, data: bytes) -> None:
            assert node.driver is not None
            before = node.driver.groups[group].journal.last_term
            try:
                books[group].appended(index, term, before, data, node.number, self.world.now)
            except Violation as error:
                self.oracle.fail(error)
            self.note_proposal(node, group)

        wal.watcher = watch
        return wal

    def note_proposal(self, node: SimNode, number: int) -> None:
        """Tells the oracle of real time which clocks the node knows, if it has appended as the leader."""
        assert node.driver is not None
        group, book = node.driver.groups[number], self.oracle.books.get(number)
        if group.is_leader and book is not None:
            book.lifetimes.proposed(group, group.members, node.driver.wall_offsets_ms(), self.world.now)
