"""A cluster is created again under its old name, at its old addresses, while its clients keep running."""

from __future__ import annotations

import asyncio
import shutil
import signal

import grpc
import holdfast
import pytest
from holdfast import Level, MarkKind, Reason
from holdfast.v1 import cache_pb2 as pb

from tests.integration.command_line import Holdfast
from tests.integration.direct import Node
from tests.integration.process_cluster import ProcessCluster, eventually, running, with_client

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path):
    with running(tmp_path, nodes=1) as found:
        yield found


def rebuild(cluster):
    for node in cluster.nodes.values():
        node.kill()
        shutil.rmtree(node.config.parent / "data")
    cluster.start(init=True)


def test_a_client_continues_with_the_new_incarnation(cluster):
    """Its map and token are ahead of the new cluster. Watches start over or end, and skip nothing."""
    Holdfast(cluster.endpoints).json("shard", "split", "2", "--at", "m")

    async def act(client):
        await client.put_many({f"a{i}": "old" for i in range(9)})
        async with client.watch(prefix="b", or_snapshot=True) as restarting:
            assert [(await anext(restarting)).kind for _ in range(2)][-1] is MarkKind.CAUGHT_UP
            points, token = restarting.points, client.token
            async with client.watch(prefix="b", from_=points) as ending:
                await asyncio.to_thread(rebuild, cluster)
                assert not await client.get("a1", level=Level.SESSION)
                with pytest.raises(holdfast.RefusedError) as ended:
                    await anext(ending)
            assert ended.value.reason is Reason.COMPACTED
            assert [(await anext(restarting)).kind for _ in range(2)] == [
                MarkKind.SNAPSHOT_BEGINS,
                MarkKind.CAUGHT_UP,
            ]
            await client.put("b", "new")
            assert (await anext(restarting)).value == b"new"
        with pytest.raises(holdfast.RefusedError, match="created again"):
            client.merge_token(token)

    with_client(cluster, act)


def test_a_write_in_flight_is_not_repeated_in_the_new_incarnation(cluster):
    """A restored cluster may contain its effect without recognising it."""

    async def act(client):
        await client.increment("n")
        cluster.nodes[1].signal(signal.SIGSTOP)
        writing = asyncio.ensure_future(client.increment("n", timeout_s=100))
        with pytest.raises(holdfast.DeadlineError):
            await client.get("n", timeout_s=0.2)  # shares the frame of the write
        await asyncio.to_thread(rebuild, cluster)
        with pytest.raises(holdfast.UnknownOutcomeError, match="created again"):
            await writing
        assert not await client.get("n")

    with_client(cluster, act)


def test_stubs_get_a_refusal_for_a_token_of_the_old_incarnation(cluster):
    """The new cluster has reached the same index, with other data."""
    key = pb.Key(key_text="k")
    with Node(cluster.endpoints) as node:
        token = node.cache.Put(pb.PutRequest(key=key), timeout=20).header.token
    rebuild(cluster)
    with Node(cluster.endpoints) as node:
        node.cache.Put(pb.PutRequest(key=key), timeout=20, wait_for_ready=True)
        with pytest.raises(grpc.RpcError, match=r"BAD_TOKEN.*created again"):
            node.cache.Get(pb.GetRequest(key=key, get={"level": "LEVEL_SESSION"}, token=token), timeout=20)


def test_a_new_cluster_starts_at_the_highest_level_with_a_majority(tmp_path):
    """Before that, clients learn what it waits for."""
    cluster = ProcessCluster(tmp_path)
    command = Holdfast(cluster.address(1))
    try:
        cluster.nodes[1].start(init=True)
        eventually(lambda: "node.ready" in cluster.nodes[1].log(), "the port is open")
        assert "waits for a majority of its first nodes" in command("get", "k").err
        cluster.nodes[2].start(init=True)
        eventually(cluster.nodes[1].is_ready, "a majority")
        assert command.json("cluster", "upgrade")["next_level"] is None
    finally:
        cluster.close()


def test_points_of_two_incarnations_start_a_whole_snapshot(cluster):
    """They were saved while one part of a watch had started over and another had not."""
    with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as client:
        client.put("z", "v")
        with client.watch(prefix="a", or_snapshot=True) as watch:
            assert [watch.next().kind, watch.next().kind][1] is MarkKind.CAUGHT_UP
        new = watch.points[0]._replace(start=b"", end=b"m")
        old = new._replace(start=b"m", end=b"", incarnation=7)

        with client.watch(prefix="", from_=[new, old], or_snapshot=True) as watch:
            assert (watch.next(30).kind, watch.next(30).key) == (MarkKind.SNAPSHOT_BEGINS, b"z")
