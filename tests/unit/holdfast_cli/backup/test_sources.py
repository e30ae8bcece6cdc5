"""A catalog is put together from the copies of several nodes."""

from __future__ import annotations

from holdfast._shared.protocol.shard_messages import map_message
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.v1 import backup_pb2 as pb
from holdfast_cli.backup.sources import _newest


def copy(epoch, shards, access_version=1, **catalog):
    """shards: group, start and end."""
    entries = (Shard("app", KeyRange(*keys), group, 1, (Replica(1, "a:1"),), 0) for group, *keys in shards)
    return pb.GetCatalogResponse(
        catalog=catalog, map=map_message(ShardMap(epoch, entries)), access_version=access_version
    )


def test_the_newest_map_and_the_newest_rights_may_be_on_different_nodes():
    """A third one has seen a split that the placement group never published."""
    old = copy(4, [(2, b"", b"")], 9, access={"user/ann": b"new"}, access_enabled=True)
    new = copy(5, [(3, b"", b"")], 8, access={"user/ann": b"old", "user/revoked": b"x"})
    split = copy(5, [(4, b"", b"m"), (5, b"m", b"")])

    known = _newest([old, new, split])

    assert (known.map.epoch, list(known.first_groups)) == (5, [4, 5])
    assert (dict(known.catalog.access), known.catalog.access_enabled) == ({"user/ann": b"new"}, True)
