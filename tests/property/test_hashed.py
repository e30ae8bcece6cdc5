"""Hashed namespaces: scans and deletes find the right keys, however the shards are divided.

The client code asks as `holdfast._bulk` does, shard after shard by places. Each shard is a real state machine
that receives the operation's bytes. The model is a set of keys.
"""

from __future__ import annotations

import asyncio
import itertools
from typing import Any

import pytest
from holdfast._bulk import ranges
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.types import Level, Served
from holdfast.units import Units
from holdfast_node import limits
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.state import State
from holdfast_node.node.shard_routing import Routing
from holdfast_node.requests import messages
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

pytestmark = pytest.mark.slow

STAMP = 1_000_000
REPLICAS = (Replica(1, "n:1"),)
# Few letters, so that prefixes meet: units, separators, keys that are prefixes of others.
KEYS = st.lists(st.sampled_from([b"/", b"a", b"b", b"\xff"]), min_size=1, max_size=6).map(b"".join)
BOUNDS = st.one_of(st.just(b""), KEYS)
CUTS = st.lists(st.binary(min_size=1, max_size=8), max_size=4).map(lambda cuts: sorted(set(cuts)))
UNITS = st.builds(Units, st.integers(0, 2), st.just(b"/"), st.just(True))


class RoutableShard:
    """A shard that this node leads."""

    leader = 1

    def __init__(self, entry: Shard) -> None:
        self.entry = entry
        self.state = State()


class Cluster:
    """One node with all shards of a namespace. The backend of the client's range operations."""

    def __init__(self, units: Units, cuts: list[bytes]) -> None:
        self.units = units
        self._stamps = itertools.count(STAMP)
        self.map = ShardMap(1, [
            Shard("default", KeyRange(start, end), group, 1, REPLICAS, 1, units)
            for group, (start, end) in enumerate(itertools.pairwise((b"", *cuts, b"")), 2)
        ])  # fmt: skip
        self.routing = Routing(self.map, [RoutableShard(entry) for entry in self.map.shards])

    def do(self, data: bytes) -> wire.Result:
        """Does what a node does with an operation's bytes."""
        op = decode_operation(data, self.routing.hashed_by("default"))
        shard = self.routing.locate_operation("default", op, whole=op.is_write)
        if isinstance(shard, HoldfastError):
            raise shard
        if op.is_write:
            entry = commands.encode_batch(
                next(self._stamps), [commands.Run(b"", 0, [data])], shard.entry.units
            )
            ((result,),) = shard.state.apply(entry)
        else:
            result = shard.state.read(op)
            page = result.page
            if page is not None and not page.next and shard.entry.range.end:
                result = replace(result, page=page._replace(next=shard.entry.range.end))
        found: list[wire.Result] = []
        holder = wire.StreamResponse().answers.add()
        messages.add_result(holder.results, 1, result, shard.entry.units)
        found += holder.results
        if found[0].HasField("error"):
            raise error(Reason(found[0].error.reason), found[0].error.message)
        return found[0]

    async def submit(
        self, namespace: str, where: bytes, key: bytes, kind: bytes, level: int, timeout_s: float,
        *, is_place: bool = False,
    ) -> Any:  # fmt: skip
        known = self.map.at(namespace, where) if is_place else self.map.locate(namespace, where)
        not_after = b"" if level else wire.not_after(STAMP + 60_000)
        frame = wire.operation(1, key, not_after, kind)
        data = wire.StreamRequest.FromString(frame).operations[0].SerializeToString()
        op = decode_operation(data, self.units)
        served = self.routing.locate_operation(namespace, op, whole=op.is_write)
        assert not isinstance(served, HoldfastError), served
        assert served.entry == known, "the client asks where the node serves"
        return self.do(data), Served(Level.LINEARIZABLE, 1, 1, 0)

    async def close(self) -> None: ...

    def put(self, key: bytes) -> None:
        asyncio.run(self.submit("default", key, key, wire.plain_put(b"v"), 0, 5.0))

    def scan(self, keys: KeyRange, limit: int) -> list[bytes]:
        async def run() -> list[bytes]:
            found, cursor = [], b""
            while True:
                ask = ranges.ScanRequest(keys, limit, False, Level.LINEARIZABLE, 0, False)
                page = await ranges.read_page(self, "default", ask, cursor, 5.0)
                found += [item.key for item in page.items]
                cursor = page.next
                if not cursor:
                    return found

        return asyncio.run(run())


def filled(units: Units, cuts: list[bytes], keys: set[bytes]) -> Cluster:
    cluster = Cluster(units, cuts)
    for key in sorted(keys):
        cluster.put(key)
    return cluster


@pytest.fixture
def few_visits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lowers the number of keys that a page may examine, so that pages end early."""
    monkeypatch.setattr(limits, "SCAN_VISITS_MAX", 3)
    monkeypatch.setattr(limits, "DELETE_VISITS_MAX", 3)
    monkeypatch.setattr(limits, "DELETE_KEYS_MAX", 2)


RANGES = st.one_of(BOUNDS.map(KeyRange.of_prefix), st.builds(KeyRange, BOUNDS, BOUNDS)).filter(
    lambda keys: not keys.is_empty()
)


@pytest.mark.usefixtures("few_visits")
@settings(deadline=None, max_examples=150)
@given(UNITS, CUTS, st.sets(KEYS, max_size=20), RANGES, st.integers(1, 5))
def test_a_scan_finds_each_key_of_its_range_once(units, cuts, keys, meant, limit):
    """For any range, page size and division into shards, in the order of places."""
    cluster = filled(units, cuts, keys)

    assert cluster.scan(meant, limit) == sorted((key for key in keys if key in meant), key=units.placed)


@pytest.mark.usefixtures("few_visits")
@settings(deadline=None, max_examples=150)
@given(UNITS, CUTS, st.sets(KEYS, max_size=20), RANGES)
def test_a_paged_delete_deletes_exactly_its_range(units, cuts, keys, meant):
    """It ends, returns the right count, and the other keys remain."""
    cluster = filled(units, cuts, keys)
    gone = {key for key in keys if key in meant}

    assert asyncio.run(ranges.delete_in_pages(cluster, "default", meant, 5.0)) == len(gone)
    assert set(cluster.scan(KeyRange(b"", b""), 100)) == keys - gone


@settings(deadline=None, max_examples=150)
@given(UNITS, CUTS, st.lists(KEYS, min_size=1, max_size=8))
def test_the_keys_of_a_unit_are_in_one_shard(units, cuts, keys):
    """After any allowed split. So a transaction over a unit never needs two shards."""
    cluster = Cluster(units, [cut for cut in cuts if units.may_cut(cut)])
    groups: dict[bytes, set[int]] = {}
    for key in keys:
        entry = cluster.map.locate("default", key)
        assert entry is not None
        groups.setdefault(units.unit_of(key), set()).add(entry.group)

    assert all(len(served) == 1 for served in groups.values())
