"""Repairs a stopped node's damaged data directory, so that the node can take part in a recovery.

For each replica, the salvage keeps the newest readable snapshot and the log entries that follow it. It also
stores an unfinished recovery that has closed every group. The node therefore neither votes nor serves with
the remaining data, and `holdfast recover` rebuilds each key range from the best replica on any node, under a
new incarnation.

Invariants:
- The recovery is durable before anything else changes. An interrupted run can be retried.
- The original files are preserved in a separate folder.
- A directory without damage is refused.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from holdfast._shared import system
from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.node.intact_log import holds
from holdfast_raft.platform.disk import Disk
from holdfast_raft.platform.file_disk import FileDisk, ReadOnlyDisk
from holdfast_raft.snapshots import files as snapshot_files
from holdfast_raft.snapshots.files import SnapshotInfo, newest_readable, stored_indexes
from holdfast_raft.wal import committed_index
from holdfast_raft.wal.committed_index import CommittedEntry, CommittedIndexes
from holdfast_raft.wal.records import OVERHEAD_BYTES, Created, GroupState, LogShortened, WalDamaged
from holdfast_raft.wal.recovery import SEGMENT_BYTES_MIN
from holdfast_raft.wal.replay import GroupReplay, replay_wal
from holdfast_raft.wal.salvage import salvage_wal
from holdfast_raft.wal.wal import FOLDER, Wal, WalOptions, prepare_folder

from holdfast_node.access.table import RECOVERED
from holdfast_node.node.access_sync import stored_table
from holdfast_node.node.data_directory import NODE, DataDirectory, DirectoryRefusedError
from holdfast_node.node.migration import store_floor
from holdfast_node.placement import node_messages
from holdfast_node.placement.node_messages import ClusterMetadata, ReplicaDescriptor
from holdfast_node.recovery.survivor import stored_attempt
from holdfast_node.v1 import recovery_pb2 as pb


class SalvagedReplica(NamedTuple):
    """What could be salvaged of one replica.

    Attributes:
        last_index: The last log index that is kept, or None if nothing is.
        noted_index: An index that the replica is known to have had once, or 0 if unknown.
    """

    group: int
    namespace: str
    last_index: int | None
    noted_index: int


def salvage(path: Path, aside: Path, *, dry_run: bool) -> list[SalvagedReplica]:
    """Repairs a damaged data directory so that it can join a recovery, and returns what was kept.

    The original files are preserved in `aside`, a new folder in `path`. Raises DirectoryRefusedError or
    OSError.
    """
    known = DataDirectory.peek(path)
    if known is None:
        raise DirectoryRefusedError(f"{path} has no {NODE}: without it, nothing can be salvaged")
    shape = DataDirectory.peek_shape(path)
    with (
        _for_owner(path, aside),
        DataDirectory.open(
            path, cluster_id=known.cluster_id, node=known.node, shape=shape, init=False
        ) as directory,
    ):
        salvaged = _Salvage(directory)
        if not salvaged.is_needed():
            raise DirectoryRefusedError(
                f"the WAL and the snapshots in {path} are not damaged, so there is nothing to salvage: start"
                " the node. If it was salvaged before, continue with `holdfast recover plan`"
            )
        if not dry_run:
            salvaged.store(aside)
        return salvaged.replicas()


class _Salvage:
    """Works out what can be saved from a damaged data directory. Only `store` changes files."""

    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self._disk = disk = ReadOnlyDisk(directory.path)
        wal_id = bytes.fromhex(directory.wal_id)
        self._wal_salvage = salvage_wal(disk, FOLDER, wal_id)
        self._logs = self._wal_salvage.replay.groups
        self._committed = CommittedIndexes.read(disk, wal_id)
        self._indexes = stored_indexes(disk)
        self._snapshots = {group: newest_readable(disk, group) for group in self._indexes}
        self._metadata = _saved_metadata(directory)
        for entry in self._metadata.map.shards if self._metadata is not None else ():
            snapshot = self._snapshots.get(entry.group)
            if snapshot is not None and entry.group not in self._logs:
                self._logs[entry.group] = GroupReplay(GroupState(_creation_record(entry, snapshot)))
        self._groups = sorted(group for group, log in self._logs.items() if log.state.is_replica)
        for group in self._groups:  # sources come before their targets
            if not self._restart(group):
                self._logs[group].state.retire()
                self._logs[group].prune()

    def _created(self, group: int) -> Created:
        created = self._logs[group].state.created
        assert created is not None, "it is a replica"
        return created

    def _restart(self, group: int) -> bool:
        """Trims a log to the entries that follow its snapshot, and returns whether the replica can open."""
        log, created, snapshot = self._logs[group], self._created(group), self._snapshots.get(group)
        if snapshot is not None:
            self._wal_salvage.restart_log(log, snapshot.index, snapshot.term)
            return log.state.last >= created.base_index  # a former copy needs its source's entries
        if log.state.starts_at_snapshot:
            return False
        self._wal_salvage.restart_log(log, created.base_index, created.base_term)
        sources = node_messages.decode_descriptor(created.about).sources
        has_sources = bool(sources) and all(self._has_entry(each.group, each.index) for each in sources)
        return has_sources or not created.inherits_state

    def _has_entry(self, group: int, index: int) -> bool:
        log = self._logs.get(group)
        return log is not None and log.state.is_replica and log.state.last >= index

    def is_needed(self) -> bool:
        """Returns whether the directory is so damaged that the node would refuse to start."""
        try:
            self._directory.check_wal(self._disk, replay_wal(self._disk, FOLDER))
        except WalDamaged, LogShortened, FileNotFoundError:
            return self._directory.has_replicas
        return any(self._logs[g].state.retired or self._unreadable_indexes(g) for g in self._groups)

    def _unreadable_indexes(self, group: int) -> list[int]:
        """Returns the indexes of the snapshots that are newer than the one that is kept."""
        kept = self._snapshots.get(group)
        return [index for index in self._indexes.get(group, ()) if kept is None or index > kept.index]

    def replicas(self) -> list[SalvagedReplica]:
        """Returns every replica that the WAL still knows or that has a snapshot."""
        salvaged = []
        for group in self._groups:
            state, committed = self._logs[group].state, self._committed.get(group)
            namespace = node_messages.decode_descriptor(self._created(group).about).namespace
            last_index = state.last if state.is_replica else None
            salvaged.append(
                SalvagedReplica(group, namespace, last_index, committed.index if committed else 0)
            )
        return salvaged

    def store(self, aside: Path) -> None:
        """Writes the salvaged state to the directory. Raises DirectoryRefusedError or OSError."""
        disk = FileDisk(self._directory.path)
        self._check_disk_space(disk)
        self._close_all_groups()
        _keep_originals(self._directory.path, aside)
        store = snapshot_files.SnapshotStore(disk)
        for group in self._groups:
            for index in self._unreadable_indexes(group):
                store.remove(group, index)
        prepare_folder(disk)
        with closing(Wal(disk, WalOptions(segment_bytes=SEGMENT_BYTES_MIN), self._wal_salvage.replay)) as wal:
            disk.sync_dir(FOLDER)
            self._replace_committed_indexes(disk, wal.wal_id)

    def _check_disk_space(self, disk: Disk) -> None:
        entries = (entry for log in self._logs.values() for entry in log.entries.values())
        needed = 2 * SEGMENT_BYTES_MIN + sum(len(entry.data) + OVERHEAD_BYTES for entry in entries)
        if needed > disk.free_bytes():
            raise DirectoryRefusedError(
                f"the new WAL needs {needed >> 20} MiB in {self._directory.path}, and"
                f" {disk.free_bytes() >> 20} MiB are free: make room, and run this again"
            )

    def _close_all_groups(self) -> None:
        directory = self._directory
        store_floor(directory)  # a release that knows no recovery would run the groups again
        table = stored_table(directory)
        published = pb.RecoveryAttempt.FromString(table.rows.get(RECOVERED, b"") if table else b"")
        earlier = max(stored_attempt(directory), published, key=lambda attempt: attempt.incarnation)
        heard = self._metadata.incarnation if self._metadata is not None else 0
        known = max(directory.cluster_incarnation, heard, earlier.incarnation)
        # The incarnation must be above the running cluster's, whose metadata would otherwise finish the
        # attempt, and below that of any recovery without this node.
        incarnation = (known or 1000 * system.wall_ms()) + 1
        attempt = pb.RecoveryAttempt(
            plan=f"{incarnation & 0xFFFF_FFFF:08x}",
            incarnation=incarnation,
            lost=earlier.lost,
            lost_addresses=earlier.lost_addresses,
            closed=sorted({*self._logs, *self._committed, *self._indexes}),
        )
        directory.save_recovery(attempt.SerializeToString())

    def _replace_committed_indexes(self, disk: Disk, wal_id: bytes) -> None:
        """Rewrites the file of committed indexes, keeping the ones that still hold.

        They tell the recovery plan how old a replica is.
        """
        if committed_index.PATH in disk.names(""):
            disk.unlink(committed_index.PATH)
        with closing(CommittedIndexes.open(disk, wal_id)) as indexes:
            for group, committed in self._committed.items():
                if self._is_true(group, committed):
                    indexes.record(group, *committed)
            indexes.write()

    def _is_true(self, group: int, committed: CommittedEntry) -> bool:
        return self._has_entry(group, committed.index) and holds(self._logs[group], [], committed)


def _saved_metadata(directory: DataDirectory) -> ClusterMetadata | None:
    try:
        message = node_messages.decode(DataDirectory.peek_metadata(directory.path) or b"")
    except node_messages.UnreadableMessage:
        return None
    return message if isinstance(message, ClusterMetadata) else None


def _creation_record(entry: MapEntry, snapshot: SnapshotInfo) -> Created:
    """Reconstructs the creation record of a shard that the WAL no longer knows."""
    members = tuple(replica.node for replica in entry.replicas)
    descriptor = ReplicaDescriptor(entry.namespace, *entry.range, members, units=entry.units)
    about = node_messages.encode_descriptor(descriptor)
    return Created(entry.group, members, snapshot.index, snapshot.term, snapshot_crc=0, about=about)


def _keep_originals(path: Path, aside: Path) -> None:
    """Preserves the original files in `aside`.

    Hard links are used because they take no space, and these files are only ever replaced, never modified.
    """
    aside.mkdir(mode=0o700)
    for name in (FOLDER, snapshot_files.FOLDER):
        if (path / name).is_dir():
            shutil.copytree(path / name, aside / name, copy_function=_link_or_copy)
    if (path / committed_index.PATH).exists():
        _link_or_copy(str(path / committed_index.PATH), str(aside / committed_index.PATH))


def _link_or_copy(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except OSError:
        shutil.copy2(source, target)


@contextmanager
def _for_owner(path: Path, aside: Path) -> Iterator[None]:
    """Gives the files that the block creates to the node's user, if the block runs as root."""
    owner = (path / NODE).stat()
    try:
        yield
    finally:
        if os.geteuid() == 0:
            nested = (file for name in (FOLDER, aside.name) for file in (path / name).rglob("*"))
            for file in (*path.iterdir(), *nested):
                if file.lstat().st_uid == 0 and file.name != "lost+found":
                    os.chown(file, owner.st_uid, owner.st_gid, follow_symlinks=False)
