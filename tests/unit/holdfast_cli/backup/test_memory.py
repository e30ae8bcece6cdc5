"""What a restore says in advance about nodes that are too small."""

from __future__ import annotations

import pytest
from holdfast.v1.backup_pb2 import Catalog
from holdfast.v1.placement_pb2 import Node
from holdfast_cli.backup import memory


def catalog(name, eviction, mib):
    return Catalog(namespaces=[{"name": name, "eviction": f"EVICTION_{eviction}", "memory_bytes": mib << 20}])


@pytest.mark.parametrize(
    ("eviction", "mib", "share", "present", "words"),
    [
        ("EXPIRING", 200, 0.75, Catalog(), "and then fails: the keys that are never evicted took 150"),
        ("EXPIRING", 200, 0.1, Catalog(), "caches may lose keys: "),
        ("CLOCK", 200, 1, Catalog(), "caches may lose keys: "),
        ("NOEVICT", 200, 0, Catalog(), "and then fails"),
        ("EXPIRING", 50, 1, catalog("b", "EXPIRING", 50), "fails if too few of the present keys have a TTL"),
    ],
)
def test_keys_that_are_never_evicted_must_fit(eviction, mib, share, present, words):
    nodes = [Node(memory_limit_bytes=256 << 20)]

    (warning,) = memory.shortage(catalog("a", eviction, mib), present, {"a": "a"}, nodes, {"a": share})

    assert words in warning
