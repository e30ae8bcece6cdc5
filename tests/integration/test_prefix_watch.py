"""Watch.WatchPrefix with the flow control of grpcio and HTTP, and at a node that stops.

There are four nodes, so that each shard has one without a replica.
"""

from __future__ import annotations

from contextlib import ExitStack, closing, contextmanager

import grpc
import holdfast
import pytest
from holdfast.v1 import placement_pb2 as pb

from bench import exposition
from tests.integration.http_channel import HttpChannel
from tests.integration.placement_calls import Placement
from tests.integration.prefix_client import PrefixClient
from tests.integration.process_cluster import eventually, running
from tests.integration.secured_cluster import all_connected

pytestmark = pytest.mark.slow

LARGE = 500_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(
        tmp_path_factory.mktemp("prefix"), nodes=4, environment={"HOLDFAST_WEB_MODE": "on"}
    ) as started:
        yield started


@pytest.fixture
def placement(cluster):
    cluster.start()
    all_connected(cluster)
    with closing(Placement(cluster)) as asked:
        asked.pause()
        yield asked


@pytest.fixture
def channels(cluster):
    """By node. Their windows stay small, so a client that does not read holds up the node."""
    options = [("grpc.http2.bdp_probe", 0), ("grpc.use_local_subchannel_pool", 1)]
    with ExitStack() as stack:
        yield {
            number: stack.enter_context(grpc.insecure_channel(node.address, options))
            for number, node in cluster.nodes.items()
        }


@contextmanager
def created(cluster, placement, name, shards=0, cuts=(), **settings):
    """Creates a namespace. Gives an SDK client of it."""
    request = pb.CreateNamespaceRequest(namespace={"name": name, **settings}, shards=shards, cuts=cuts)
    placement.patiently("CreateNamespace", request)
    eventually(lambda: shards_of(placement, name) and placement.everywhere_the_same(), "all nodes know it")
    with holdfast.connect_blocking(cluster.endpoints, namespace=name, timeout_s=60) as client:
        yield client


def shards_of(placement, namespace):
    return [shard for shard in placement.shards() if shard.namespace == namespace]


def nodes_of(shard):
    return [replica.node for replica in shard.replicas]


def outside(shard):
    return min({1, 2, 3, 4} - set(nodes_of(shard)))


def carry_out(placement, verb, **fields):
    placement.finish(placement.patiently(verb, getattr(pb, f"{verb}Request")(**fields)).plan.id)


def watchers(cluster, shard):
    """The shard's nodes that serve a watch."""
    pages = {
        number: exposition.parsed(cluster.nodes[number].ask("/metrics")[1]) for number in nodes_of(shard)
    }
    return [number for number, page in pages.items() if any(page["holdfast_watches"].values())]


def test_a_stalled_client_is_ended_with_its_point_and_misses_nothing(cluster, placement, channels):
    """If it stays away until the history is gone, it gets a snapshot or COMPACTED, as it has asked."""
    with created(cluster, placement, "stalled", replicas=1) as client, ExitStack() as stack:
        (shard,) = shards_of(placement, "stalled")
        (home,) = nodes_of(shard)
        ways = (
            channels[home],
            channels[outside(shard)],
            stack.enter_context(HttpChannel(cluster.address(home))),
        )
        watches = near, far, _ = [PrefixClient(namespace="stalled").open(way).catch_up() for way in ways]
        client.put("gone", "soon")
        values = {b"%d" % number: bytes([number]) * LARGE for number in range(40)}  # more than sockets take
        for key, value in values.items():
            client.put(key, value)
        eventually(lambda: not watchers(cluster, shard), "the node has given up all three")

        for watch in watches[::-1]:
            status, message = watch.end()
            assert (status, "too slowly" in message) == ("UNAVAILABLE", True)
        for watch, way in zip(watches, ways, strict=True):
            watch.open(way).catch_up().close()
            assert watch.changes == {b"gone": [b"soon"]} | {key: [value] for key, value in values.items()}

        client.delete("gone")
        client.put_many(values)
        near.request["or_snapshot"] = True
        assert (near.open(ways[0]).catch_up().resets, near.table.keys()) == (1, values.keys())
        assert (far.open(ways[1]).end()[0], far.resets) == ("OUT_OF_RANGE", 0)


@pytest.mark.parametrize("hashed", [False, True], ids=["ordered", "hashed"])
def test_with_partial_snapshots_only_the_compacted_shard_is_sent_again(cluster, placement, channels, hashed):
    """Over gRPC and HTTP. A client that got keys without the option lacks their hashes, so it starts over."""
    name = f"partial-{int(hashed)}"
    layout = {"hashed": True, "shards": 2} if hashed else {"cuts": [b"k3"]}
    with (
        created(cluster, placement, name, replicas=1, **layout) as client,
        HttpChannel(cluster.address(1)) as web,
    ):
        keys = [b"k%d" % number for number in range(10, 50)]
        client.put_many(dict.fromkeys(keys, b""))
        ways = channels[1], web, channels[2]
        watches = [
            PrefixClient(namespace=name, or_snapshot=True, partial_snapshots=on) for on in (True, True, False)
        ]
        for watch, way in zip(watches, ways, strict=True):
            watch.open(way).catch_up().close()
            watch.request["partial_snapshots"], watch.snapshot_keys = True, 0
        kept = keys[::2]
        for key in keys[1::2]:
            client.delete(key)
        for _ in range(40):
            client.put(kept[0], bytes(LARGE))

        for watch, way in zip(watches, ways, strict=True):
            assert sorted(watch.open(way).catch_up().table) == kept
            watch.close()
        found = [(watch.resets, 0 < watch.snapshot_keys < len(kept)) for watch in watches]
        assert found == [(1, True), (1, True), (2, False)]


def test_a_snapshot_starts_again_if_a_split_or_the_client_interrupts_it(cluster, placement, channels):
    """A key that was sent and then deleted does not stay in the client's table."""
    with created(cluster, placement, "interrupted", replicas=1) as client:
        (shard,) = shards_of(placement, "interrupted")
        stored = {b"%02d" % number: bytes(LARGE) for number in range(16)}
        client.put_many(stored)
        staying, leaving = (
            PrefixClient(namespace="interrupted", or_snapshot=True).open(channels[nodes_of(shard)[0]])
            for _ in range(2)
        )
        for watch in (staying, leaving):
            watch.until(lambda watch=watch: b"00" in watch.table)
        leaving.close()
        client.delete("00")
        del stored[b"00"]
        carry_out(placement, "SplitShard", group=shard.group, key=b"08")

        for watch in (staying, leaving.open(channels[outside(shard)])):
            assert (watch.catch_up().resets, watch.table.keys()) == (2, stored.keys())


@pytest.mark.parametrize("has_replica", [True, False])
def test_a_node_that_stops_ends_the_call_with_a_retryable_status(cluster, placement, channels, has_replica):
    """It says why, instead of only closing the connection."""
    (shard,) = shards_of(placement, "default")
    number = nodes_of(shard)[0] if has_replica else outside(shard)
    watch = PrefixClient().open(channels[number]).catch_up()

    assert cluster.nodes[number].stop() == 0
    status, message = watch.end()
    assert (status, "shutting down" in message) == ("UNAVAILABLE", True)
    assert [node.number for node in cluster.nodes.values() if "Traceback" in node.log()] == []
