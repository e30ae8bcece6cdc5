"""Messages between nodes: their encoding, and the refusal of other bytes."""

from __future__ import annotations

import pytest
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.units import Units
from holdfast.v1 import types_pb2
from holdfast_node.cache.policy import Eviction
from holdfast_node.cache.seal import OtherSource, Target
from holdfast_node.placement import node_messages
from holdfast_node.placement.cluster import Namespace
from holdfast_node.placement.node_messages import (
    AbortOrder,
    ClusterMetadata,
    CopyOrder,
    CopyReport,
    CreateOrder,
    DropCopyOrder,
    NodeMetadata,
    Order,
    ReplicaDescriptor,
    ReplicaReport,
    Report,
    RetireOrder,
    SealOrder,
    SnapshotOrder,
    StoreLevelOrder,
    TransferOrder,
    UnsealOrder,
)
from holdfast_node.v1 import node_messages_pb2 as pb

UNITS = Units(2, b":", hashed=True)
TARGET = Target(9, b"a", b"", (3, 1, 2))
OTHERS = (OtherSource(4, 17, 3), OtherSource(5, 1, 1))
REPORT = Report(
    7,
    3,
    (
        ReplicaReport(2, True, 9, 7, 8, 2, 6, True, -1, True, 5, 1 << 40, 900, b"m", b"n", b"hot"),
        ReplicaReport(3, staleness_ms=86_400_000),
    ),
    (CopyReport(9, True, 5, 1 << 40, "slow", started=False), CopyReport(10)),
    99,
    True,
)
METADATA = ClusterMetadata(
    ShardMap(
        4,
        (
            Shard("default", KeyRange(b"", b"\xff\x00"), 2, 1, (Replica(1, "a:1"), Replica(2, "")), 1),
            Shard("default", KeyRange(b"\xff\x00", b""), 8, 4, (), 0),
            Shard("devices", KeyRange(b"", b""), 9, 4, (), 0, UNITS),
        ),
    ),
    (NodeMetadata(1, "a:1", "a:2", "z"), NodeMetadata(2, "", "", "")),
    (1, 2),
    (Namespace("default", 1 << 40, Eviction.NOEVICT, True),),
)
ORDERS: tuple[Order, ...] = (
    SealOrder(7, 2, True, (TARGET, Target(10, b"", b"a", (1,))), OTHERS),
    SealOrder(7, 2, False, (TARGET,), ()),
    AbortOrder(7, 2),
    UnsealOrder(7, 2),
    CopyOrder(7, "default", TARGET, 2, (1, 2), 1 << 33),
    SnapshotOrder(2),
    RetireOrder(3),
    DropCopyOrder(4),
    StoreLevelOrder(1),
    TransferOrder(2, 3),
    node_messages.PolicyOrder(2, 1 << 40),
    node_messages.SliceOrder(2, 1, 7, 1 << 40, evicts=True, is_full=True, others=9),
    CreateOrder("jobs", TARGET),
    CopyOrder(7, "devices", TARGET, 2, (1, 2), 1 << 33, UNITS),
    CreateOrder("devices", TARGET, UNITS),
)


@pytest.mark.parametrize("order", ORDERS, ids=lambda order: type(order).__name__)
def test_an_order_is_decoded_as_it_was_encoded(order: Order) -> None:
    """With all fields, and with its kind."""
    assert node_messages.decode(node_messages.encode(order)) == order
    assert type(node_messages.decode(node_messages.encode(order))) is type(order)


def test_a_report_is_decoded_as_it_was_encoded() -> None:
    """With all replicas and copies."""
    assert node_messages.decode(node_messages.encode(REPORT)) == REPORT
    assert node_messages.decode(node_messages.encode(Report(1, 0, ()))) == Report(1, 0, ())


@pytest.mark.parametrize("spare", [None, 0, 350])
def test_no_spare_cpu_differs_from_an_unknown_one(spare: int | None) -> None:
    """Older programs do not send the field."""
    report = Report(1, 0, (), spare_cpu_percent=spare)

    assert node_messages.decode(node_messages.encode(report)) == report


def test_metadata_is_decoded_as_it_was_encoded() -> None:
    """Map, nodes and namespaces."""
    read = node_messages.decode(node_messages.encode(METADATA))

    assert isinstance(read, ClusterMetadata)
    assert (read.map.epoch, read.map.shards) == (METADATA.map.epoch, METADATA.map.shards)
    assert read[1:] == METADATA[1:]


def test_a_descriptor_is_decoded_as_it_was_encoded() -> None:
    """With it a node knows its replicas and their units from the WAL alone."""
    about = ReplicaDescriptor("default", b"\x00", b"", (2, 1), 7, OTHERS, UNITS)

    assert node_messages.decode_descriptor(node_messages.encode_descriptor(about)) == about
    assert (
        node_messages.decode_descriptor(node_messages.encode_descriptor(about._replace(units=None))).units
        is None
    )
    assert (
        node_messages.decode_descriptor(
            node_messages.encode_descriptor(ReplicaDescriptor("default", b"", b"", (1,)))
        ).sources
        == ()
    )


def test_every_order_in_the_proto_has_a_value() -> None:
    """Without one, a new act in node_messages.proto would be ignored silently."""
    acts = {field.name for field in pb.Order.DESCRIPTOR.oneofs_by_name["act"].fields}

    assert {
        pb.NodeMessage.FromString(node_messages.encode(o)).order.WhichOneof("act") for o in ORDERS
    } == acts


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff\xff\xff",
        pb.NodeMessage(order=pb.Order(plan=3)).SerializeToString(),
        pb.NodeMessage(cluster_metadata=pb.ClusterMetadata()).SerializeToString()[:1],
        b"\x7a\x01x",
    ],
    ids=["nothing", "noise", "an order without an act", "cut off", "a newer message"],
)
def test_other_bytes_raise_one_error(data: bytes) -> None:
    """UnreadableMessage, for noise, truncated and newer messages."""
    with pytest.raises(node_messages.UnreadableMessage):
        node_messages.decode(data)


def test_invalid_units_are_unreadable() -> None:
    """A separator must be one byte."""
    order = node_messages.encode(CreateOrder("devices", TARGET, UNITS._replace(separator=b"::")))
    with pytest.raises(node_messages.UnreadableMessage, match="one byte"):
        node_messages.decode(order)
    with pytest.raises(node_messages.UnreadableMessage, match="one byte"):
        node_messages.decode_descriptor(
            pb.ReplicaDescriptor(units=types_pb2.Units(parts=1)).SerializeToString()
        )


def test_an_incomplete_map_is_unreadable() -> None:
    """The map is checked when it arrives, before it is used."""
    message = pb.NodeMessage.FromString(node_messages.encode(METADATA))
    del message.cluster_metadata.map.shards[0]

    with pytest.raises(node_messages.UnreadableMessage, match="do not cover all keys"):
        node_messages.decode(message.SerializeToString())


def test_a_damaged_descriptor_is_unreadable() -> None:
    """The start is refused instead of guessing a range."""
    with pytest.raises(node_messages.UnreadableMessage):
        node_messages.decode_descriptor(b"\xff\xff")
