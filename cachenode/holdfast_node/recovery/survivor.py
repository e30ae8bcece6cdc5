"""One node's part in a recovery: it reports its replicas, and executes the coordinator's steps.

Invariants:
- The node runs only the steps of the newest attempt that it has seen, one at a time. Each step is durable
  when it returns.
- From the first step until the new placement group is heard, it obeys no order and no older metadata.
- A closed group never runs again, not even after a restart. Its files stay until the recovery has finished.
- A rebuilt shard serves only under the new incarnation. It exists only with its snapshot, and names no
  ancestor.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from operator import attrgetter

from google.protobuf.message import DecodeError
from holdfast._shared.documents.groups import NO_GROUPS
from holdfast._shared.protocol.shard_messages import shard_message, shard_of
from holdfast.errors import Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.consensus.group import Group
from holdfast_raft.consensus.reads.leases import PROMISE_S
from holdfast_raft.node.driver import Driver

from holdfast_node.access.authorizer import Authorizer
from holdfast_node.access.table import RECOVERED
from holdfast_node.cache.encoding.commands import (
    SEAL,
    SET_POLICY,
    UnknownEntryError,
    decode_entry,
    policy_message,
    seal_message,
)
from holdfast_node.cache.keyspace.record import RECORD_OVERHEAD
from holdfast_node.cache.state import State
from holdfast_node.config import Config
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.free_in_steps import free_in_steps
from holdfast_node.node.data_directory import RECOVERY, RESTORE_OR_RESET, DataDirectory, DirectoryRefusedError
from holdfast_node.node.local_replicas import FIRST_POSITION
from holdfast_node.node.node import NodeCore
from holdfast_node.node.replica import LocalReplica, ReplicaState
from holdfast_node.placement import node_messages
from holdfast_node.placement.cluster import PLACEMENT_NAMESPACE, Node
from holdfast_node.placement.codec import write
from holdfast_node.placement.replica import PlacementReplica
from holdfast_node.placement.state import PlacementState
from holdfast_node.recovery import held_groups
from holdfast_node.shard.shard import Shard
from holdfast_node.v1 import recovery_pb2 as pb
from holdfast_node.v1.placement_pb2 import PlacementNode

log = logging.getLogger(__name__)

SNAPSHOT_POLL_S = 0.1
SNAPSHOT_S = 120.0


@dataclass(slots=True)
class _Closed:
    """A replica that a recovery has closed.

    Attributes:
        status: The replica's status at the monotonic time `at`.
        applied: The index of the last entry that the replica's state contains.
        groups: The groups of devices that it held.
    """

    replica: LocalReplica
    group: Group
    status: pb.SurvivingReplica
    at: float
    applied: int
    groups: held_groups.ByNamespace


class GivenUpError(DirectoryRefusedError):
    """The cluster was recovered without this node."""

    def __init__(self, directory: DataDirectory) -> None:
        super().__init__(
            f"the cluster was recovered without node {directory.identity.node}, so the data in"
            f" {directory.path} is outdated. Run `holdfast node reset`, which sets it aside, and join as a"
            " new node. To read writes that only this node has, see docs/operations/backup.md"
        )


def stored_attempt(directory: DataDirectory) -> pb.RecoveryAttempt:
    """Loads the stored recovery attempt, which is empty if the node has taken part in none.

    Raises DirectoryRefusedError if the file is damaged.
    """
    try:
        return pb.RecoveryAttempt.FromString(directory.saved_recovery())
    except DecodeError:
        raise DirectoryRefusedError(f"{directory.path / RECOVERY} is damaged: {RESTORE_OR_RESET}") from None


class Survivor:
    """Performs the steps of a recovery on this node. Call `resume` once the replicas are open."""

    def __init__(
        self,
        core: NodeCore,
        authorizer: Authorizer,
        directory: DataDirectory,
        config: Config,
        *,
        lost_changed: Callable[[], None],
        switch: Callable[[int], None],
        strangers: Mapping[int, str],
    ) -> None:
        """Loads the recovery attempt that an earlier process stored, or raises DirectoryRefusedError.

        `lost_changed` is called after the set of lost nodes has grown, and `switch` starts serving clients
        under another incarnation. `strangers` fills the field of that name in `RecoverySurvey`.
        """
        self.node = core.node
        self._core = core
        self._driver = core.driver
        self._authorizer = authorizer
        self._directory = directory
        self._itself = Node(
            self.node,
            config.advertise,
            config.advertised_http,
            config.zone,
            incarnation=directory.identity.incarnation,
            peer_port=config.advertised_peer_port,
        )
        self._lost_changed = lost_changed
        self._switch = switch
        self._strangers = strangers
        self._lock = asyncio.Lock()
        self._closed: dict[int, _Closed] = {}
        self._attempt = stored_attempt(directory)
        if self.node in self._attempt.lost:
            raise GivenUpError(directory)
        core.metadata_listeners.add(self._finish)

    def latest(self) -> pb.RecoveryAttempt:
        """Returns the latest recovery attempt that this node took part in or that predates its joining.

        The result is empty if there was none.
        """
        published = pb.RecoveryAttempt.FromString(self._authorizer.table.rows.get(RECOVERED, b""))
        return published if published.incarnation > self._attempt.incarnation else self._attempt

    def give_up(self, incarnation: int) -> GivenUpError:
        """Stores that the cluster was recovered without this node, which then never starts again."""
        try:
            self._store(pb.RecoveryAttempt(incarnation=incarnation, lost=[self.node]))
        except OSError as exc:  # the node will exit at each contact instead
            log.warning("recovery.not_stored: %s", exc)
        return GivenUpError(self._directory)

    def resume(self) -> None:
        """Closes the recovery's groups again after a restart, before they can send a message."""
        self._obey_attempt()
        if self._attempt.finished:
            self._retire_closed()
        elif self._attempt.incarnation:
            log.warning("recovery.unfinished: closed groups wait for it; run `holdfast recover plan`")

    # ---- the survey ------------------------------------------------------------------------------------

    def survey(self) -> pb.RecoverySurvey:
        """Returns this node's metadata, access table, connections and replicas for the coordinator."""
        core, authorizer, now = self._core, self._authorizer, self._driver.clock.monotonic()
        response = pb.RecoverySurvey(
            cluster_id=self._directory.identity.cluster_id,
            cluster_incarnation=self._directory.cluster_incarnation,
            node=write(PlacementNode, self._itself),
            connected=[node.id for node in core.addresses.nodes() if self._driver.is_connected(node.id)],
            metadata=node_messages.encode(core.metadata),
            access_version=authorizer.table.version if authorizer.is_known.is_set() else 0,
            access=authorizer.table.rows,
            replicas=[describe_replica(each, self._driver) for each in core.local_replicas.replicas.values()],
            attempt=self.latest(),
            strangers=self._strangers,
            free_bytes=shutil.disk_usage(self._directory.path).free,
            program_level=LEVEL_MAX,
            groups_revisions={name: groups.revision for name, groups in self._newest_groups().items()},
        )
        for closed in self._closed.values():
            response.replicas.append(closed.status)
            if closed.status.HasField("age_ms"):
                response.replicas[-1].age_ms += int(1000 * (now - closed.at)) + 1
        return response

    def _newest_groups(self) -> held_groups.ByNamespace:
        replicas = self._core.local_replicas.replicas
        running = (held_groups.held_by(each, self._driver.groups[group]) for group, each in replicas.items())
        closed = (each.groups for each in self._closed.values())
        return held_groups.newest([self._core.groups.all(), *running, *closed])

    # ---- steps -----------------------------------------------------------------------------------------

    async def run_step(self, step: pb.RecoveryStep) -> pb.RecoverySurvey:
        """Executes one recovery step that the coordinator has requested.

        The returned survey is empty unless the step is a query or closes groups. Raises HoldfastError or
        OSError.
        """
        if step.groups_of:
            return pb.RecoverySurvey(groups=self._newest_groups().get(step.groups_of, NO_GROUPS).message())
        if not step.kind:
            return self.survey()
        async with self._lock:
            self._check(step.attempt, may_begin=step.kind == step.KIND_CLOSE)
            if step.kind == step.KIND_CLOSE:
                await self._close(step.attempt)
                return self.survey()
            if step.kind == step.KIND_SWITCH:
                await self._own_snapshots()
                self._switch(step.attempt.incarnation)
            elif step.kind == step.KIND_REBUILD:
                await self._rebuild(shard_of(step.shard), step.source, step.revision)
            elif isinstance(metadata := node_messages.decode(step.metadata), node_messages.ClusterMetadata):
                self._core.agent.plan_min = metadata.placement_group  # new plan ids start above this id
                self._core.update_metadata(metadata)
        return pb.RecoverySurvey()

    async def start_placement(self, attempt: pb.RecoveryAttempt, state: PlacementState) -> None:
        """Creates the new placement group on the coordinator.

        That group can finish the recovery by itself.
        """
        replicas = self._core.addresses.replicas_of(state.placement.replicas)
        async with self._lock:
            self._check(attempt, may_begin=False)
            everything = KeyRange(b"", b"")
            await self._create(
                MapEntry(PLACEMENT_NAMESPACE, everything, state.placement.group, 0, replicas, 0), state
            )

    def _check(self, attempt: pb.RecoveryAttempt, *, may_begin: bool) -> None:
        own = self._attempt.incarnation
        if (
            attempt.incarnation < own
            or not attempt.incarnation
            or (attempt.incarnation > own and not may_begin)
        ):
            raise error(Reason.CONDITION_FAILED, "another `holdfast recover apply` has taken over")

    async def _close(self, attempt: pb.RecoveryAttempt) -> None:
        """Stops the attempt's groups and every placement group on this node, and bans the lost nodes."""
        here = self._core.local_replicas.replicas
        closing = (g for g, r in here.items() if g in attempt.closed or isinstance(r, PlacementReplica))
        self._store(
            pb.RecoveryAttempt(
                plan=attempt.plan,
                incarnation=attempt.incarnation,
                lost=sorted({*self.latest().lost, *attempt.lost}),
                lost_addresses=attempt.lost_addresses,
                closed=sorted({*self._closed, *closing}),
            )
        )
        self._obey_attempt()
        # The survey must not name entries or replicas that a crash could take away.
        groups = (*self._driver.groups.values(), *(closed.group for closed in self._closed.values()))
        await self._durable(max((group.journal.appended_lsn for group in groups), default=0))
        await asyncio.sleep(PROMISE_S)  # a lost leader that still runs may have a lease from a closed replica

    def _store(self, attempt: pb.RecoveryAttempt) -> None:
        self._directory.save_recovery(attempt.SerializeToString())
        self._attempt = attempt

    def _obey_attempt(self) -> None:
        core, attempt, replicas = self._core, self._attempt, self._core.local_replicas
        if not attempt.incarnation:
            return
        core.incarnation_min = attempt.incarnation
        core.agent.obeys = attempt.finished
        if not attempt.finished:
            for group in (*replicas.copies, *self._driver.unfinished_copies()):
                replicas.drop_copy(group)
        for group in filter(replicas.replicas.__contains__, attempt.closed):
            replica, now = replicas.replicas[group], self._driver.clock.monotonic()
            status, applied = describe_replica(replica, self._driver), replica.group.applied_index
            status.closed = True
            groups = held_groups.held_by(replica, self._driver.groups[group])
            self._closed[group] = _Closed(replica, replicas.close(group), status, now, applied, groups)
        self._lost_changed()

    async def _own_snapshots(self) -> None:
        """Waits until each kept shard has its own snapshot, and so needs none of its closed sources."""
        replicas = self._core.local_replicas
        for group in list(replicas.replicas):
            until = self._driver.clock.monotonic() + SNAPSHOT_S
            while not replicas.has_own_snapshot(group):
                late = "see the node's log" if self._driver.clock.monotonic() > until else ""
                if why := self._driver.groups[group].stopped or self._driver.disk_shortage() or late:
                    raise error(Reason.CONDITION_FAILED, f"shard {group} cannot write a snapshot: {why}")
                replicas.snapshot(group)
                await asyncio.sleep(SNAPSHOT_POLL_S)

    async def _rebuild(self, entry: MapEntry, source: int, revision: int) -> None:
        old = await self._whole_state(source) if source else State()
        state, steps = old.recovered(*entry.range, revision)
        for _ in steps:
            await asyncio.sleep(0)
        await self._create(entry, state)
        if source and self._closed[source].replica.entry.range == entry.range:  # no attempt needs it again
            free_in_steps(old, self._driver.clock.monotonic, self._driver.call_later)
        log.warning("recovery.rebuilt group=%d from=%d keys=%d", entry.group, source, state.key_count)

    async def _whole_state(self, source: int) -> State:
        """Returns a closed shard's state after applying its whole log, which may all be committed."""
        closed = self._closed[source]
        state = closed.replica.state
        assert isinstance(state, State), "keys come from a shard"
        for index, term, data in closed.group.entries_after(closed.applied):
            state.apply_entry(data, (index, term))
            closed.applied = index
            await asyncio.sleep(0)
        return state

    async def _create(self, entry: MapEntry, state: ReplicaState) -> None:
        """Writes the snapshot of a new group, then its creation record."""
        assert self._driver.creation_record(entry.group) is None, "each attempt has ids of its own"
        writer, image = self._driver.store.begin(entry.group, *FIRST_POSITION), state.freeze()
        try:
            for chunk in image.chunks():
                writer.add(chunk)
                await self._on_file_thread(writer.write_job())
            await self._on_file_thread(writer.finish)
        finally:
            image.release()
            self._driver.files(writer.abort, lambda _: None)
        await self._durable(self._core.local_replicas.create_from(entry, state))

    def _finish(self) -> None:
        """Marks the recovery as finished once the new placement group's metadata has arrived.

        The node then executes placement orders again, and removes the closed replicas.
        """
        if self._attempt.finished or not self._attempt.incarnation:
            return
        finished = pb.RecoveryAttempt(finished=True)
        finished.MergeFrom(self._attempt)
        try:
            self._store(finished)
        except OSError as exc:  # the next metadata, or a restart, tries again
            log.warning("recovery.not_finished: %s", exc)
            return
        self._core.agent.obeys = True
        self._retire_closed()
        log.warning("recovery.finished plan=%s lost=%s", finished.plan, list(finished.lost))

    def _retire_closed(self) -> None:
        for group in sorted(self._closed, reverse=True):  # a target cannot be opened without its source
            self._driver.retire_group(group)
            free_in_steps(
                self._closed.pop(group).replica.state, self._driver.clock.monotonic, self._driver.call_later
            )
        for group in self._driver.store.groups():  # left by an attempt that wrote no creation record
            if self._driver.creation_record(group) is None and group not in self._driver.unfinished_copies():
                self._driver.files(partial(self._driver.store.remove_group, group), lambda _: None)

    # ---- waiting ---------------------------------------------------------------------------------------

    async def _durable(self, lsn: int) -> None:
        is_durable = asyncio.Event()
        self._driver.when_durable(lsn, is_durable.set)
        await is_durable.wait()

    async def _on_file_thread(self, job: Callable[[], object]) -> None:
        ends: asyncio.Queue[BaseException | None] = asyncio.Queue()
        self._driver.files(job, ends.put_nowait)
        if error := await ends.get():
            raise error


def describe_replica(replica: LocalReplica, driver: Driver) -> pb.SurvivingReplica:
    """Describes a replica for a recovery, including the unapplied log entries that a rebuild applies."""
    group = driver.groups[replica.entry.group]
    status = pb.SurvivingReplica(
        shard=shard_message(replica.entry),
        last_term=group.journal.last_term,
        last_index=group.journal.last_index,
        stopped=group.stopped,
    )
    try:
        if isinstance(replica, PlacementReplica):
            state = held_groups.whole_placement(replica, group)
            state.groups = {}
            status.chunks.extend(state.freeze().chunks() if state.epoch else ())
            return status
        rest = () if group.stopped else group.entries_after(group.applied_index)
        entries = [decode_entry(data) for _, _, data in rest if data[0] in (SEAL, SET_POLICY)]
    except UnknownEntryError as exc:
        status.stopped = f"its log has an entry that cannot be applied: {exc}"
        return status
    assert isinstance(replica, Shard), "a replica is of a shard or of the placement group"
    sealed, seals = replica.state.sealed, [entry.seal for entry in entries]
    for seal in filter(None, seals if sealed is None else [*seals, sealed.seal()]):
        status.targets.extend(seal_message(seal).targets)
    status.revision = replica.state.revision
    status.snapshot_bytes = replica.state.byte_count - RECORD_OVERHEAD * replica.state.key_count
    policies = [replica.state.policy, *filter(None, (entry.policy for entry in entries))]
    status.policy.CopyFrom(policy_message(max(reversed(policies), key=attrgetter("epoch"))))
    # A sealed group still looks up to date although its successors take the writes, so its age is not used.
    age_ms = group.age_ms() if sealed is None else None
    if age_ms is None and replica.state.stamp_ms:  # all earlier writes precede the last applied entry
        age_ms = driver.clock.wall_ms() - replica.state.stamp_ms
    if age_ms is not None and age_ms >= 0:
        status.age_ms = age_ms
    return status
