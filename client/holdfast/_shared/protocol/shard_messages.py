"""Converts the shard map and its parts between protobuf and plain values, for clients and nodes.

Nodes store the units of a hashed namespace in the same form.
"""

from __future__ import annotations

from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.units import Units
from holdfast.v1 import cache_pb2, types_pb2


def units_message(units: Units) -> types_pb2.Units:
    """Converts a hashed namespace's units to protobuf. Other namespaces have no such message."""
    assert units.hashed, "only hashed namespaces have a message"
    return types_pb2.Units(parts=units.parts, separator=units.separator)


def units_of(message: types_pb2.Units) -> Units:
    """Converts units from protobuf. Raises ValueError if they are invalid."""
    if len(message.separator) != 1:
        raise ValueError(f"the separator of a unit must be one byte, not {message.separator!r}")
    return Units(message.parts, message.separator, hashed=True)


def replica_message(replica: Replica) -> types_pb2.Replica:
    return types_pb2.Replica(node=replica.node, address=replica.address)


def shard_message(shard: Shard) -> types_pb2.Shard:
    return types_pb2.Shard(
        namespace=shard.namespace,
        start=shard.range.start,
        end=shard.range.end,
        group=shard.group,
        epoch=shard.epoch,
        replicas=map(replica_message, shard.replicas),
        leader=shard.leader,
        units=None if shard.units is None else units_message(shard.units),
    )


def shard_of(message: types_pb2.Shard) -> Shard:
    """Converts a map entry from protobuf. Raises ValueError if it is invalid."""
    return Shard(
        message.namespace,
        KeyRange(message.start, message.end),
        message.group,
        message.epoch,
        tuple(Replica(replica.node, replica.address) for replica in message.replicas),
        message.leader,
        units_of(message.units) if message.HasField("units") else None,
    )


def map_message(shards: ShardMap, namespace: str = "") -> cache_pb2.ShardMap:
    """Converts the map, or one namespace of it, to protobuf."""
    chosen = (shard for shard in shards.shards if not namespace or shard.namespace == namespace)
    return cache_pb2.ShardMap(epoch=shards.epoch, shards=map(shard_message, chosen))


def map_of(message: cache_pb2.ShardMap) -> ShardMap:
    """Converts a map from protobuf. Raises ValueError if it has gaps or overlaps."""
    return ShardMap(message.epoch, map(shard_of, message.shards))
