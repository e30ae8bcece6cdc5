"""The replicas on this node: creates, opens, copies and removes them.

A replica appears here in one of five ways:
- `create`: empty, with its cluster or namespace.
- `_start`: from sealed sources on this node, in the call that applies the deciding Seal (splits, merges, and
  moves to nodes that hold the source).
- `copy`: from other nodes. The copy follows the source up to its Seal and then becomes a replica.
- `create_from`: with a state that a recovery has made.
- `opening`: from the WAL, after a restart.
The first four write a creation record. It holds the replica's descriptor (node_messages.ReplicaDescriptor).

Invariants:
- A replica made from sources here depends on their files until it has a snapshot of its own. After a restart
  the sources are opened first, and the replica is made again
  (docs/internals/placement.md#splits-merges-and-moves).
- `retire` refuses to remove a source that a replica here still depends on.
- Targets start in the synchronous call that applies the Seal. No request sees a state in between.
- Whether a namespace is hashed, and how, is fixed in the descriptor: it comes from the order or from the
  source.

The code uses callbacks on the node's loop thread instead of asyncio, so that the simulator can run it too.
When to seal, copy or retire is decided in placement/controller.py.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Protocol

from holdfast.keys import KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.consensus.group import Group
from holdfast_raft.node.copy_receiver import Copy
from holdfast_raft.node.driver import Driver
from holdfast_raft.state_machine import CorruptImage

from holdfast_node.cache.seal import OtherSource, Sealed, Target
from holdfast_node.cache.state import State
from holdfast_node.free_in_steps import free_in_steps
from holdfast_node.node.addresses import AddressBook
from holdfast_node.node.learner import LearnerStateMachine
from holdfast_node.node.replica import LocalReplica, ReplicaState, empty_state
from holdfast_node.placement import node_messages
from holdfast_node.placement.node_messages import ReplicaDescriptor
from holdfast_node.raft_group import BuilderAdapter
from holdfast_node.shard.shard import Shard

logger = logging.getLogger(__name__)

FIRST_POSITION = (2, 1)
"""Index and term of the snapshot from which `create_from` starts. An empty group starts before it."""


class ReplicaOwner(Protocol):
    """The interface through which the node's core creates replicas and learns of changes to them."""

    def make_replica(self, entry: MapEntry, state: ReplicaState | None) -> LocalReplica:
        """Creates the state machine for a map entry, starting from `state` or empty if it is None."""
        ...

    def replica_added(self, replica: LocalReplica) -> None: ...
    def replica_removed(self, replica: LocalReplica) -> None: ...
    def entries_learned(self, entries: Iterable[MapEntry]) -> None:
        """Receives the map entries of local replicas, and of the targets of a locally applied Seal."""
        ...

    def replicas_changed(self) -> None:
        """Handles a change that affects the node's report to the placement leader."""
        ...


class LocalReplicas:
    """Manages the life cycle of this node's replicas.

    Attributes:
        replicas: The open replicas, by group.
        copies: The unfinished copies of this process, by the group that they will become.
        waiting: The descriptors of replicas that were created before the restart and are waiting for the
            state of their sources.
    """

    def __init__(self, node: int, driver: Driver, addresses: AddressBook, owner: ReplicaOwner) -> None:
        self._node = node
        self._driver = driver
        self._addresses = addresses
        self._owner = owner
        self.replicas: dict[int, LocalReplica] = {}
        self.copies: dict[int, Copy] = {}
        self.waiting: dict[int, ReplicaDescriptor] = {}
        self.bound_memory: Callable[[Shard], None] = lambda _: None
        """A hook that limits each new shard's memory before its first turn; see process/memory_keeper.py."""
        # The groups that this process has created, but whose creation record is not on disk yet.
        self._unsynced: set[int] = set()

    def __repr__(self) -> str:
        return f"<LocalReplicas of node {self._node}: {sorted(self.shards)}, copies {sorted(self.copies)}>"

    @property
    def shards(self) -> dict[int, Shard]:
        """The replicas of shards, by group."""
        return {group: replica for group, replica in self.replicas.items() if isinstance(replica, Shard)}

    # ---- after a restart -------------------------------------------------------------------------------

    def opening(self) -> Iterator[None]:
        """Opens every replica that the WAL knows, in steps of a few ms. Reads all snapshots first.

        Raises CorruptImage, SnapshotDamaged, node_messages.UnreadableMessage.
        """
        for group in self._driver.known_groups():
            builder = BuilderAdapter(empty_state(self._descriptor(group).namespace).builder())
            yield from self._driver.read_snapshot(group, builder)
        self._open_all()

    def _open_all(self) -> None:
        """Opens the replicas that need only their own files.

        The others open as soon as their sources have applied the Seal.
        """
        known = self._driver.known_groups()
        descriptors = {group: self._descriptor(group) for group in known}
        self.waiting = {group: descriptors[group] for group in known if not self._is_independent(group)}
        for group in [group for group in known if group not in self.waiting]:
            self._open(group, descriptors[group], None)  # may also open targets of sealed sources
        lost = [group for group in self.waiting if not self._has_sources(self.waiting[group])]
        if lost:
            raise CorruptImage(
                f"the snapshot of group {lost[0]} is missing, and this node no longer holds the groups from"
                " which it was made"
            )

    def _descriptor(self, group: int) -> ReplicaDescriptor:
        created = self._driver.creation_record(group)
        assert created is not None, f"group {group} is known"
        descriptor = node_messages.decode_descriptor(created.about)
        # Early versions wrote no descriptor for the first replicas of the placement group.
        return descriptor if descriptor.replicas else descriptor._replace(replicas=created.members)

    def _is_independent(self, group: int) -> bool:
        """Returns whether the replica can be opened from its own files alone."""
        created = self._driver.creation_record(group)
        assert created is not None, f"group {group} is known"
        return created.base_index <= 1 or self._driver.store.latest(group) is not None

    def _has_sources(self, descriptor: ReplicaDescriptor) -> bool:
        return bool(descriptor.sources) and all(
            source.group in self.replicas or source.group in self.waiting for source in descriptor.sources
        )

    def _open(self, group: int, descriptor: ReplicaDescriptor, state: ReplicaState | None) -> None:
        learner = LearnerStateMachine(empty_state(descriptor.namespace))
        if state is None and self._driver.replay(group, learner):  # it was a copy
            state = learner.state.cut(descriptor.start, descriptor.end, descriptor.sources[0].group)
        replica = self._owner.make_replica(self._entry(group, descriptor), state)
        committed = max(
            (s.index for w in self.waiting.values() for s in w.sources if s.group == group), default=0
        )
        opened = self._driver.open_group(group, replica, committed=committed)
        self._serve(replica, opened)
        if committed:
            opened.catch_up()  # applies the Seal, which opens the targets here

    # ---- new replicas ----------------------------------------------------------------------------------

    def create(self, entry: MapEntry) -> None:
        """Creates a replica of an empty group. Does nothing if it exists.

        If an interrupted first start created it, it is opened.
        """
        if self._driver.creation_record(entry.group) is not None:
            if entry.group not in self.replicas and not self._driver.retired(entry.group):
                self._open(entry.group, self._descriptor(entry.group), None)
            return
        self.create_from(entry, None)

    def create_from(self, entry: MapEntry, state: ReplicaState | None) -> int:
        """Creates a replica from `state`, and returns the WAL position (LSN) of its creation record.

        The replica starts empty if `state` is None. Otherwise the state's snapshot at `FIRST_POSITION` must
        already be on disk.
        """
        members = tuple(replica.node for replica in entry.replicas)
        about = node_messages.encode_descriptor(
            ReplicaDescriptor(entry.namespace, entry.range.start, entry.range.end, members, units=entry.units)
        )
        replica = self._owner.make_replica(entry, state)
        base = (1, 0) if state is None else FIRST_POSITION
        group = self._driver.create_group(entry.group, members, replica, base=base, about=about)
        self._serve_created(replica, group)
        return group.journal.appended_lsn

    def create_empty(self, order: node_messages.CreateOrder) -> None:
        """Creates a replica of a shard of a new namespace."""
        target = order.target
        keys = KeyRange(target.start, target.end)
        replicas = self._addresses.replicas_of(target.replicas)
        self.create(MapEntry(order.namespace, keys, target.group, 0, replicas, 0, order.units))

    def copy(self, order: node_messages.CopyOrder) -> None:
        """Starts copying a shard from other nodes, unless the copy or its new replica already exists."""
        group = order.target.group
        if (
            self._driver.creation_record(group) is not None
            or self._driver.retired(group)
            or group in self.copies
        ):
            return
        learner = LearnerStateMachine(empty_state(order.namespace))
        self.copies[group] = self._driver.start_copy(
            group,
            order.source,
            learner,
            order.from_nodes,
            order.bytes_per_s,
            state_position=learner.state_position,
            applied=lambda _index, _term: self._copy_advanced(order, learner),
        )
        self._owner.replicas_changed()

    def drop_copy(self, group: int) -> None:
        """Stops copying a shard to this node and discards the data, because its plan has ended."""
        copy = self.copies.pop(group, None)
        if copy is not None or group in self._driver.unfinished_copies():
            self._driver.drop_copy(group)
            self._owner.replicas_changed()
        if copy is not None and isinstance(copy.machine, LearnerStateMachine):
            free_in_steps(copy.machine.state, self._driver.clock.monotonic, self._driver.call_later)

    def _copy_advanced(self, order: node_messages.CopyOrder, learner: LearnerStateMachine) -> None:
        """Turns a shard's copy into a replica once it has applied the Seal that completes the move."""
        sealed, number = learner.state.sealed, order.target.group
        if sealed is None or not sealed.decides or number not in self.copies:
            return
        target = next((target for target in sealed.targets if target.group == number), None)
        if target is None or self._node not in target.replicas:
            return  # another plan ended the source; the placement controller will drop this copy
        source = OtherSource(order.source, sealed.index, sealed.term)
        descriptor = ReplicaDescriptor(
            order.namespace, target.start, target.end, target.replicas, sealed.plan, (source,), order.units
        )
        del self.copies[number]
        state = learner.state.cut(target.start, target.end, order.source)
        replica = self._owner.make_replica(self._entry(number, descriptor), state)
        about = node_messages.encode_descriptor(descriptor)
        group = self._driver.promote_copy(number, target.replicas, replica, about=about)
        self._serve_created(replica, group)

    # ---- from sources on this node ---------------------------------------------------------------------

    def sealing(self, replica: LocalReplica) -> None:
        """Handles a replica being sealed or unsealed, and starts its successor shards if they are due."""
        sealed = replica.state.sealed
        if sealed is not None:
            self._start_targets(sealed)
            if sealed.decides:
                self._owner.entries_learned(self._target_entries(replica.entry, sealed))
        self._owner.replicas_changed()

    def _start_targets(self, sealed: Sealed) -> None:
        """Starts a plan's new shards on this node, once all the shards that they replace are sealed."""
        sources = [replica for replica in self.replicas.values() if _is_sealed_by(replica, sealed.plan)]
        deciding = next((s.state.sealed for s in sources if s.state.sealed and s.state.sealed.decides), None)
        if deciding is None or len(sources) < 1 + len(deciding.others):
            return
        for target in deciding.targets:
            if self._node in target.replicas and target.group not in self.replicas:
                self._start(target, sources, deciding)

    def _start(self, target: Target, sources: list[LocalReplica], sealed: Sealed) -> None:
        driver = self._driver
        if driver.retired(target.group) or target.group in self.copies:
            return
        was_created = driver.creation_record(target.group) is not None
        if was_created and target.group not in self.waiting:
            return  # it is independent, and `_open_all` opens it
        sources = sorted(sources, key=lambda replica: replica.entry.range.start)
        seals = [OtherSource(s.entry.group, *_seal_position(s)) for s in sources]
        state = _state_of_target(sources, target)
        namespace, units = sources[0].entry.namespace, sources[0].entry.units
        descriptor = ReplicaDescriptor(
            namespace, target.start, target.end, target.replicas, sealed.plan, tuple(seals), units
        )
        if was_created:
            del self.waiting[target.group]
            self._open(target.group, descriptor, state)
            return
        base = max(seal.index for seal in seals), max(seal.term for seal in seals)
        replica = self._owner.make_replica(self._entry(target.group, descriptor), state)
        about = node_messages.encode_descriptor(descriptor)
        group = driver.create_group(target.group, target.replicas, replica, base=base, about=about)
        self._serve_created(replica, group)

    # ---- removal ---------------------------------------------------------------------------------------

    def has_own_snapshot(self, group: int) -> bool:
        """Returns whether the replica could be opened after a restart without its sources' files."""
        return group in self.replicas and group not in self._unsynced and self._is_independent(group)

    def snapshot(self, group: int) -> None:
        """Requests a snapshot of a replica that still needs the files of the shards it was made from."""
        if group in self.replicas and not self.has_own_snapshot(group):
            self._driver.groups[group].want_snapshot()

    def close(self, group: int) -> Group:
        """Stops a replica for a recovery. Its state, log and files stay."""
        self._owner.replica_removed(self.replicas.pop(group))
        return self._driver.close_group(group)

    def retire(self, group: int) -> str:
        """Removes a replica and returns '', or returns why it cannot be removed yet."""
        replica = self.replicas.get(group)
        if replica is None:
            return ""
        dependents = [
            number
            for number in (*self.replicas, *self.waiting)
            if any(source.group == group for source in self._descriptor(number).sources)
            and not self.has_own_snapshot(number)
        ]
        sealed = replica.state.sealed
        if sealed is not None and sealed.decides:
            dependents += [
                target.group
                for target in sealed.targets
                if self._node in target.replicas
                and not self.has_own_snapshot(target.group)
                and not self._driver.retired(target.group)
            ]
        if dependents:
            return f"group {dependents[0]} has no snapshot of its own here yet"
        del self.replicas[group]
        self._owner.replica_removed(replica)
        self._driver.retire_group(group)
        free_in_steps(replica.state, self._driver.clock.monotonic, self._driver.call_later)
        self._owner.replicas_changed()
        return ""

    # ---- shared steps ----------------------------------------------------------------------------------

    def _entry(self, group: int, descriptor: ReplicaDescriptor) -> MapEntry:
        keys = KeyRange(descriptor.start, descriptor.end)
        replicas = self._addresses.replicas_of(descriptor.replicas)
        return MapEntry(descriptor.namespace, keys, group, 0, replicas, 0, descriptor.units)

    def _target_entries(self, entry: MapEntry, sealed: Sealed) -> list[MapEntry]:
        """Returns the map entries of the new shards that replace a sealed shard.

        They keep the source's epoch, because no map that contains them has been published yet.
        """
        return [
            entry._replace(
                range=KeyRange(target.start, target.end),
                group=target.group,
                replicas=self._addresses.replicas_of(target.replicas),
                leader=0,
            )
            for target in sealed.targets
        ]

    def _serve_created(self, replica: LocalReplica, group: Group) -> None:
        """Serves a replica whose creation record is not on disk yet."""
        self._unsynced.add(group.id)
        self._serve(replica, group)
        self._driver.stop_if_shortened(group)
        self._driver.when_durable(group.journal.appended_lsn, lambda: self._creation_synced(group.id))

    def _creation_synced(self, group: int) -> None:
        self._unsynced.discard(group)
        self._owner.replicas_changed()

    def _serve(self, replica: LocalReplica, group: Group) -> None:
        self.replicas[group.id] = replica
        self._owner.replica_added(replica)
        group.is_vital = not isinstance(replica, Shard)  # the placement group is needed to delete namespaces
        replica.bind(group, self._driver)
        if isinstance(replica, Shard):
            self.bound_memory(replica)
        # No map may contain the replica yet; after a restart the saved map may be outdated.
        self._owner.entries_learned((replica.entry,))
        if replica.state.sealed is not None:  # from its snapshot, before the replica was in `replicas`
            self.sealing(replica)
        self._owner.replicas_changed()


def _state_of_target(sources: Sequence[LocalReplica], target: Target) -> ReplicaState:
    """Builds a new shard's initial state from the sealed shards it replaces, given in key order."""
    if len(sources) == 1:
        return sources[0].state.cut(target.start, target.end, sources[0].entry.group)
    states = [replica.state for replica in sources if isinstance(replica, Shard)]
    entries = [replica.entry for replica in sources]
    return State.joined(states, [it.group for it in entries], states[0].policy, [it.range for it in entries])


def _is_sealed_by(replica: LocalReplica, plan: int) -> bool:
    sealed = replica.state.sealed
    return sealed is not None and sealed.plan == plan


def _seal_position(replica: LocalReplica) -> tuple[int, int]:
    """Returns the index and term of the replica's Seal."""
    sealed = replica.state.sealed
    assert sealed is not None, "the replica is sealed"
    return sealed.index, sealed.term
