"""Describes as plain data what nodes store and send to each other: kinds of entries, messages and layouts."""

from __future__ import annotations

import pkgutil
import struct
from importlib import import_module
from typing import Any, Final

from tests.release import protocol_surface
from tests.release.comparing import differences

ADDED: Final[dict[str, int]] = {
    "messages holdfast.v1.DeviceAnswer": 8,
    "messages holdfast.v1.DeviceRecord.Receipt outcome": 8,
    "messages holdfast.v1.DeviceRecord.Receipt version": 8,
    "messages holdfast.v1.Operation answer": 8,
    "messages holdfast.v1.Delete kept_version": 8,
    "messages holdfast.v1.DeviceRules": 8,
    "messages holdfast.v1.OwningTable": 8,
    "messages holdfast_node.v1.NamespaceMetadata device_rules": 8,
    "messages holdfast_node.v1.PlacementNamespace device_rules": 8,
    "messages holdfast_node.v1.PlacementSetNamespace device_rules": 8,
    "messages holdfast_node.v1.Policy device_rules": 8,
    "messages holdfast_node.v1.Report unsettled_rules": 8,
    "messages holdfast.v1.IndexedPaths": 8,
    "messages holdfast_node.v1.NamespaceMetadata indexed_paths": 8,
    "messages holdfast_node.v1.PlacementNamespace indexed_paths": 8,
    "messages holdfast_node.v1.PlacementSetNamespace indexed_paths": 8,
    "messages holdfast.v1.DeviceSearch marks": 8,
    "messages holdfast.v1.DeviceSearch may_use_index": 8,
    "messages holdfast.v1.DeviceSearch only_marked": 8,
    "messages holdfast.v1.DeviceSearch rollout": 8,
    **{
        f"messages holdfast.v1.DeviceRecord.Mark {name}": 8
        for name in ("covered", "has_refused", "is_suspect", "knows_unsets", "labels", "owed_ms", "unproven")
    },
    "messages holdfast.v1.DeviceRecord row_deleted": 8,
    "messages holdfast.v1.DeviceRecord row_has_labels": 8,
    # These travel between nodes only inside DeviceSearch.rollout and its tally.
    "messages holdfast.v1.RolloutDevice": 8,
    "messages holdfast.v1.RolloutPlan": 8,
    "messages holdfast_node.v1.RolloutSearch": 8,
    "messages holdfast_node.v1.RolloutSearch.Home": 8,
    "messages holdfast_node.v1.RolloutTally": 8,
    **{f"messages holdfast_node.v1.RolloutTally.{name}Entry": 8 for name in ("Counts", "Ranks", "Unmarked")},
}
"""What was added since the latest release -> the level from which nodes store or send it.

A key is a path as the failing test prints it, or its first words: "messages holdfast_raft.v1.Hello zone".
Empty this when a release is recorded.
"""

WITHOUT_LEVEL: Final = {
    # The node that a client calls converts or obeys these. It never stores them, and forwards a device's
    # operation only to a node whose welcome has `writes_devices`.
    *(f"holdfast.v1.Operation.{name}_text" for name in ("key", "value", "prefix", "txn")),
    *(
        f"holdfast.v1.{kind}.{act}_device"
        for kind in ("Operation", "Result")
        for act in ("get", "update", "delete", "sync", "import", "step")
    ),
    "holdfast_node.v1.RawStreamRequest.forward",
    "holdfast_node.v1.RawStreamRequest.text",
    # Only a node that knows it asks for it.
    "holdfast_node.v1.RawWatchResponse.token",
    "holdfast_node.v1.RawStreamRequest.sent_at_ms",
    # Hints that are never stored. An earlier release skips them, and their absence means "not known".
    "holdfast_node.v1.MemoryReport.unpacked_kept_bytes",
    "holdfast_node.v1.ReplicaReport.memory_bytes",
    "holdfast_node.v1.Report.reached_nodes",
    "holdfast_raft.v1.HeartbeatReplies.reached_nodes",
    "holdfast_raft.v1.HeartbeatReplies.is_unfit",
}
"""Fields that no node of an earlier release can misread. They are left out of the description."""

# Every message of these packages is stored or sent to peers.
PACKAGES: Final = ("holdfast_node.v1", "holdfast_raft.v1")

Described = dict[str, Any]


def describe() -> Described:
    """The highest feature level, and everything that a program of that level may write."""
    from holdfast._shared.documents import connections, home
    from holdfast_node import feature_levels
    from holdfast_node.cache.encoding import commands, snapshot
    from holdfast_node.cache.keyspace import keyspace, page, record
    from holdfast_node.cache.queues import change_queue, marks
    from holdfast_node.monitoring import read_sample
    from holdfast_node.node import data_directory
    from holdfast_node.placement import commands as placement_commands
    from holdfast_node.placement import image
    from holdfast_raft.snapshots import files
    from holdfast_raft.transport import stream
    from holdfast_raft.wal import committed_index, records

    modules = (commands, snapshot, record, page, change_queue, marks, keyspace, home, connections, image)
    modules += (files, committed_index, records, stream, read_sample)
    return {
        "level": feature_levels.LEVEL_MAX,
        "features": {str(level): len(names) for level, names in feature_levels.FEATURES.items()},
        "levels": {name: level for name, level in vars(feature_levels).items() if name.endswith("_LEVEL")},
        "shard entries": [f"kind {kind}, version {version}" for kind, version in sorted(commands._ENTRIES)],
        "placement entries": [f"kind {kind}" for kind in sorted(placement_commands._READERS)],
        "WAL records": {name: number for number, name in enumerate(records.KIND_NAMES)},
        "versions": {
            "data directory": data_directory.FORMAT,
            "placement entry": placement_commands.VERSION,
            "placement snapshot": [image.FORMAT, image.LEVEL_FORMAT],
            "shard snapshot": [
                snapshot.FORMAT,
                snapshot.SIFTING_FORMAT,
                snapshot.LEVEL_FORMAT,
                snapshot.XXH3_FORMAT,
            ],
            "files": [records.MAGIC.hex(), files._MAGIC.hex(), committed_index._MAGIC.hex()],
        },
        "layouts": sorted(
            {
                each.format
                for module in modules
                for each in vars(module).values()
                if type(each) is struct.Struct
            }
        ),
        **_messages(),
    }


def unassigned(then: Described, now: Described, added: dict[str, int]) -> list[str]:
    """What differs from the record `then`, and does not belong to a level above that of the record."""
    later = range(then["level"] + 1, now["level"] + 1)
    allowed = [path for path, level in added.items() if level in later]
    allowed += [f"features {level}" for level in later]
    allowed += [f"levels {name}" for name, level in now["levels"].items() if level in later]
    return [
        f"{path}: {difference}"
        for path, difference in differences(_as_keys(then), _as_keys(now | {"level": then["level"]})).items()
        if not (
            difference.startswith("stored nothing") and any(f"{path} ".startswith(f"{a} ") for a in allowed)
        )
    ]


def _as_keys(value: Any) -> Any:
    """Gives each element of a list a path of its own, and an empty message too."""
    if isinstance(value, dict):
        return {key: _as_keys(inner) for key, inner in value.items()} or True
    return dict.fromkeys(map(str, value), True) if isinstance(value, list) else value


def _messages() -> Described:
    """The messages of nodes, devices' documents, rights and backups, with all messages and enums in them."""
    from holdfast.v1 import access_pb2 as access
    from holdfast.v1 import backup_pb2, device_record_pb2

    modules = (m for p in PACKAGES for m in pkgutil.iter_modules(import_module(p).__path__, f"{p}."))
    files = [import_module(module.name).DESCRIPTOR for module in modules if module.name.endswith("_pb2")]
    files.append(device_record_pb2.DESCRIPTOR)
    waiting = [message for file in files for message in file.message_types_by_name.values()]
    waiting += [row.DESCRIPTOR for row in (access.User, access.Role, access.ApiToken, access.NamespaceAccess)]
    waiting.append(backup_pb2.Records.DESCRIPTOR)
    messages: Described = {}
    enums: Described = {}
    while waiting:
        message = waiting.pop()
        if message.full_name not in messages:
            fields = [field for field in message.fields if field.full_name not in WITHOUT_LEVEL]
            messages[message.full_name] = {field.name: protocol_surface.field_of(field) for field in fields}
            waiting += [field.message_type for field in fields if field.message_type]
            kinds = (field.enum_type for field in fields if field.enum_type)
            enums |= {kind.full_name: protocol_surface.values_of(kind) for kind in kinds}
    return {"messages": dict(sorted(messages.items())), "enums": dict(sorted(enums.items()))}
