"""The bytes of placement's commands, snapshots and messages between nodes are those of 0.3.0.

Each kind has an example with every field set, and one with none. The code of 0.3.0 wrote golden_bytes.json:
never change a line of it. A new field gets an example and a line of its own.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import get_args

import pytest
from holdfast._shared.documents.groups import GroupChange, GroupRule, Groups, State
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.units import Units
from holdfast_node.access.table import AccessTable
from holdfast_node.cache.group_rules import Update
from holdfast_node.cache.policy import Consumer, Eviction, Mirror
from holdfast_node.cache.results import QueueStats
from holdfast_node.cache.seal import Abort, OtherSource, Seal, Sealed, Target
from holdfast_node.namespace_limits import Limits
from holdfast_node.placement import commands as c
from holdfast_node.placement import node_messages as m
from holdfast_node.placement.cluster import Namespace, Node, PlannerRule, Planning, StoredShard
from holdfast_node.placement.content import Content
from holdfast_node.placement.image import Builder, chunks_of
from holdfast_node.placement.plan import Kind, Part, Phase, Plan, Shape, Source

LABELS = (("disk", "nvme"), ("rack", "r1"))
CONSUMER = Consumer(1, "c", b"p", 2, True, True, 3, True, 4)
MIRROR = Mirror(1, "peer", 2, 3, True, 4)
NODE = Node(1, "a:1", "a:2", "z", LABELS, 2, 3, 4, True, True, True, 5)
SPACE = Namespace(
    "n", 1, Eviction.NOEVICT, True, 3, 4, b":", True, Limits(5, 6, 7, 8, 9), "lru", (CONSUMER,), MIRROR, 10
)
ROW = StoredShard(1, "n", b"a", b"b", (2, 3), 4, 5, 6, True)
PART, TARGET, OTHER = Part(b"a", b"b", (2, 1)), Target(7, b"a", b"b", (2, 1)), OtherSource(4, 5, 6)
PLANNING = Planning(frozenset((PlannerRule.DRAIN, PlannerRule.MERGE)), 1, 2, 3, 4, 5, 6, 7, 8)
UNITS = Units(2, b":", hashed=True)
MAP = ShardMap(4, [Shard("n", KeyRange(b"", b""), 2, 3, (Replica(1, "a:1"),), 1, UNITS)])
MEMORY = m.MemoryReport(1, 2, 3, 4, 5, True, 6, 7, (8, 9))
QUEUE = QueueStats(1, 2, 3, 4, 5, 0.5, 6, 7)
REPLICA = m.ReplicaReport(1, True, 2, 3, 4, 5, 6, True, -7, True, 8, 9, 10, b"m", b"n", b"h", 4, (QUEUE,))
SLICE = m.SliceReport(1, 2, 3, 4, 5, True, True, 6, 7, 8)
GROUPS = Groups(
    (GroupRule("g", "p", "{}", -1, "{}", (GroupChange(1, "r", "{}", State.TRYING, 2),), 3, 4),), 4, True
)

NO_NODE = Node(0, "", weight=0)
NO_SPACE = Namespace("", 0, replicas=0, unit_separator=b"")
NO_ROW = StoredShard(0, "", b"", b"", (), 0)
NO_PART, NO_TARGET = Part(b"", b"", ()), Target(0, b"", b"", ())
NO_CONSUMER = Consumer(0, "", copies=False, bytes_max=0)

COMMANDS = {
    "bootstrap": c.Bootstrap((NODE,), (SPACE,), (ROW,), (1, 2), 4, 5, True),
    "bootstrap, none": c.Bootstrap((), (), (), ()),
    "bootstrap, empty parts": c.Bootstrap((NO_NODE,), (NO_SPACE,), (NO_ROW,), ()),
    "join": c.JoinNode("a:1", 1, 2, "a:2", "z", LABELS, 3, 4, 5),
    "join, none": c.JoinNode("", 0),
    "add": c.AddNode("a:1", "z", LABELS, 1),
    "add, none": c.AddNode(""),
    "set node": c.SetNode(1, 2, True, 3, "z", LABELS, ("old",)),
    "set node, zeros": c.SetNode(0, 0, False, 0, ""),
    "set node, none": c.SetNode(0),
    "remove": c.RemoveNode(1),
    "remove, none": c.RemoveNode(0),
    "create": c.CreateNamespace(SPACE, (PART, NO_PART), True),
    "create, one limit": c.CreateNamespace(NO_SPACE._replace(limits=Limits(keys=1)), ()),
    "create, none": c.CreateNamespace(NO_SPACE, ()),
    "set": c.SetNamespace(
        "n", 1, Eviction.NOEVICT, True, 3, {"keys": 4, "watches": 5}, "lru", CONSUMER, "d", MIRROR,
        MIRROR._replace(role=2), 6,
    ),
    "set, zeros": c.SetNamespace(
        "", 0, None, False, 0, {"keys": 0}, "", NO_CONSUMER, "", Mirror(), Mirror(), 0
    ),
    "set, none": c.SetNamespace(""),
    "delete": c.DeleteNamespace("n"),
    "delete, none": c.DeleteNamespace(""),
    "start": c.StartPlan(Shape(Kind.MOVE, (1, 2), (PART,), 4), "why", 5, True),
    "start, none": c.StartPlan(Shape(Kind.SPLIT, (), (), 0), "", 0),
    "advance": c.Advance(1, Phase.SEAL, Phase.RETIRE, 4, "why"),
    "advance, none": c.Advance(0, Phase.PREPARE, Phase.PREPARE, 0),
    "cancel": c.CancelPlan(1, "why", 2),
    "cancel, none": c.CancelPlan(0, "", 0),
    "planning": c.SetPlanning((PlannerRule.DRAIN, PlannerRule.MERGE), (PlannerRule.BALANCE,), PLANNING),
    "planning, none": c.SetPlanning(),
    "seal": Seal(1, True, (TARGET,), (OTHER,)),
    "seal, least": Seal(1, False, (Target(1, b"", b"", (1,)),)),
    "abort": Abort(1),
    "abort, none": Abort(0),
    "level": c.RaiseLevel(4, (1, 2)),
    "level, none": c.RaiseLevel(0, ()),
    "access": c.ChangeAccess(1, (("b", b"1"), ("a", b""))),
    "access, none": c.ChangeAccess(0, ()),
    "edit groups": c.EditGroups("n", GROUPS.rules),
    "queue merge": c.QueueMerge(1, 2, "why", 3),
    "set groups": c.SetGroups("n", GROUPS, 1),
}  # fmt: skip

MESSAGES = {
    "report": m.Report(
        1, 2, (REPLICA,), (m.CopyReport(1, True, 2, 3, "p", True),), 3, True, 4, 5, 6, MEMORY, (SLICE,),
        (m.Usage("n", 1.5, 2.5, 3, True, True),),
    ),
    "report, zeros": m.Report(
        0, 0, (m.ReplicaReport(0, staleness_ms=0),), (m.CopyReport(0, started=False),), spare_cpu_percent=0,
        slices=(m.SliceReport(0, 0, 0, 0, 0),), usage=(m.Usage("", is_active=False),),
    ),
    "report, none": m.Report(0, 0, ()),
    "memory": MEMORY,
    "memory, none": m.MemoryReport(),
    "rates": m.RateSlices((m.RateSlice("n", 1.5, 2.5, 3), m.RateSlice("")), ("a",), ("l",)),
    "rates, none": m.RateSlices(()),
    "metadata": m.ClusterMetadata(MAP, (m.NodeMetadata(1, "a:1", "a:2", "z", 2),), (1, 2), (SPACE,), 3, 4, 5),
    "metadata, empty parts": m.ClusterMetadata(MAP, (m.NodeMetadata(0, "", "", ""),), (), (NO_SPACE,)),
    "metadata, none": m.ClusterMetadata(ShardMap(0, ()), (), ()),
    "groups": m.GroupsUpdate("n", Update(1, GROUPS, ("k",))),
    "poll": m.AccessPoll(1, 2),
    "poll, none": m.AccessPoll(0, 0),
    "update": m.AccessUpdate(1, 2, {"a": b"1"}),
    "update, none": m.AccessUpdate(0, 0, {}),
    "seal order": m.SealOrder(1, 2, True, (TARGET,), (OTHER,)),
    "seal order, none": m.SealOrder(0, 0, False, (), ()),
    "abort order": m.AbortOrder(1, 2),
    "abort order, none": m.AbortOrder(0, 0),
    "unseal order": m.UnsealOrder(1, 2),
    "unseal order, none": m.UnsealOrder(0, 0),
    "copy order": m.CopyOrder(1, "n", TARGET, 2, (3, 4), 5, UNITS),
    "copy order, none": m.CopyOrder(0, "", NO_TARGET, 0, (), 0),
    "snapshot order": m.SnapshotOrder(1),
    "snapshot order, none": m.SnapshotOrder(0),
    "retire order": m.RetireOrder(1),
    "retire order, none": m.RetireOrder(0),
    "drop order": m.DropCopyOrder(1),
    "drop order, none": m.DropCopyOrder(0),
    "transfer order": m.TransferOrder(1, 2),
    "transfer order, none": m.TransferOrder(0, 0),
    "slice order": m.SliceOrder(1, 2, 3, 4, True, True, 5),
    "slice order, none": m.SliceOrder(0, 0, 0, 0),
    "policy order": m.PolicyOrder(1, 2),
    "create order": m.CreateOrder("n", TARGET, UNITS),
    "create order, none": m.CreateOrder("", NO_TARGET),
    "level order": m.StoreLevelOrder(4),
    "level order, none": m.StoreLevelOrder(0),
}  # fmt: skip

DESCRIPTORS = {
    "descriptor": m.ReplicaDescriptor("n", b"a", b"b", (2, 1), 3, (OTHER,), UNITS),
    "descriptor, none": m.ReplicaDescriptor("", b"", b"", ()),
}


def full_content():
    content = Content()
    content.level, content.incarnation, content.epoch, content.max_aborted_plan = 4, 5, 6, 7
    content.next_node, content.next_group, content.next_plan = 8, 9, 10
    content.planning, content.placement, content.access = (
        PLANNING,
        ROW,
        AccessTable(3, {"b": b"1", "a": b"2"}),
    )
    content.sealed = Sealed(1, True, 2, 3, (TARGET,), (OTHER,))
    content.nodes, content.namespaces = {1: NODE, 0: NO_NODE}, {"n": SPACE, "": NO_SPACE}
    content.shards, content.by_hand = {1: ROW, 0: NO_ROW}, {1}
    sources = (Source(3, b"a", b"b", (1, 2)),)
    content.plans[1] = Plan(1, Kind.MOVE, "n", sources, (TARGET,), Phase.SEAL, "why", 4, 5, "no")
    content.ended[0] = Plan(0, Kind.SPLIT, "", (), (), Phase.DONE)
    return content


SNAPSHOTS = {"snapshot": full_content(), "snapshot, none": Content()}
GOLDEN = json.loads(Path(__file__).with_name("golden_bytes.json").read_text())


def comparable(value):
    """By its text, which also tells a list from a tuple, and a number from a member of an enum."""
    is_metadata = isinstance(value, m.ClusterMetadata)
    text = repr(value._replace(map=(value.map.epoch, value.map.shards)) if is_metadata else value)
    return text.replace("mappingproxy({})", "{}")  # a default must not be a dict


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "value", "encode", "decode"),
    [
        pytest.param(name, value, encode, decode, id=name)
        for examples, encode, decode in (
            (COMMANDS, c.encode, c.decode),
            (MESSAGES, m.encode, m.decode),
            (DESCRIPTORS, m.encode_descriptor, m.decode_descriptor),
        )
        for name, value in examples.items()
    ],
)
def test_a_value_is_written_and_read_as_recorded(name, value, encode, decode):
    """Logs and creation records stay readable, and nodes of two releases understand each other."""
    assert encode(value).hex() == GOLDEN[name]
    assert comparable(decode(bytes.fromhex(GOLDEN[name]))) == comparable(value)


@pytest.mark.parametrize("name", SNAPSHOTS)
def test_a_snapshot_is_written_and_read_as_recorded(name):
    """Replicas of two releases also compare these bytes, by their digest."""
    content, builder = SNAPSHOTS[name], Builder()
    for chunk in GOLDEN[name]:
        builder.feed(bytes.fromhex(chunk))
    builder.finish()

    assert [chunk.hex() for chunk in chunks_of(content)] == GOLDEN[name]
    assert [chunk.hex() for chunk in chunks_of(builder.content)] == GOLDEN[name]
    assert (builder.content.plans, builder.content.namespaces) == (content.plans, content.namespaces)


def test_every_kind_has_an_example():
    """So a new command or message is recorded too."""
    assert set(map(type, COMMANDS.values())) == set(get_args(c.Command))
    assert set(map(type, MESSAGES.values())) == set(get_args(m.NodeMessage))
