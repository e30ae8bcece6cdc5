"""Compares a WAL with the other files of its directory, which can show that it once held more.

A WAL that has lost its end, or is an older copy, can look whole. A replica with such a log must not vote:
with a replica that lags, it would elect a leader that lacks acknowledged writes.

Invariants:
- No crash or power loss leaves files that these checks refuse. The simulator runs them at every start.
- They only read, and run before the WAL is opened. So a start that was refused is refused again, and
  succeeds once the right files are back.

Source: docs/internals/replication.md#a-log-that-has-become-shorter.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from holdfast_raft.platform.disk import Disk, describe_path
from holdfast_raft.snapshots.files import FOLDER, stored_indexes
from holdfast_raft.wal.committed_index import PATH, CommittedEntry, CommittedIndexes
from holdfast_raft.wal.inspect import WalCheck, first_wal_id, verify
from holdfast_raft.wal.records import LogShortened
from holdfast_raft.wal.replay import GroupReplay, Replay


def check_log(
    replay: Replay, committed: Mapping[int, CommittedEntry], snapshots: Mapping[int, list[int]]
) -> None:
    """Raises LogShortened if the stored commit indexes or snapshots show that the WAL once held more.

    `committed` comes from `CommittedIndexes.read`, and `snapshots` from `stored_indexes`.

    The commit index of an unknown group proves nothing yet, because a crash can leave it without the creation
    record of the group and of its sources. No replica of that group can vote before
    `Replicas.stop_if_shortened` has checked it.
    """
    replicas = {group: log for group, log in replay.groups.items() if log.state.is_replica}
    for group, log in replicas.items():
        _check_snapshots(group, log, snapshots.get(group, []))
    for group, log in replicas.items():
        entry = committed.get(group)
        if entry is not None and not holds(log, snapshots.get(group, []), entry):
            raise LogShortened(
                f"the WAL has lost synced entries: the file `{PATH}` proves that it held entry {entry.index}"
                f" of term {entry.term} of group {group},"
                f" but that log now ends at {log.state.last} without it"
            )


def verify_log(disk: Disk) -> WalCheck:
    """Checks whether a node would start with its WAL, and adds recovery advice if not. This blocks."""
    # The node may be running, and so may record newer entries and replace snapshots while the WAL is read.
    committed = CommittedIndexes.read(disk, first_wal_id(disk))
    earlier = stored_indexes(disk)

    def compare(replay: Replay) -> None:
        if not replay.chain:
            raise LogShortened("the WAL is lost: it has no segment")
        snapshots = {group: [*earlier.get(group, ()), *now] for group, now in stored_indexes(disk).items()}
        check_log(replay, committed, snapshots)

    result = verify(disk, check=compare)
    if result.ok:
        return result
    return replace(result, damage=f"{result.damage}. {recovery_advice(describe_path(disk, ''))}")


def holds(log: GroupReplay, snapshots: list[int], entry: CommittedEntry) -> bool:
    """Returns whether a replica's log or snapshots contain an entry that was recorded as committed.

    An entry is recorded only when it is durable here. But that may be in a leader's snapshot, or as the
    position at which the replica was created, before the WAL has the record of either.
    """
    assert log.state.created is not None, "it is a replica"
    if entry.index <= max(log.state.created.base_index, log.state.base_index, *snapshots):
        return True
    stored = log.entries.get(entry.index)
    return stored is not None and stored.term == entry.term


def _check_snapshots(group: int, log: GroupReplay, snapshots: list[int]) -> None:
    """Raises LogShortened if the snapshot at the log's base is missing.

    That snapshot is removed only when the record of a later base is durable.
    """
    base = log.state.base_index
    if not log.state.starts_at_snapshot or base in snapshots:
        return
    if snapshots and max(snapshots) > base:
        raise LogShortened(
            f"the WAL has lost synced records: it continues group {group} from a snapshot at index {base},"
            f" which this node has since replaced by the one at {max(snapshots)}"
        )
    raise LogShortened(f"the snapshot of group {group} at index {base} is missing in {FOLDER}/{group}")


def recovery_advice(directory: object) -> str:
    """Returns advice for the operator of a node whose WAL or snapshots are damaged."""
    return (
        "This node promised to keep that data, so it does not start without it. If you have the files"
        " exactly as they were when it stopped, restore them; an older copy does not help. Otherwise start"
        " all other nodes, and run `holdfast cluster health`. If every shard has a majority without this"
        f" node, run `holdfast node reset --data {directory}`: it sets the directory aside, so the node can"
        " join as a new one. If a shard has no majority without it, as in a cluster of one node, run"
        f" `holdfast node reset --data {directory} --salvage`: it keeps what can still be read, and prints"
        " the next steps"
    )
