"""Describes as plain data what nodes store and send to each other: kinds of entries, messages and layouts."""

from __future__ import annotations

import pkgutil
import struct
from importlib import import_module
from typing import Any, Final

from tests.release import protocol_surface
from tests.release.comparing import differences

ADDED: Final[dict[str, int]] = {
    "enums holdfast_node.v1.Eviction EVICTION_EXPIRING": 9,
    "messages holdfast_node.v1.Head forgotten_version": 9,
    "messages holdfast_node.v1.Policy kept_bytes_max": 9,
    "messages holdfast_node.v1.SliceReport kept": 9,
    "shard entries kind 11, version 1": 9,
    "shard entries kind 12, version 1": 9,
    "messages holdfast.v1.DeviceRecord contact_s": 9,
    "messages holdfast_node.v1.Contacts": 9,
    "messages holdfast_node.v1.Page contacts": 9,
    "placement entries kind 17": 9,
    "placement entries kind 18": 9,
    "placement entries kind 19": 9,
    "messages holdfast_node.v1.PlacementQueueMerge": 9,
    "messages holdfast_node.v1.PlacementRows queued_merges": 9,
    "enums holdfast.v1.GroupRule.Change.State": 9,
    "messages holdfast.v1.DeviceRecord inheritance": 9,
    "messages holdfast.v1.DeviceRecord.Inheritance": 9,
    "messages holdfast.v1.DeviceRecord.Mark group": 9,
    "messages holdfast.v1.DeviceRecord.Mark has_run": 9,
    "messages holdfast.v1.DeviceSelection default_problems": 9,
    "messages holdfast.v1.DeviceRecord.Mark excused": 9,
    "messages holdfast.v1.CompareAndSet reserve": 9,
    "enums holdfast.v1.CompareAndSet.Reserve": 9,
    "messages holdfast.v1.OldMark": 9,
    "messages holdfast.v1.RolloutPlan group": 9,
    "messages holdfast.v1.RolloutPlan priority": 9,
    "messages holdfast_node.v1.RecoveryStep groups_of": 9,
    "messages holdfast_node.v1.RecoverySurvey groups": 9,
    "messages holdfast_node.v1.RecoverySurvey groups_revisions": 9,
    "messages holdfast_node.v1.RecoverySurvey.GroupsRevisionsEntry": 9,
    "messages holdfast_node.v1.RolloutSearch groups_revision": 9,
    "messages holdfast_node.v1.RolloutSearch has_stood": 9,
    "messages holdfast_node.v1.RolloutSearch rule": 9,
    "messages holdfast.v1.GroupRule": 9,
    "messages holdfast.v1.GroupRule.Change": 9,
    "messages holdfast.v1.GroupRules": 9,
    "messages holdfast.v1.GroupRulesUpdate": 9,
    "messages holdfast_node.v1.Chunk groups": 9,
    "messages holdfast_node.v1.ClusterMetadata groups_revisions": 9,
    "messages holdfast_node.v1.ClusterMetadata.GroupsRevisionsEntry": 9,
    "messages holdfast_node.v1.GroupsUpdate": 9,
    "messages holdfast_node.v1.NodeMessage groups_update": 9,
    "messages holdfast_node.v1.PlacementEditGroups": 9,
    "messages holdfast_node.v1.PlacementGroups": 9,
    "messages holdfast_node.v1.PlacementHead groups_revision": 9,
    "messages holdfast_node.v1.PlacementRows groups": 9,
    "messages holdfast_node.v1.PlacementSetGroups": 9,
    "messages holdfast_node.v1.ReplicaReport groups_revision": 9,
    "messages holdfast_node.v1.Report groups_revisions": 9,
    "messages holdfast_node.v1.Report.GroupsRevisionsEntry": 9,
}
"""What was added since the latest release -> the level from which nodes store or send it.

A key is a path as the failing test prints it, or its first words: "messages holdfast_raft.v1.Hello zone".
Empty this when a release is recorded.
"""

WITHOUT_LEVEL: Final = {
    "holdfast_node.v1.ReplicaReport.permanent_bytes",  # a placement leader of 0.7.0 ignores it
    # 0.7.0 keeps these unread.
    *(
        f"holdfast.v1.DeviceRecord.{it}"
        for it in ("former_homes", "leftovers", "copied_report", "refused_row")
    ),
    *(f"holdfast.v1.DeviceRecord.Trial.{it}" for it in ("confirmed_ms", "alive_ms", "diverged", "is_mute")),
    "holdfast.v1.RolloutPlan.mute_firmware",  # 0.7.0 takes all firmware to be mute
    "holdfast.v1.DeviceSelection.deleted_rows",  # a shard of 0.7.0 includes them, as that release does
    "holdfast.v1.DeviceSearch.home",  # a shard of 0.7.0 trusts copied reports, as that release does
    "holdfast_node.v1.RecoverySurvey.program_level",  # a coordinator of 0.7.0 ignores it
    # The node that a client calls converts or obeys these, and never stores them. They are part of the
    # public protocol, which has its own record.
    *(f"holdfast.v1.Operation.{name}_text" for name in ("key", "value", "prefix", "txn")),
    *(
        f"holdfast.v1.{kind}.{act}_device"
        for kind in ("Operation", "Result")
        for act in ("get", "update", "delete", "sync", "import", "step")
    ),
}
"""Fields that no node of the latest release can misread. They are left out of the description."""

WITH_PRESENCE: Final = {"holdfast.v1.Increment": "by", "holdfast.v1.Touch": "ttl_ms"}
"""Fields that have become `optional`. Every release applies an explicit 0 as it does an absent field.

They are described as the latest release has them. Empty this when a release is recorded.
"""

RETIRED: Final = (
    "holdfast_raft.v1.Confirm",
    "holdfast_raft.v1.ConfirmReply",
    "holdfast_raft.v1.GroupTerm",
    "holdfast_raft.v1.IndexReply",
    "holdfast_node.v1.ReadableBatch",
    "holdfast_node.v1.ReadableRun",
)
"""Messages that no release has stored, and that only nodes below the floor send or read.

They may go, with the fields that hold them. The numbers of those fields must be reserved. Empty this when a
release is recorded.
"""

OF_STANDING_ROLLOUTS: Final = {
    "holdfast.v1.DeviceRecord.Mark": (
        "covered",
        "knows_unsets",
        "owed_ms",
        "unproven",
        "is_suspect",
        "labels",
    ),
    "holdfast_node.v1.RolloutSearch": ("has_no_older_rivals",),
    "holdfast_node.v1.RolloutTally": ("due_ms",),
}
"""Fields that only the standing rollouts of the latest release use, and whose numbers are reserved.

Nodes refuse to serve those rollouts, and keep the fields of a mark as unknown ones until old_marks.py reads
them. Empty this when a release is recorded.
"""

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
    may_go = _dispensable(then)
    found = []
    for path, difference in differences(_as_keys(then), _as_keys(now | {"level": then["level"]})).items():
        is_assigned = difference.startswith("stored nothing") and _is_under(path, allowed)
        is_retired = difference.endswith("found nothing") and _is_under(path, may_go)
        if not is_assigned and not is_retired:
            found.append(f"{path}: {difference}")
    return found


def _is_under(path: str, parents: list[str]) -> bool:
    return any(f"{path} ".startswith(f"{parent} ") for parent in parents)


def _dispensable(then: Described) -> list[str]:
    """The paths of a record that only nodes below the floor need.

    A level's constant and its list of features are not formats. They may go, but may not change.
    """
    from holdfast._shared.floor import LEVEL_MIN  # not at the top, because a release's code imports this file

    paths = [f"messages {name}" for name in RETIRED]
    paths += [f"messages {message} {name}" for message, name in retired_fields(then)]
    paths += [
        f"messages {message} {name}" for message, names in OF_STANDING_ROLLOUTS.items() for name in names
    ]
    paths += [f"levels {name}" for name, level in then["levels"].items() if level <= LEVEL_MIN]
    return paths + [f"features {level}" for level in range(LEVEL_MIN + 1)]


def retired_fields(then: Described) -> list[tuple[str, str]]:
    """The message and the name of each field by which a message that stays holds a retired one."""
    return [
        (message, name)
        for message, fields in then["messages"].items()
        for name, field in fields.items()
        if field["type"] in RETIRED and message not in RETIRED
    ]


def _as_keys(value: Any) -> Any:
    """Gives each element of a list a path of its own, and an empty message too."""
    if isinstance(value, dict):
        return {key: _as_keys(inner) for key, inner in value.items()} or True
    return dict.fromkeys(map(str, value), True) if isinstance(value, list) else value


def _messages() -> Described:
    """The messages of nodes, devices' documents, rights and backups, with all messages and enums in them."""
    from holdfast.v1 import access_pb2 as access
    from holdfast.v1 import backup_pb2, cache_pb2, device_record_pb2

    modules = (m for p in PACKAGES for m in pkgutil.iter_modules(import_module(p).__path__, f"{p}."))
    files = [import_module(module.name).DESCRIPTOR for module in modules if module.name.endswith("_pb2")]
    files.append(device_record_pb2.DESCRIPTOR)
    waiting = [message for file in files for message in file.message_types_by_name.values()]
    waiting += [row.DESCRIPTOR for row in (access.User, access.Role, access.ApiToken, access.NamespaceAccess)]
    waiting.append(backup_pb2.Records.DESCRIPTOR)
    waiting.append(cache_pb2.Operation.DESCRIPTOR)  # a log holds it as bytes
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
    for name, field_name in WITH_PRESENCE.items():
        messages[name][field_name]["cardinality"] = "singular"
    return {"messages": dict(sorted(messages.items())), "enums": dict(sorted(enums.items()))}
