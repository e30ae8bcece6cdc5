"""Describes as plain data what nodes store: kinds of log entries, stored messages and layouts of bytes."""

from __future__ import annotations

import struct
from importlib import import_module
from typing import Any

from tests.release import protocol_surface

# Every message of these files is stored.
STORED_FILES = (
    "holdfast_node.v1.command_pb2",
    "holdfast_node.v1.placement_pb2",
    "holdfast_node.v1.snapshot_pb2",
    "holdfast.v1.device_record_pb2",
)

Described = dict[str, Any]


def describe() -> Described:
    """The highest feature level, and everything that a program of that level may write."""
    from holdfast_node import feature_levels
    from holdfast_node.cache.encoding import commands, snapshot
    from holdfast_node.cache.keyspace import bucket
    from holdfast_node.node import data_directory
    from holdfast_node.placement import commands as placement_commands
    from holdfast_node.placement import image
    from holdfast_raft.snapshots import files
    from holdfast_raft.wal import committed_index, records

    modules = (commands, snapshot, bucket, image, files, committed_index, records)
    return {
        "level": feature_levels.LEVEL_MAX,
        "features": {str(level): len(names) for level, names in feature_levels.FEATURES.items()},
        "shard entries": [f"kind {kind}, version {version}" for kind, version in sorted(commands._ENTRIES)],
        "placement entries": [f"kind {kind}" for kind in sorted(placement_commands._READERS)],
        "WAL records": {name: number for number, name in enumerate(records.KIND_NAMES)},
        "versions": {
            "data directory": data_directory.FORMAT,
            "placement entry": placement_commands.VERSION,
            "placement snapshot": [image.FORMAT, image.LEVEL_FORMAT],
            "shard snapshot": [snapshot.FORMAT, snapshot.SIFTING_FORMAT, snapshot.LEVEL_FORMAT],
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


def _messages() -> Described:
    """The stored messages with all messages and enums in them."""
    from holdfast.v1 import access_pb2 as access

    files = (import_module(name).DESCRIPTOR for name in STORED_FILES)
    waiting = [message for file in files for message in file.message_types_by_name.values()]
    waiting += [row.DESCRIPTOR for row in (access.User, access.Role, access.ApiToken, access.NamespaceAccess)]
    messages: Described = {}
    enums: Described = {}
    while waiting:
        message = waiting.pop()
        if message.full_name not in messages:
            messages[message.full_name] = {f.name: protocol_surface.field_of(f) for f in message.fields}
            waiting += [field.message_type for field in message.fields if field.message_type]
            kinds = (field.enum_type for field in message.fields if field.enum_type)
            enums |= {kind.full_name: protocol_surface.values_of(kind) for kind in kinds}
    return {"messages": dict(sorted(messages.items())), "enums": dict(sorted(enums.items()))}
