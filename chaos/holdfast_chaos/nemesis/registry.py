"""All nemeses by name, and what each needs."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from holdfast_chaos.nemesis import (
    admin_actions,
    client_crash,
    compaction,
    connections,
    damage,
    disks,
    freeze,
    interrupted_moves,
    kills,
    late_messages,
    partitions,
    pauses,
    returning_leader,
)
from holdfast_chaos.nemesis.fault_context import Nemesis
from holdfast_chaos.nemesis.maintenance import hosts, upgrades

NEMESES: Final[Mapping[str, Nemesis]] = {
    "kill-one": kills.kill_one,
    "kill-leader": kills.kill_leader,
    "kill-isolated": kills.kill_isolated_leader,
    "kill-majority": kills.kill_majority,
    "kill-all": kills.kill_all,
    "crash-loop": kills.crash_loop,
    "rolling-restart": kills.rolling_restart,
    "pause-leader": pauses.pause_leader,
    "pause-follower": pauses.pause_follower,
    "pause-all-but-one": pauses.pause_all_but_one,
    "lead-again": returning_leader.lead_again,
    "isolate-leader": partitions.isolate_leader,
    "isolate-briefly": partitions.isolate_briefly,
    "partition-halves": partitions.partition_halves,
    "partition-ring": partitions.partition_ring,
    "partition-bridge": partitions.partition_bridge,
    "partition-one-way": partitions.partition_one_way,
    "partition-flapping": partitions.partition_flapping,
    "partition-clients": partitions.partition_clients,
    "late-orders": late_messages.late_orders,
    "late-votes": late_messages.late_votes,
    "delay": connections.delay,
    "reset": connections.reset,
    "half-open": connections.half_open,
    "slow-disk": disks.slow_disk,
    "slow-disks": disks.slow_disks,
    "hung-disk": disks.hung_disk,
    "lost-directory": disks.lost_directory,
    "fsync-error": disks.fsync_error,
    "disk-full": disks.disk_full,
    "power-loss": disks.power_loss,
    "freeze": freeze.freeze,
    "failpoint": disks.failpoint,
    "compaction": compaction.compaction,
    "clock-jump": disks.clock_jump,
    "clock-drift": disks.clock_drift,
    "torn-tail": damage.torn_tail,
    "bit-flip-wal": damage.bit_flip_wal,
    "bit-flip-snapshot": damage.bit_flip_snapshot,
    "wiped-disk": damage.wiped_disk,
    "transfer-leader": admin_actions.transfer_leader,
    "reshape": admin_actions.reshape,
    "take-back": admin_actions.take_back,
    "move-placement": admin_actions.move_placement,
    "kill-receiver": interrupted_moves.kill_receiver,
    "isolate-sender": interrupted_moves.isolate_sender,
    "drain": admin_actions.drain,
    "client-crash": client_crash.client_crash,
    "rotate-certificate": hosts.rotate_certificate,
    "replace-ca": hosts.replace_ca,
    "move-node": hosts.move_node,
    "upgrade": upgrades.upgrade,
    "downgrade": upgrades.downgrade,
    "finalize": upgrades.finalize,
}
NEEDS_HOSTS: Final = frozenset({"rotate-certificate", "replace-ca", "move-node"})
NEEDS_A_RELEASE: Final = frozenset({"upgrade", "downgrade", "finalize"})
MAINTENANCE: Final = NEEDS_HOSTS | NEEDS_A_RELEASE
"""The nemeses that run only if they are named explicitly, and never overlap another fault."""
NEEDS_PROXIES: Final = frozenset(
    {"delay", "reset", "half-open", "late-orders", "late-votes", "kill-receiver", "isolate-sender"}
)
"""The nemeses that hold, delay or end single streams, which the hosts' firewall cannot do."""
MOVES_SHARDS: Final = frozenset(
    {
        "upgrade",
        "downgrade",
        "reshape",
        "lead-again",
        "take-back",
        "late-orders",
        "kill-receiver",
        "isolate-sender",
        "drain",
        "wiped-disk",
        "torn-tail",
        "bit-flip-wal",
        "bit-flip-snapshot",
    }
)
"""The nemeses after which a key may belong to a different group."""
REPLICAS: Final = 3
"""The number of replicas of every shard."""
NEEDS_A_SPARE: Final = frozenset({"drain", "take-back", "move-placement", "kill-receiver", "isolate-sender"})
"""The nemeses that need more nodes than a shard has replicas.

`take-back` is one of them because splits are too quick to cancel.
"""
FILLS_HISTORY: Final = frozenset(
    {"compaction", "disk-full", "failpoint", "bit-flip-snapshot", "upgrade", "downgrade"}
)
"""The nemeses that write so much that a shard's history may drop changes needed to check watches."""
NEEDS_UNSYNCED_DISK: Final = frozenset({"power-loss", "freeze"})
"""The nemeses that need disks that keep only synced data."""
NEEDS_CONTROL: Final = NEEDS_UNSYNCED_DISK | frozenset(
    {
        "slow-disk",
        "slow-disks",
        "hung-disk",
        "lost-directory",
        "fsync-error",
        "disk-full",
        "clock-jump",
        "clock-drift",
        "failpoint",
    }
)
"""The nemeses that control a node's disk or wall clock, and therefore need `holdfast_chaos.node`."""


def fitting(names: Iterable[str], nodes: int, *, on_hosts: bool = False) -> tuple[str, ...]:
    """Returns the nemeses in `names` that a cluster of this size and kind supports."""
    names = (name for name in names if not (on_hosts and name in NEEDS_PROXIES))
    return tuple(name for name in names if nodes > REPLICAS or name not in NEEDS_A_SPARE)
