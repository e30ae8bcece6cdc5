"""Watch.WatchPrefix on one real node. tests/virtual/test_prefix_watch.py has several."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import product
from pathlib import Path
from typing import Any
from unittest import mock

import grpc
import pytest
from holdfast._shared.documents.fleet_changes import change_of
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import devices_pb2, placement_pb2
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast_node import limits
from holdfast_node.devices import fleet_watch
from holdfast_node.rpc.prefix.feeds import FEEDS_APART, Feeds
from holdfast_node.rpc.prefix.point import CRC_BYTES
from holdfast_node.v1.prefix_point_pb2 import PrefixPoint

from tests.integration.prefix_client import WITHIN_S, PrefixClient
from tests.integration.process_cluster import eventually
from tests.one_node import config_of, led, one_node


def on_a_node(folder: Path, scenario: Callable[[grpc.Channel], None], **raw: Any) -> None:
    async def main() -> None:
        config = config_of(folder, **raw)
        async with one_node(config) as own:
            await led(own)
            placement: Any = PlacementStub(own)
            await placement.SetPlanning(placement_pb2.SetPlanningRequest(pause=range(1, 7)))
            with grpc.insecure_channel(config.address) as channel:
                await asyncio.to_thread(scenario, channel)

    asyncio.run(main())


def put(channel: grpc.Channel, key: str, value: str, namespace: str = "") -> None:
    request = pb.PutRequest(key=pb.Key(namespace=namespace, key_text=key), value_text=value)
    CacheStub(channel).Put(request, timeout=WITHIN_S)


def create(channel: grpc.Channel, shards: int, **namespace: Any) -> None:
    stub: Any = PlacementStub(channel)
    stub.CreateNamespace(placement_pb2.CreateNamespaceRequest(namespace=namespace, shards=shards))
    request = placement_pb2.GetMapRequest()
    eventually(
        lambda: namespace["name"] in {s.namespace for s in stub.GetMap(request).map.shards}, "it exists"
    )


@pytest.mark.slow
def test_a_snapshot_and_later_changes_cover_64_hashed_shards(tmp_path: Path) -> None:
    """Also for a prefix inside one unit. A watch ends with its namespace, and so does its point."""

    def scenario(channel: grpc.Channel) -> None:
        create(channel, 64, name="wide", hashed=True, unit_parts=1, replicas=1)
        stored = {f"d{number}/k".encode(): b"old" for number in range(40)}
        for key in (*stored, b"other"):
            put(channel, key.decode(), "old", "wide")
        wide = PrefixClient(namespace="wide", prefix=b"d", or_snapshot=True).open(channel).catch_up()
        unit = PrefixClient(namespace="wide", prefix=b"d7/", or_snapshot=True).open(channel).catch_up()
        assert (wide.table, unit.table) == (stored, {b"d7/k": b"old"})

        wide.close()
        for key in stored:
            put(channel, key.decode(), "new", "wide")
        assert wide.open(channel).catch_up().changes == {key: [b"new"] for key in stored}
        assert wide.resets == 1

        PlacementStub(channel).DeleteNamespace(
            placement_pb2.DeleteNamespaceRequest(name="wide", confirm="wide")
        )
        assert (wide.end()[0], unit.end()[0], unit.changes) == ("NOT_FOUND", "NOT_FOUND", {b"d7/k": [b"new"]})
        create(channel, 1, name="wide", hashed=True, unit_parts=1, replicas=1)
        assert (wide.open(channel).catch_up().resets, wide.table) == (2, {})
        unit.request["or_snapshot"] = False
        status, message = unit.open(channel).end()
        assert (status, "deleted and created again" in message) == ("OUT_OF_RANGE", True), message

    on_a_node(tmp_path, scenario)


@pytest.mark.slow
def test_an_exact_watch_has_one_key_and_one_shard(tmp_path: Path) -> None:
    """In its snapshot, and after it has resumed. The longest key has a range that ends with one more byte."""

    def scenario(channel: grpc.Channel) -> None:
        create(channel, 4, name="wide", hashed=True, replicas=1)
        for namespace, key in product(("default", "wide"), ("k", "l" * limits.KEY_BYTES_MAX)):
            others = ("k\0", "k1", "j")
            for each in (*others, key):
                put(channel, each, "old", namespace)
            watch = PrefixClient(namespace=namespace, prefix_text=key, exact=True, or_snapshot=True)
            assert watch.open(channel).catch_up().table == {key.encode(): b"old"}
            watch.close()
            for each in (*others, key):
                put(channel, each, "new", namespace)
            assert watch.open(channel).catch_up().changes == {key.encode(): [b"new"]}
            assert len(PrefixPoint.FromString(watch.point[:-CRC_BYTES]).groups) == 1

    on_a_node(tmp_path, scenario)


@pytest.mark.slow
def test_exact_watches_share_feeds(tmp_path: Path) -> None:
    """Each still gets only its key, and a watch of a prefix never reads the feed of a single key."""

    def scenario(channel: grpc.Channel) -> None:
        create(channel, 4, name="wide", hashed=True, replicas=1)
        keys = [b"k%d" % number for number in range(200)]
        for namespace in ("default", "wide"):
            with mock.patch.object(Feeds, "start", autospec=True, side_effect=Feeds.start) as started:
                watches = [
                    PrefixClient(namespace=namespace, prefix=key, exact=True).open(channel) for key in keys
                ]
                assert all(watch.take().point for watch in watches)
            assert started.call_count < 2 * FEEDS_APART
            prefix = PrefixClient(namespace=namespace, prefix=b"k1").open(channel).catch_up()
            for number, watch in ((199, prefix), (100, watches[100]), (40, watches[40]), (1, watches[1])):
                put(channel, "k400", "longer", namespace)
                put(channel, f"k{number}", "v", namespace)
                assert watch.until(watch.table.__len__).table == {keys[number]: b"v"}

    on_a_node(tmp_path, scenario)


@pytest.mark.slow
def test_options_shape_the_events_and_the_point_advances_without_events(tmp_path: Path) -> None:
    """Otherwise changes of other keys would push a quiet prefix's point out of the history."""

    def scenario(channel: grpc.Channel) -> None:
        put(channel, "p/k", "1")
        full = PrefixClient(prefix_text="p/", text=True, with_previous=True).open(channel).catch_up()
        bare = PrefixClient(prefix=b"p/", keys_only=True).open(channel).catch_up()
        put(channel, "p/k", "2")
        (event,), (key,) = (
            next(filter(None, (each.events for each in iter(w.take, None)))) for w in (full, bare)
        )
        assert (event.key_text, event.value_text, event.previous_text) == ("p/k", "2", "1")
        assert [field.name for field, _ in key.ListFields()] == ["kind", "key", "revision"]

        before = full.point
        put(channel, "elsewhere", "")
        assert full.until(lambda: full.point != before).changes == {b"p/k": [b"2"]}

    on_a_node(tmp_path, scenario)


def test_the_largest_value_arrives_as_text(tmp_path: Path) -> None:
    """A client that reads only the text would take it for empty."""

    def scenario(channel: grpc.Channel) -> None:
        put(channel, "k", "v" * limits.VALUE_BYTES_MAX)

        (event,) = PrefixClient(text=True, or_snapshot=True).open(channel).take().events

        assert len(event.value_text) == limits.VALUE_BYTES_MAX

    on_a_node(tmp_path, scenario)


def test_text_does_not_make_a_response_too_large_for_the_client(tmp_path: Path) -> None:
    """It would fail at the same change after every resume. Keys get their text before previous values do."""

    def scenario(channel: grpc.Channel) -> None:
        keys = [f"k{number}" for number in range(4)]
        for key in keys:
            put(channel, key, "v" * 900_000)
        watch = PrefixClient(text=True, with_previous=True).open(channel).catch_up()

        CacheStub(channel).Delete(pb.DeleteRequest(prefix_text="k"), timeout=WITHIN_S)

        events = next(response.events for response in iter(watch.take, None) if response.events)
        assert [event.key_text for event in events] == keys

    on_a_node(tmp_path, scenario)


def test_a_wrong_request_is_refused_with_its_cause(tmp_path: Path) -> None:
    """Also with or_snapshot, which must not hide a mistake."""

    def scenario(channel: grpc.Channel) -> None:
        point = PrefixClient(prefix=b"a").open(channel).take().point
        for fields, status, cause in (
            ({"prefix": b"a", "prefix_text": "a"}, "INVALID_ARGUMENT", "prefix_text excludes prefix"),
            ({"prefix_text": "a" * 1025}, "INVALID_ARGUMENT", "this one has 1025"),
            ({"namespace": "No name"}, "INVALID_ARGUMENT", "not a valid name"),
            ({"namespace": "absent"}, "NOT_FOUND", "'absent'"),
            (
                {"prefix": b"b", "point": point},
                "INVALID_ARGUMENT",
                "point does not belong to this prefix",
            ),
            (
                {"prefix": b"a", "exact": True, "point": point},
                "INVALID_ARGUMENT",
                "does not belong to this key",
            ),
            ({"exact": True}, "INVALID_ARGUMENT", "prefix is empty"),
            ({"point": b"garbage"}, "INVALID_ARGUMENT", "point is damaged"),
        ):
            watch = PrefixClient(or_snapshot=True, **fields)
            watch.point = watch.request.pop("point", b"")
            found, message = watch.open(channel).end()
            assert (found, cause in message, watch.resets) == (status, True, 0), message

    on_a_node(tmp_path, scenario)


def test_the_watches_of_a_fleet_convert_a_change_once(tmp_path: Path) -> None:
    """If each did, a thousand of them would hold up the node for seconds."""

    def scenario(channel: grpc.Channel) -> None:
        create(channel, 1, name="fleet", eviction="EVICTION_NOEVICT", replicas=1)
        stub = DevicesStub(channel)
        request = devices_pb2.DevicesWatchFleetRequest(namespace="fleet")
        calls = [stub.WatchFleet(request, timeout=WITHIN_S) for _ in range(3)]
        assert all(next(call).point for call in calls)

        with mock.patch.object(fleet_watch, "change_of", wraps=change_of) as converted:
            update = devices_pb2.DevicesUpdateRequest(namespace="fleet", device="lamp", desired='{"a": 1}')
            stub.Update(update, timeout=WITHIN_S)
            found = [next(change.device for each in call for change in each.changes) for call in calls]

        assert (found, converted.call_count) == (["lamp"] * 3, 1)

    on_a_node(tmp_path, scenario)
