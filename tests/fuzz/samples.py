"""Valid values from which several targets make their seeds."""

from __future__ import annotations

from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb

HASHED = Units(1, b"/", hashed=True)
_REPLICAS = (Replica(1, "a:1"), Replica(2, "[::1]:2"))
MAP = ShardMap(3, [
    Shard("default", KeyRange(b"", b"m"), 2, 1, _REPLICAS, 1),
    Shard("default", KeyRange(b"m", b""), 3, 2, _REPLICAS, 2),
    Shard("hashed", KeyRange(b"", b""), 4, 3, _REPLICAS, 0, HASHED),
])  # fmt: skip
TOKEN = {"cluster_id": "test", "entries": [{"start": b"a", "end": b"m", "group": 2, "index": 1}]}
_STEPS = [
    {"key": b"a/1", "get": {}},
    {"key": b"a/2", "put": {"value": b"v"}},
    {"key": b"a/3", "increment": {"by": 1}},
    {"key": b"a/4", "delete": {"return_previous": True}},
]
OPERATIONS = [
    ("put", b"a/1", {"value": b"v"}),
    ("put", b"a/1", {"value": b"w", "ttl_ms": 900_000, "return_previous": True}),
    ("touch", b"a/1", {"ttl_ms": 800_000}),
    ("increment", b"n", {"by": 2, "initial": 1, "minimum": -5, "maximum": 1 << 40}),
    ("compare_and_set", b"c", {"revision": 0, "value": b"v"}),
    ("txn", b"", {"compares": [{"key": b"a/1", "exists": True}], "then": _STEPS, "otherwise": _STEPS[:1]}),
    ("delete", b"c", {"return_previous": True}),
    ("delete", b"", {"range": {"prefix": b"b/"}, "paged": True}),
    ("get", b"a/1", {"level": 2}),
    ("get", b"a/1", {"level": 3, "bound_ms": 500, "or_linearizable": True}),
    ("scan", b"", {"range": {"start": b"a", "end": b"b"}, "limit": 2}),
]
"""Kind, key and fields."""


def operations(not_after_ms: int) -> list[pb.Operation]:
    """Each kind of operation."""
    return [
        pb.Operation(
            sequence=number,
            key=key,
            not_after_ms=0 if kind in ("get", "scan") else not_after_ms,
            **{kind: fields},
        )
        for number, (kind, key, fields) in enumerate(OPERATIONS, 1)
    ]
