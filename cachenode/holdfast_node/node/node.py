"""The core of one node: its replicas, its part in placement, its shard map and the addresses it knows.

    driver -> local_replicas: the replicas here -> routing: which shard serves a key
           -> agent: sends reports, executes orders <-> controller: on nodes of the placement group

The server adds ports and a real clock, the simulator virtual ones. Both run this code.

Invariants:
- The map and the addresses start with the metadata that this node saved last, or else with the initial
  cluster. Then they follow the placement group. Policies come only from metadata that this process received.
- Replicas are created from configuration only at the very first start. Later the WAL alone determines which
  replicas exist.
- At most one placement controller runs here: for the replica of the newest placement group. Each move of that
  group creates a group with a higher id. Callers read `controller` each time instead of keeping it.

The code uses callbacks on the node's loop thread instead of asyncio.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from holdfast.keys import KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.consensus.group import Group
from holdfast_raft.node.driver import Driver
from holdfast_raft.platform.clock import Clock

from holdfast_node.cache.group_rules import Update
from holdfast_node.cache.policy import Eviction, Policy, Size
from holdfast_node.cache.state import State
from holdfast_node.limits import BUDGET_BYTES_MAX
from holdfast_node.listeners import Listeners
from holdfast_node.node.addresses import AddressBook
from holdfast_node.node.group_copies import GroupCopies
from holdfast_node.node.indexes import Indexes
from holdfast_node.node.initial_cluster import InitialCluster
from holdfast_node.node.local_replicas import LocalReplicas
from holdfast_node.node.placement_agent import LevelStore, PlacementAgent, Stats
from holdfast_node.node.placement_succession import Succession
from holdfast_node.node.replica import LocalReplica, ReplicaState
from holdfast_node.node.shard_routing import Routing
from holdfast_node.placement import node_messages
from holdfast_node.placement.cluster import PLACEMENT_GROUP, PLACEMENT_NAMESPACE
from holdfast_node.placement.controller import PlacementController
from holdfast_node.placement.node_messages import AccessPoll, AccessUpdate, ClusterMetadata, Report
from holdfast_node.placement.replica import PlacementReplica
from holdfast_node.placement.state import PlacementState
from holdfast_node.quotas.slices.ledger import SliceLedger
from holdfast_node.shard.shard import Shard

CONTROL_BYTES_MAX = 64 << 10
"""The size above which a message takes the bulk lane."""


class NodeProcess(Protocol):
    """The interface that `NodeCore` needs from the server or simulated node that runs it."""

    def make_shard(self, core: NodeCore, entry: MapEntry, state: State | None) -> Shard:
        """Creates a shard's state machine, starting from `state` or empty if it is None."""
        ...

    def save_metadata(self, metadata: ClusterMetadata) -> None:
        """Stores the metadata as a hint for the next start. The write need not be durable."""
        ...

    def peers_changed(self) -> None:
        """Handles a possible change of the nodes or addresses in the address book."""
        ...


class NodeCore:
    """Connects a node's replicas, routing, address book and placement agent.

    After construction, call `create_initial_replicas` or `open`, and then `start`. The class implements
    local_replicas.ReplicaOwner and placement_agent.MessageReceiver.
    """

    def __init__(
        self,
        process: NodeProcess,
        node: int,
        incarnation: int,
        driver: Driver,
        clock: Clock,
        initial: InitialCluster,
        *,
        saved_metadata: ClusterMetadata | None,
        stats: Stats,
        levels: LevelStore,
    ) -> None:
        """Wires up the core, without creating any replica yet.

        Args:
            process: The server or simulated node around the core.
            node: This node's id.
            incarnation: The incarnation of the node's data directory.
            driver: The Raft driver, not yet started.
            clock: The node's clock.
            initial: The cluster at its first start, as the configuration describes it.
            saved_metadata: What `process.save_metadata` stored last, or None.
            stats: The source of the node's load stats.
            levels: The data directory, which stores the feature levels.
        """
        self.node = node
        self.driver = driver
        self._process = process
        self._clock = clock
        self._ledger = SliceLedger(self.send)
        self._initial = initial
        known = self.metadata = saved_metadata or initial.metadata
        self.incarnation_min = 0
        """The oldest cluster incarnation whose metadata is accepted. A recovery has replaced earlier ones."""
        self.metadata_listeners = Listeners()
        """The callbacks to run after the map has changed."""
        self.receive_access: Callable[[int, AccessPoll | AccessUpdate], None] = lambda *_: None
        """The handler of access polls and updates, which access_sync.py sets."""
        self.receive_memory: Callable[[int, node_messages.MemoryReport], None] = lambda *_: None
        """The handler of memory reports, which process/memory_keeper.py sets."""
        self.leader_chores: list[Callable[[], None]] = []
        """What features do after each of this node's own reports, while it leads the placement group."""
        self.settle_rules: Callable[[str], None] = lambda _: None
        """The handler of a namespace in `Report.unsettled_rules`, which devices/rules.py sets."""
        self.indexes = Indexes()
        self.groups = GroupCopies()
        self.addresses = AddressBook(known.nodes, known.placement, known.placement_group)
        self.routing: Routing[Shard] = Routing(known.map)
        self.namespaces = {space.name: space for space in known.namespaces}
        # Saved metadata may be outdated, so policies wait for the placement leader. Epoch 0 in the reports
        # makes the leader send the metadata.
        self.epoch = 0
        self._knows_policies = False
        self.level = known.level  # may be outdated, which is safe: it only rises
        self.local_replicas = LocalReplicas(node, driver, self.addresses, self)
        self.agent = PlacementAgent(
            node, incarnation, driver, self.local_replicas, clock, stats, self.addresses, self, levels
        )
        self.placement: PlacementReplica | None = None
        """The replica of the newest placement group here, sealed or not."""
        self.controller: PlacementController | None = None
        """The controller that runs for the replica in `placement`."""
        self._has_started = False

    def __repr__(self) -> str:
        return f"<NodeCore {self.node}: {self.local_replicas!r}, epoch {self.epoch}>"

    # ---- replicas --------------------------------------------------------------------------------------

    def create_initial_replicas(self) -> None:
        """Creates this node's replicas of the initial cluster, at the very first start."""
        self._knows_policies = True
        for entry in self._initial.metadata.map.shards:
            if any(replica.node == self.node for replica in entry.replicas):
                self.local_replicas.create(entry)
        members = self._initial.metadata.placement
        if self.node in members:
            replicas = self.addresses.replicas_of(members)
            everything = KeyRange(b"", b"")
            entry = MapEntry(PLACEMENT_NAMESPACE, everything, PLACEMENT_GROUP, 0, replicas, 0)
            self.local_replicas.create(entry)

    def open(self) -> None:
        """Opens all replicas recorded in the WAL, raising the same errors as `LocalReplicas.opening`."""
        for _ in self.opening():
            pass

    def opening(self) -> Iterator[None]:
        """Opens the replicas in steps of a few ms, so that the loop can answer probes in between."""
        return self.local_replicas.opening()

    def make_replica(self, entry: MapEntry, state: ReplicaState | None) -> LocalReplica:
        """Creates a replica's state machine, starting from `state` or empty if it is None."""
        if entry.namespace != PLACEMENT_NAMESPACE:
            assert state is None or isinstance(state, State), "a shard starts with the state of a shard"
            shard = self._process.make_shard(self, entry, state)
            shard.slices.report_soon = self.agent.changed
            self.groups.hand_to(shard)
            if (space := self.namespaces.get(entry.namespace)) is not None:
                shard.want_eviction_policy(space.eviction_policy)
                shard.want_leases(is_wanted=space.leases)
            return shard
        assert state is None or isinstance(state, PlacementState), "the placement group moves its own state"
        first = self._initial.bootstrap if entry.group == PLACEMENT_GROUP else None
        return PlacementReplica(entry, first, self._clock, state=state, sealing=self._placement_sealed)

    def _placement_sealed(self, replica: PlacementReplica) -> None:
        self.local_replicas.sealing(replica)
        Succession(
            replica,
            call_later=self.driver.call_later,
            send=self.send,
            is_over=lambda: self.local_replicas.replicas.get(replica.entry.group) is not replica,
        )

    def replica_added(self, replica: LocalReplica) -> None:
        """Starts to route to a shard, or to run the controller of a replica of the placement group."""
        if isinstance(replica, Shard):
            replica.want_level(self.level)
            self.routing.add(replica)
        else:
            self._select_controller()

    def replica_removed(self, replica: LocalReplica) -> None:
        """Stops routing to a shard, or stops the controller of a placement replica."""
        if isinstance(replica, Shard):
            self.routing.remove(replica.entry.group)
        else:
            self._select_controller()

    def entries_learned(self, entries: Iterable[MapEntry]) -> None:
        """Applies map entries known from a local log before the placement leader publishes them.

        The placement group is in no map; its location goes to the address book.
        """
        shards = []
        for entry in entries:
            if entry.namespace == PLACEMENT_NAMESPACE:
                self.addresses.update_placement(entry.group, (replica.node for replica in entry.replicas))
            else:
                shards.append(entry)
        self.routing.learn(shards)

    def replicas_changed(self) -> None:
        """Schedules a report to the placement leader after the local replicas have changed."""
        self.agent.changed()

    def _select_controller(self) -> None:
        """Runs the controller of the newest placement replica here, and stops any other."""
        here = [r for r in self.local_replicas.replicas.values() if isinstance(r, PlacementReplica)]
        newest = max(here, key=lambda replica: replica.entry.group, default=None)
        if newest is self.placement:
            return
        before, self.placement, self.controller = self.controller, newest, None
        if newest is not None:
            last_reports = before.last_reports if before is not None else {}
            call_later = self.driver.call_later
            self.controller = PlacementController(
                newest, self._clock, call_later=call_later, send=self.send, last_reports=last_reports
            )
            if self._has_started:
                call_later(0.0, self.controller.start)  # the replica has no group yet
        if before is not None:
            before.stop(self.controller)

    def start(self) -> None:
        """Starts sending placement reports, and starts the placement controller if this node has one."""
        self._has_started = True
        self.agent.start()
        if self.controller is not None:
            self.controller.start()

    def policy_of(self, namespace: str) -> Policy | None:
        """Returns the policy for a namespace's shards, or None if it is unknown and they keep theirs.

        The policy never comes from metadata that an earlier process saved, because a leader that applied an
        outdated policy could evict keys that the current one keeps.
        """
        space = self.namespaces.get(namespace) if self._knows_policies else None
        if space is None:
            return None
        if space.mirror.is_copy:  # a mirror keeps all of its source's keys, as far as memory allows
            return Policy(BUDGET_BYTES_MAX, Eviction.NOEVICT, epoch=self.epoch, mirror=space.mirror)
        limit = Size(space.limits.bytes, space.limits.keys)  # a limit on bytes takes the place of the budget
        budget_bytes = limit.bytes or space.budget_bytes
        return Policy(
            budget_bytes, space.eviction, limit=limit, epoch=self.epoch, consumers=space.consumers,
            mirror=space.mirror, device_rules=space.device_rules,
        )  # fmt: skip

    # ---- where the placement group is ------------------------------------------------------------------

    def placement_entry(self) -> MapEntry:
        """Returns the placement group as a map entry, as far as this node knows it."""
        group = self.addresses.placement_group
        here = self.local_replicas.replicas.get(group)
        leader = here.group.leader if here is not None else None
        replicas = self.addresses.replicas_of(self.addresses.placement)
        return MapEntry(PLACEMENT_NAMESPACE, KeyRange(b"", b""), group, self.epoch, replicas, leader or 0)

    def placement_here(self) -> list[tuple[PlacementReplica, Group]]:
        """Returns this node's replicas of the placement group."""
        return [
            (replica, self.driver.groups[group])
            for group, replica in self.local_replicas.replicas.items()
            if isinstance(replica, PlacementReplica)
        ]

    # ---- messages --------------------------------------------------------------------------------------

    def send(self, node: int, message: node_messages.NodeMessage) -> None:
        """Sends a message to a node, or handles it here if it is for this node."""
        if node != self.node:
            # Metadata of a thousand shards takes some MiB. Bulk mode keeps it from delaying heartbeats, and
            # it is not encoded for a node that is not connected.
            if self.driver.is_connected(node):
                data = node_messages.encode(message)
                bulk = isinstance(message, ClusterMetadata) or len(data) > CONTROL_BYTES_MAX
                self.driver.send_data(node, data, bulk=bulk)
        else:
            self.agent.receive(node, message)

    def receive_report(self, sender: int, report: Report) -> None:
        """Passes a node's report to the controller, if there is one."""
        if self.controller is not None:
            self.controller.receive_report(sender, report)
            if report.slices:
                self._ledger.reported(self.controller, report.slices, self._clock.monotonic())
            for namespace in report.unsettled_rules if self.controller.leads else ():
                self.settle_rules(namespace)
            for chore in self.leader_chores if self.controller.leads and sender == self.node else ():
                chore()

    def update_addresses(self) -> None:
        """Gives clients a peer's new address at once, since it may lead before the address is published."""
        self.routing.update_addresses(self.addresses.corrected)
        for shard in self.local_replicas.shards.values():
            shard.update_addresses()

    def update_groups(self, namespace: str, update: Update) -> None:
        """Updates this node's copy of a namespace's groups, which the leaders of its shards then propose."""
        if self.groups.update(namespace, update):
            for shard in self.local_replicas.shards.values():
                if shard.entry.namespace == namespace:
                    self.groups.hand_to(shard)
            self.agent.changed()

    def update_metadata(self, metadata: ClusterMetadata) -> None:
        """Applies metadata if its epoch is newer, unless it predates a recovery."""
        if metadata.map.epoch <= self.epoch or metadata.incarnation < self.incarnation_min:
            return
        self.metadata, self.epoch = metadata, metadata.map.epoch
        self._knows_policies = True
        self.addresses.apply_metadata(metadata.nodes, metadata.placement, metadata.placement_group)
        self.namespaces = {space.name: space for space in metadata.namespaces}
        self.level = max(self.level, metadata.level)  # a deposed placement leader sends old metadata
        self.groups.follow_metadata(metadata.groups_revisions)
        for shard in self.local_replicas.shards.values():
            shard.update_addresses()
            shard.want_level(metadata.level)
            shard.want_policy(self.policy_of(shard.entry.namespace))
            self.groups.hand_to(shard)
            space = self.namespaces.get(shard.entry.namespace)
            shard.want_strict_ttl(space is not None and space.strict_ttl)
            shard.want_leases(is_wanted=space is not None and space.leases)
            shard.want_eviction_policy(space.eviction_policy if space is not None else "")
        self.routing.replace_map(self.addresses.corrected(metadata.map))
        self._process.peers_changed()
        self._process.save_metadata(metadata)
        self.agent.changed()
        self.metadata_listeners.notify()
