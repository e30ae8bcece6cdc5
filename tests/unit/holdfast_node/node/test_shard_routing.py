"""Routing: the result is a local shard, or the error that corrects the caller's map."""

from __future__ import annotations

from bisect import bisect_right
from typing import NamedTuple

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.op import Op
from holdfast_node.node.shard_routing import Routing
from hypothesis import given
from hypothesis import strategies as st


class RoutableShard(NamedTuple):
    entry: Shard
    leader: int | None


REPLICAS = (Replica(1, "127.0.0.1:7400"), Replica(2, "127.0.0.1:7401"))
LOW = Shard("default", KeyRange(b"", b"m"), 2, 1, REPLICAS, 0)
HIGH = Shard("default", KeyRange(b"m", b""), 3, 1, REPLICAS, 0)
ALONE = Shard("other", KeyRange(b"", b""), 4, 1, REPLICAS, 0)
AWAY = Shard("away", KeyRange(b"", b""), 5, 1, REPLICAS[1:], 0)
MAP = ShardMap(1, (LOW, HIGH, ALONE, AWAY))
LOW_HERE, HIGH_HERE, ALONE_HERE = RoutableShard(LOW, 2), RoutableShard(HIGH, None), RoutableShard(ALONE, 1)


def routing() -> Routing[RoutableShard]:
    return Routing(MAP, (LOW_HERE, HIGH_HERE, ALONE_HERE))


def operation(**fields: object) -> Op:
    message = pb.Operation(sequence=1, not_after_ms=1, **fields)  # type: ignore[arg-type]
    if message.WhichOneof("kind") in ("get", "scan"):
        message.not_after_ms = 0
    return decode_operation(message.SerializeToString())


def reason(found: RoutableShard | HoldfastError) -> Reason:
    assert isinstance(found, HoldfastError)
    return found.reason


def test_a_key_goes_to_the_shard_of_its_range() -> None:
    """A range includes its start and excludes its end."""
    assert routing().locate("default", b"lzz") is LOW_HERE
    assert routing().locate("default", b"m") is HIGH_HERE


@pytest.mark.slow
@given(
    st.sets(st.sampled_from((LOW_HERE, HIGH_HERE, ALONE_HERE))),
    st.sampled_from(("default", "other", "away", "unknown")),
    st.lists(st.sampled_from((b"a", b"lzz", b"m", b"z")), min_size=1, max_size=3),
)
def test_the_row_of_a_namespace_gives_what_the_map_gives(here: set, namespace: str, keys: list) -> None:
    """For a key and for columns, whichever shards have left this node."""
    found = routing()
    for shard in {LOW_HERE, HIGH_HERE, ALONE_HERE} - here:
        found.remove(shard.entry.group)
    starts, shards = found.shard_table(namespace)

    one, many = found.locate(namespace, keys[0]), found.locate_all(namespace, sorted(keys))

    assert shards[bisect_right(starts, keys[0]) - 1] is (None if isinstance(one, HoldfastError) else one)
    columns = decode_operation(pb.Operation(sequence=1, get_many={"keys": keys}).SerializeToString())
    assert repr(found.locate_operation(namespace, columns)) == repr(many)


def test_a_namespace_with_one_shard_needs_no_search() -> None:
    """`sole` returns the shard only if it serves every key of the namespace."""
    assert routing().sole("other") is ALONE_HERE
    assert routing().sole("default") is None
    assert routing().sole("away") is None


def test_a_shard_on_another_node_is_wrong_shard_with_its_entry() -> None:
    """The caller learns from the map entry where to send the request."""
    found = routing().locate("away", b"k")

    assert reason(found) is Reason.WRONG_SHARD
    assert found.shards == (AWAY,)  # type: ignore[union-attr]


def test_the_error_names_an_unknown_namespace() -> None:
    """For keys, sets of keys and ranges."""
    for found in (
        routing().locate("nope", b"k"),
        routing().locate_all("nope", (b"k",)),
        routing().locate_range("nope", KeyRange(b"a", b"b")),
    ):
        assert reason(found) is Reason.UNKNOWN_NAMESPACE
        assert "nope" in found.message  # type: ignore[union-attr]


def test_a_transaction_over_two_shards_is_refused_with_both() -> None:
    """CROSS_SHARD contains both entries with their leaders."""
    steps = [pb.TxnOperation(key=key, put=pb.Put(value=b"v")) for key in (b"a", b"z")]
    found = routing().locate_operation("default", operation(txn=pb.Txn(then=steps)))

    assert reason(found) is Reason.CROSS_SHARD
    assert [entry.group for entry in found.shards] == [2, 3]  # type: ignore[union-attr]
    assert found.shards[0].leader == 2  # type: ignore[union-attr]


def test_a_transaction_inside_one_shard_goes_there() -> None:
    steps = [pb.TxnOperation(key=key, put=pb.Put(value=b"v")) for key in (b"x", b"z")]

    assert routing().locate_operation("default", operation(txn=pb.Txn(then=steps))) is HIGH_HERE


def test_a_range_delete_must_fit_one_shard_and_a_scan_must_start_in_one() -> None:
    """A page of a scan ends with the shard, so only its first key matters."""
    keys = pb.KeyRange(start=b"k", end=b"p")
    delete = operation(delete=pb.Delete(range=keys))
    scan = operation(scan=pb.Scan(range=keys))

    assert reason(routing().locate_operation("default", delete)) is Reason.CROSS_SHARD
    assert routing().locate_operation("default", scan, whole=False) is LOW_HERE


def test_a_single_key_operation_is_located_by_its_key() -> None:
    """Gets and puts."""
    assert routing().locate_operation("default", operation(key=b"z", get=pb.Get())) is HIGH_HERE


def test_only_a_newer_map_replaces_the_map() -> None:
    router = routing()
    router.replace_map(ShardMap(1, (ALONE,)))
    assert router.map is MAP

    router.replace_map(ShardMap(2, (ALONE,)))

    assert router.map.epoch == 2
    assert router.sole("other") is ALONE_HERE


def test_the_live_map_contains_the_leaders_known_here() -> None:
    """0 where this node knows none."""
    leaders = {entry.group: entry.leader for entry in routing().live_map().shards}

    assert leaders == {2: 2, 3: 0, 4: 1, 5: 0}


def test_an_added_shard_is_found() -> None:
    router: Routing[RoutableShard] = Routing(MAP)
    assert reason(router.locate("other", b"k")) is Reason.WRONG_SHARD

    router.add(ALONE_HERE)

    assert router.locate("other", b"k") is ALONE_HERE
    assert router.local_shards() == [ALONE_HERE]
    assert router.group(4) is ALONE_HERE


# ---- entries that the map lacks ------------------------------------------------------------------------


def entry(group: int, start: bytes, end: bytes, namespace: str = "default") -> Shard:
    return Shard(namespace, KeyRange(start, end), group, 1, REPLICAS, 0)


def groups(router: Routing[RoutableShard], *keys: bytes) -> list[int]:
    """The group of each key."""
    located = [router.map.locate("default", key) for key in keys]
    return [found.group for found in located if found is not None]


def test_targets_of_a_seal_override_the_map() -> None:
    """They serve before a published map contains them."""
    router = routing()
    left, right = RoutableShard(entry(10, b"", b"f"), 1), entry(11, b"f", b"m")
    router.add(left)

    router.learn((left.entry, right))

    assert router.locate("default", b"a") is left
    found = router.locate("default", b"g")
    assert reason(found) is Reason.WRONG_SHARD
    assert found.shards == (right,)  # type: ignore[union-attr]
    assert router.locate("default", b"z") is HIGH_HERE


def test_learned_entries_survive_maps_without_them() -> None:
    """A map can be newer for another reason and still lack the targets."""
    router = routing()
    router.learn((entry(10, b"", b"f"), entry(11, b"f", b"m")))
    router.learn((entry(20, b"", b"c"), entry(21, b"c", b"f")))
    router.learn((entry(30, b"m", b""),))

    router.replace_map(ShardMap(2, (LOW, HIGH, ALONE)))

    assert groups(router, b"a", b"d", b"g", b"z") == [20, 21, 11, 30]
    assert router.map.epoch == 2


def test_a_map_with_the_learned_entries_replaces_them() -> None:
    """From then on only published maps count."""
    router = routing()
    router.learn((entry(10, b"", b"f"), entry(11, b"f", b"m")))

    router.replace_map(ShardMap(2, (entry(10, b"", b"f"), entry(11, b"f", b"m"), HIGH)))

    assert router.map.shards == (entry(10, b"", b"f"), entry(11, b"f", b"m"), HIGH)
    assert router._ahead == {}


def test_an_older_group_never_overrides_a_newer_one() -> None:
    """A lagging replica reports its former range. Group ids only increase for a key."""
    router: Routing[RoutableShard] = Routing(ShardMap(9, (entry(40, b"", b"m"), entry(41, b"m", b""))))

    router.learn((entry(10, b"", b""), entry(40, b"", b"m")))

    assert groups(router, b"a", b"z") == [40, 41]
    assert router._ahead == {}


def test_a_single_target_of_a_split_can_be_known() -> None:
    """After a restart with an old map a node may know only its own target."""
    router: Routing[RoutableShard] = Routing(ShardMap(1, (entry(2, b"", b""),)))

    router.learn((entry(11, b"f", b"m"),))

    assert groups(router, b"a", b"g", b"z") == [2, 11, 2]


def test_the_sole_shard_follows_splits_and_merges() -> None:
    """After a split no shard serves the whole namespace; after the merge one does again."""
    router = routing()
    router.learn((entry(10, b"", b"f", "other"), entry(11, b"f", b"", "other")))
    assert router.sole("other") is None
    whole = RoutableShard(entry(20, b"", b"", "other"), 1)
    router.add(whole)
    router.learn((whole.entry,))
    assert router.sole("other") is whole

    router.remove(20)

    assert router.sole("other") is None
    assert reason(router.locate("other", b"a")) is Reason.WRONG_SHARD


def test_learned_entries_of_a_deleted_namespace_are_dropped() -> None:
    """A later namespace with the same name starts without them."""
    router = routing()
    router.learn((entry(10, b"", b"", "other"),))

    router.replace_map(ShardMap(2, (LOW, HIGH)))

    assert router._ahead == {}
    assert reason(router.locate("other", b"a")) is Reason.UNKNOWN_NAMESPACE


def test_a_removed_shard_is_not_found() -> None:
    """`remove` can be repeated."""
    router = routing()
    router.remove(2)
    router.remove(2)

    assert router.local_shards() == [HIGH_HERE, ALONE_HERE]
    assert reason(router.locate("default", b"a")) is Reason.WRONG_SHARD


# ---- hashed namespaces ---------------------------------------------------------------------------------

UNITS = Units(1, hashed=True)
FIRST = Shard("devices", KeyRange(b"", b"\x80"), 6, 1, REPLICAS, 0, UNITS)
SECOND = Shard("devices", KeyRange(b"\x80", b""), 7, 1, REPLICAS, 0, UNITS)


def devices() -> Routing[RoutableShard]:
    return Routing(ShardMap(2, (ALONE, FIRST, SECOND)), (RoutableShard(FIRST, 1), RoutableShard(SECOND, 2)))


def placed_operation(units: Units, **fields: object) -> Op:
    message = pb.Operation(sequence=1, **fields)  # type: ignore[arg-type]
    return decode_operation(message.SerializeToString(), units)


@given(st.binary(min_size=1, max_size=12))
def test_nodes_and_clients_locate_a_key_in_the_same_shard(key: bytes) -> None:
    """Both use the units of the same map."""
    router = devices()
    units = router.hashed_by("devices")
    assert units is not None
    found = router.locate_operation("devices", placed_operation(units, key=key, get=pb.Get()))

    assert isinstance(found, RoutableShard)
    assert found.entry == router.map.locate("devices", key)


def test_a_range_over_units_in_several_shards_is_cross_shard() -> None:
    """A range of places inside one shard is served there."""
    router = devices()
    wide = pb.Scan(range=pb.KeyRange(prefix=b"d", places=pb.Places()))
    half = pb.Scan(range=pb.KeyRange(prefix=b"d", places=pb.Places(start=b"\x80")))
    unit = pb.Scan(range=pb.KeyRange(prefix=b"d/", places=pb.Places()))

    assert (
        reason(router.locate_operation("devices", placed_operation(UNITS, scan=wide))) is Reason.CROSS_SHARD
    )
    for scan in (half, unit):
        found = router.locate_operation("devices", placed_operation(UNITS, scan=scan))
        assert isinstance(found, RoutableShard)


def test_a_namespace_without_known_units_is_not_served() -> None:
    """If the map lacks it, or the local replica has other units, the node does not guess."""
    router: Routing[RoutableShard] = Routing(ShardMap(1, (ALONE,)))
    for hosted in (RoutableShard(FIRST, 1), RoutableShard(SECOND, 1)):
        router.add(hosted)
    router.learn((FIRST, SECOND))
    assert router.hashed_by("devices") is None
    assert reason(router.locate("devices", b"k")) is Reason.UNKNOWN_NAMESPACE
    before = Shard("devices", KeyRange(b"", b""), 5, 1, REPLICAS, 0)
    router = Routing(ShardMap(1, (before,)), (RoutableShard(FIRST, 1), RoutableShard(SECOND, 1)))
    router.learn((FIRST, SECOND))
    assert router.hashed_by("devices") is None
    assert reason(router.locate("devices", b"k")) is Reason.WRONG_SHARD
    router.replace_map(ShardMap(2, (FIRST, SECOND)))

    assert router.hashed_by("devices") == UNITS
    assert isinstance(router.locate("devices", UNITS.placed(b"k")), RoutableShard)


def test_a_replica_with_other_units_than_the_map_gets_no_requests() -> None:
    """A key that is placed wrongly is lost, while a delayed request is not."""
    for told in (None, Units(2, hashed=True)):
        sole, first = FIRST._replace(range=KeyRange(b"", b""), units=told), FIRST._replace(units=told)
        router: Routing[RoutableShard] = Routing(ShardMap(2, (sole,)), (RoutableShard(FIRST, 1),))
        assert router.sole("devices") is None
        assert reason(router.locate("devices", b"k")) is Reason.BUSY
        router = Routing(ShardMap(2, (first, SECOND._replace(units=told))), (RoutableShard(FIRST, 1),))
        assert reason(router.locate("devices", b"\x01")) is Reason.BUSY
        assert reason(router.locate_range("devices", KeyRange(b"\x01", b"\x02"))) is Reason.BUSY
        router.replace_map(ShardMap(3, (FIRST, SECOND)))
        assert router.locate("devices", b"\x01") == RoutableShard(FIRST, 1)


def test_the_live_map_is_rebuilt_only_after_a_change() -> None:
    """Of leaders, local shards or the map itself."""

    class Led:
        entry = LOW
        leader = 2

    led = Led()
    found = Routing(MAP, (led,))
    first = found.live_map()
    assert found.live_map() is first

    led.leader = 1
    assert [entry.leader for entry in found.live_map().shards if entry.group == LOW.group] == [1]
    found.remove(LOW.group)
    assert [entry.leader for entry in found.live_map().shards if entry.group == LOW.group] == [0]
    found.replace_map(ShardMap(2, (LOW, HIGH)))
    assert found.live_map().epoch == 2


def test_shards_that_are_replaced_one_by_one_cost_no_pass_over_the_map_each(monkeypatch) -> None:
    """A recovery replaces thousands."""
    bounds = [b"", *(bytes([number]) for number in range(1, 100)), b""]
    old = [LOW._replace(range=KeyRange(*bounds[at : at + 2]), group=2 + at) for at in range(100)]
    table = Routing(ShardMap(1, old), [RoutableShard(entry, 1) for entry in old])
    looked_at: list[object] = []
    for kind, name in ((KeyRange, "intersect"), (ShardMap, "group")):
        method = getattr(kind, name)
        monkeypatch.setattr(kind, name, lambda *given, m=method: looked_at.append(given) or m(*given))

    for entry in old:
        new = RoutableShard(entry._replace(group=1000 + entry.group), 1)
        table.remove(entry.group)
        table.add(new)
        table.learn([new.entry])

    assert [table.locate("default", entry.range.start) for entry in old] == table.local_shards()
    assert len(looked_at) < 10 * len(old)
