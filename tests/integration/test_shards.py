"""Several shards: routing of keys, leaders, and a replica that needs a snapshot."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import grpc
import holdfast
import pytest
from holdfast._shared.protocol.arguments import Compare, Step
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import placement_pb2, types_pb2

from tests.integration.direct import ASK_HERE, Node, error_of, text_key
from tests.integration.process_cluster import ProcessCluster, running, verified, with_client
from tests.integration.secured_cluster import command

SPLITS = ("h", "q")
GROUPS = (2, 3, 4)
KEYS = ("apple", "grape", "h", "kiwi", "melon", "q", "quince", "zest")
# More than a leader keeps in its log for late followers (replication.py, trailing_bytes).
KEPT_BEHIND_BYTES = 10 * 1024 * 1024
# The smallest WAL that can be configured: a snapshot is taken after about 32 MiB.
SMALL_WAL = "[wal]\nsegment_bytes = 8388608\ntotal_bytes_max = 33554432\n"


def group_of(key: str) -> int:
    return GROUPS[sum(key >= split for split in SPLITS)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("shards"), splits=SPLITS) as found:
        command(found, "plan pause balance")  # or the planner moves leaders too
        yield found


def test_all_nodes_have_the_same_map(cluster: ProcessCluster) -> None:
    """Without gaps, and with the actual leaders."""
    leaders = {group: cluster.leader(group).number for group in GROUPS}
    said = set()
    for place in cluster.nodes.values():
        with Node(place.address) as node:
            shards = node.placement.GetMap(placement_pb2.GetMapRequest(), timeout=5).map.shards
            said.add(tuple((shard.group, shard.start, shard.end, shard.leader) for shard in shards))
    assert len(said) == 1
    ends = [(b"", b"h"), (b"h", b"q"), (b"q", b"")]
    assert said.pop() == tuple((g, *ends[g - 2], leaders[g]) for g in GROUPS)


def test_every_node_can_reach_every_key(cluster: ProcessCluster) -> None:
    """A unary call to any node reaches the shard of its key.

    A key at a boundary belongs to the shard that starts there.
    """
    for place in cluster.nodes.values():
        with Node(place.address) as node:
            for key in KEYS:
                token = node.put(key, key).header.token
                assert [entry.group for entry in token.entries] == [group_of(key)]
                assert node.get(key).item.value == key.encode()


def test_a_node_that_does_not_lead_names_the_leader(cluster: ProcessCluster) -> None:
    """A follower refuses a write with NOT_LEADER and the address of the leader.

    On the stream, and in a unary call that must not be forwarded.
    """
    leader = cluster.leader(GROUPS[0])
    other = next(node for node in cluster.nodes.values() if node is not leader)
    with Node(other.address) as node:
        with pytest.raises(grpc.RpcError) as refusal:
            node.cache.Put(
                pb.PutRequest(key=text_key("a"), put=pb.Put(value=b"1")), metadata=ASK_HERE, timeout=10
            )
        problem = error_of(refusal.value)
        assert (problem.reason, problem.leader) == (types_pb2.REASON_NOT_LEADER, leader.address)
        with node.stream() as stream:
            put = stream.operation(b"a", stream.stamp_of(GROUPS[0]) + 60_000, put=pb.Put(value=b"1"))
            problem = stream.ask([put])[1][1].error
            assert (problem.reason, problem.leader) == (types_pb2.REASON_NOT_LEADER, leader.address)


def test_a_scan_covers_all_shards_in_order(cluster: ProcessCluster) -> None:
    """A scan of the SDK returns every key once and in order. A page never spans two shards."""

    async def act(client: holdfast.Client) -> None:
        names = sorted(f"{letter}/{n}" for letter in "agmqz" for n in range(30))
        await asyncio.gather(*(client.put(name, name) for name in names))
        found = [item.key.decode() async for item in client.scan()]
        assert [name for name in found if "/" in name] == names
        assert found == sorted(set(found))
        page = await client.scan_page(limit=1000)
        assert page.next == SPLITS[0].encode()
        assert all(item.key < page.next for item in page.items)
        part = [item.key.decode() async for item in client.scan(start="g/", end="m/3")]
        assert [name for name in part if "/" in name] == [n for n in names if "g/" <= n < "m/3"]

    with_client(cluster, act)


def test_a_transaction_stays_in_one_shard(cluster: ProcessCluster) -> None:
    """It works within each shard. Over two shards it gets CROSS_SHARD with both shards."""

    async def act(client: holdfast.Client) -> None:
        for key in ("a", "k", "z"):
            done = await client.txn([Compare.absent(f"{key}/t")], [Step.put(f"{key}/t", "1")])
            assert done.succeeded
        with pytest.raises(HoldfastError) as refusal:
            await client.txn([], [Step.put("a/t", "2"), Step.put("z/t", "2")])
        assert refusal.value.reason is Reason.CROSS_SHARD
        assert {shard.group for shard in refusal.value.shards} == {GROUPS[0], GROUPS[2]}
        assert (await client.get("a/t")).value == b"1"

    with_client(cluster, act)


def test_each_shard_has_its_own_leader(cluster: ProcessCluster) -> None:
    """A leadership transfer only affects its shard, and a client follows without an error."""

    async def act(client: holdfast.Client) -> None:
        for group in GROUPS:
            before = {g: cluster.leader(g).number for g in GROUPS}
            target = before[group] % 3 + 1
            with Node(cluster.nodes[before[group]].address) as node:
                request = placement_pb2.TransferLeaderRequest(group=group, to_node=target)
                assert node.placement.TransferLeader(request, timeout=10).leader == target
            await asyncio.gather(*(client.put(key, str(group)) for key in KEYS))
            assert {g: cluster.leader(g).number for g in GROUPS} == {**before, group: target}

    with_client(cluster, act)
    verified(cluster)


@pytest.mark.slow
def test_a_replica_behind_the_log_catches_up_by_a_snapshot(tmp_path: Path) -> None:
    """It receives a snapshot, reaches the same state, serves it, and can restart from it.

    The follower was down while the leader trimmed its log.
    """
    with running(tmp_path, extra=SMALL_WAL) as cluster:
        leader = cluster.leader()
        down = next(node for node in cluster.nodes.values() if node is not leader)

        cut: list[int] = []

        async def fill(client: holdfast.Client) -> None:
            await client.put("first", "1")
            down.kill()
            value = b"v" * 100_000
            written, far = 0, 0
            for turn in range(200):
                await asyncio.gather(*(client.put(f"{turn % 4}/{n}", value) for n in range(10)))
                written += 10 * len(value)
                replica = leader.replicas()[0]
                if not far and written > KEPT_BEHIND_BYTES:
                    far = replica.applied_index
                if far and replica.snapshot_index >= far:
                    break
            else:
                raise AssertionError(f"no snapshot at {far} or later: {leader.replicas()[0]}")
            cut.append(far)

        with_client(cluster, fill)
        down.start()
        cluster.wait_ready()
        verified(cluster)
        assert down.replicas()[0].snapshot_index >= cut[0], "it came by a snapshot"
        with Node(down.address) as node:
            found = node.get("first", ask_here=True, level=types_pb2.LEVEL_ANY)
            assert found.item.value == b"1"
        down.kill()
        down.start()
        cluster.wait_ready()
        verified(cluster)
