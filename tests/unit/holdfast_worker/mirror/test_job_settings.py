"""Which settings a mirror takes from its source."""

from __future__ import annotations

from holdfast.v1.placement_pb2 import Namespace
from holdfast_worker.mirror.job import differences


def test_a_mirror_keeps_its_replicas_and_loses_limits_that_the_source_has_dropped():
    """The policy `clock` has no name in answers, but needs one in the request."""
    source = Namespace(shards=1, replicas=3, limits={"keys": 5})
    mirror = Namespace(shards=1, replicas=1, limits={"keys": 9, "bytes": 2048}, eviction_policy="lru")

    wanted = {"limits": source.limits, "drop_limits": ["bytes"], "eviction_policy": "clock"}
    assert differences(source, mirror) == wanted
    assert differences(source, source) == {}


def test_a_mirror_follows_the_choice_of_leases():
    """In both directions."""
    on, off = Namespace(leases=True), Namespace()
    assert (differences(on, off), differences(off, on)) == ({"leases": True}, {"leases": False})


def test_a_mirror_with_fewer_shards_gets_room_for_all_keys_of_the_source():
    """Otherwise it would evict them when it is promoted. With more shards it keeps the source's budget."""
    source = Namespace(shards=4, budget_bytes=100)

    assert differences(source, Namespace(shards=1, budget_bytes=100)) == {"budget_bytes": 400}
    assert differences(source, Namespace(shards=8, budget_bytes=100)) == {}
