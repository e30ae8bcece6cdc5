"""Reports, orders and metadata: UnreadableMessage, or a message that survives encoding and decoding."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial

from holdfast_node.placement import node_messages as m
from holdfast_node.placement.cluster import Namespace
from holdfast_node.v1 import node_messages_pb2 as pb

from tests.fuzz.protobufs import filled
from tests.fuzz.samples import MAP

_NODES = (m.NodeMetadata(1, "a:1", "a:2", "z", 3),)
SEEDS = [
    filled(pb.NodeMessage(), "report").SerializeToString(),
    m.encode(m.ClusterMetadata(MAP, _NODES, (1,), (Namespace("default", 9),), 1, 1, 7)),
    m.encode(m.AccessPoll(3, 2)),
    m.encode(m.AccessUpdate(2, 3, {"user/a": b"row"})),
    *(
        pb.NodeMessage(order=filled(pb.Order(plan=1), act.name)).SerializeToString()
        for act in pb.Order.DESCRIPTOR.oneofs_by_name["act"].fields
    ),
]


def check(data: bytes) -> bool:
    try:
        message = m.decode(data)
    except m.UnreadableMessage:
        return False
    assert m.encode(m.decode(m.encode(message))) == m.encode(message)
    return True


running = partial(nullcontext, check)
