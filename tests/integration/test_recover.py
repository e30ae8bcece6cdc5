"""`holdfast recover` on real nodes.

The harness destroys majorities under load (docs/internals/testing.md).
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import holdfast
import pytest
from holdfast import HoldfastError, Level, Mark, MarkKind, Reason
from holdfast.groups import Group
from holdfast.patterns import BlockingLock, LeaseLostError
from holdfast.v1 import cache_pb2, cache_pb2_grpc
from holdfast.v1.recovery_pb2 import ApplyRecoveryRequest
from holdfast.v1.recovery_pb2_grpc import RecoveryStub

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import ProcessCluster, eventually, running, verified
from tests.integration.recoveries import INTERRUPTED, plan_at
from tests.integration.secured_cluster import command, secured

pytestmark = pytest.mark.slow

REFUSED, UNKNOWN = 3, 4


def apply(cluster, node, plan, off, status=0):
    return command(cluster, f"recover apply {plan} --confirm-off {off} --endpoints {node.address}", status)


def applied_by_stub(node, plan, off):
    """The other attempt may take over."""
    with node.channel() as channel:
        try:
            RecoveryStub(channel).ApplyRecovery(ApplyRecoveryRequest(id=plan, off=off), timeout=60)
        except grpc.RpcError as failure:
            if "has taken over" not in failure.details():
                raise


def both_answer(cluster, node):
    return len(command(cluster, f"recover plan --endpoints {node.address}", None).get("survivors", ())) == 2


async def watch_until(endpoints, value, is_watching):
    """The kinds of what a watch shows up to this value."""
    kinds = []
    async with (
        asyncio.timeout(120),
        holdfast.connect(endpoints) as client,
        client.watch(prefix="a", or_snapshot=True) as watch,
    ):
        async for item in watch:
            kinds.append(item.kind)
            if isinstance(item, Mark) and item.kind is MarkKind.CAUGHT_UP:
                is_watching.set()
            elif getattr(item, "value", None) == value:
                break
    return [kind for kind in kinds if isinstance(kind, MarkKind)]


def test_one_survivor_serves_again_and_every_client_learns_of_it(tmp_path):
    """By a token, a watch, a fence or a revision."""
    with running(tmp_path, splits=("m",)) as cluster:
        survivor, two, three = cluster.nodes.values()
        command(cluster, "namespace create locks --noevict")
        assert command(cluster, "recover plan")["plan"] is None
        assert "nothing to recover" in str(apply(cluster, survivor, "0" * 8, "2,3", REFUSED))
        client = holdfast.connect_blocking(cluster.endpoints, timeout_s=30)
        locks = holdfast.connect_blocking(cluster.endpoints, namespace="locks", timeout_s=30)
        is_watching = threading.Event()
        with ThreadPoolExecutor() as pool, client, locks, survivor.channel() as channel:
            stub = cache_pb2_grpc.CacheStub(channel)
            key = cache_pb2.Key(key_text="z")
            token = stub.Put(cache_pb2.PutRequest(key=key, put={"value": b"last"})).header.token
            locks.groups.apply([lamps := Group("lamps", {"tz": "UTC"}, prefix="lamp-")])
            before = client.put("a", "first", ttl_ms=3_600_000).revision
            watched = pool.submit(asyncio.run, watch_until(cluster.endpoints, b"second", is_watching))
            assert is_watching.wait(30)
            with pytest.raises(LeaseLostError), BlockingLock(locks, "job", ttl=600).hold() as lease:  # noqa: PT012
                verified(cluster)
                lost_ms = time.time() * 1000
                two.kill()
                three.kill()
                plan = plan_at(cluster, survivor)
                assert [node["node"] for node in plan["lost"]] == [2, 3]
                assert plan["placement_lost"]
                assert [(each["namespace"], each["on_node"]) for each in plan["ranges"]] == [
                    ("default", 1), ("default", 1), ("holdfast.jobs", 1), ("locks", 1)
                ]  # fmt: skip
                assert all(0 < each["complete_until_ms"] <= lost_ms + 1000 for each in plan["ranges"])
                shown = Holdfast(cluster.endpoints)("recover", "plan")
                assert f"holdfast recover apply {plan['plan']} --confirm-off 2,3" in shown.err
                assert "writes since" in shown.out

                assert "out of date" in str(apply(cluster, survivor, "0" * 8, "2,3", REFUSED))
                assert "nodes 3 are switched off" in str(apply(cluster, survivor, plan["plan"], "2", REFUSED))
                assert "they answer" in str(apply(cluster, survivor, plan["plan"], "1,2,3", REFUSED))
                assert apply(cluster, survivor, plan["plan"], "2,3")["changed"]
                assert not apply(cluster, survivor, plan["plan"], "2,3")["changed"]
                assert not locks.txn([lease.fence], [holdfast.Step.put("job", "mine")]).succeeded
                eventually(lambda: not lease.is_held, "the holder learns of it before its next renewal")

            found = client.get("a", level=Level.SESSION)
            assert (found.value, found.revision > before, 0 < found.ttl_ms <= 3_600_000) == (
                b"first",
                True,
                True,
            )
            with pytest.raises(holdfast.ConditionFailedError):
                client.compare_and_set("a", before, "stale")
            with pytest.raises(grpc.RpcError, match="incarnation"):
                stub.Get(cache_pb2.GetRequest(key=key, get={"level": "LEVEL_SESSION"}, token=token))
            client.put("a", "second")
            assert locks.groups.list() == [lamps]
            locks.groups.apply([Group("lamps", {"tz": "CET"}, prefix="lamp-")])
            locks.devices.update("lamp-1", desired={"level": 1})
            assert locks.devices.get("lamp-1").desired == {"level": 1, "tz": "CET"}
            assert watched.result(30).count(MarkKind.SNAPSHOT_BEGINS) == 2
        lost_nodes_end_and_new_ones_get_replicas(cluster)


def lost_nodes_end_and_new_ones_get_replicas(cluster):
    survivor, two, three = cluster.nodes.values()
    two.start()
    assert two.reap() == 1
    assert "was recovered without node 2" in two.log()
    survivor.kill()
    two.start()  # it has stored that, or it would form a majority with node 3
    assert two.reap() == 1

    del cluster.nodes[2], cluster.nodes[3]
    cluster.start()
    cluster.nodes[3] = three  # keeps the numbers of new nodes apart from the old ones
    cluster.join()
    cluster.join()
    del cluster.nodes[3]
    assert [node["id"] for node in command(cluster, "node list")] == [1, 104, 105]
    eventually(
        lambda: {len(shard["replicas"]) for shard in command(cluster, "shard list")} == {3},
        "three replicas",
    )
    with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as client:
        assert [(item.key, item.value) for item in client.scan()] == [(b"a", b"second"), (b"z", b"last")]


def test_a_recovery_that_is_interrupted_after_each_step_continues(tmp_path):
    """Of five nodes two survive. One shard keeps its majority, one loses it, and one loses all replicas."""
    with running(tmp_path, nodes=5, splits=("h", "p"), module=INTERRUPTED) as cluster:
        command(cluster, "plan pause --all")
        one, two = cluster.nodes[1], cluster.nodes[2]
        shards = command(cluster, "shard list")
        assert [sorted(shard["replicas"]) for shard in shards] == [[1, 2, 3], [2, 3, 4], [3, 4, 5]]
        with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as client:
            revisions = {key: client.put(key, key).revision for key in "aiq"}
        verified(cluster)
        for number in (3, 4, 5):
            cluster.nodes[number].kill()
        plan = plan_at(cluster, two)
        assert [(each["start"], each["on_node"]) for each in plan["ranges"]] == [("h", 2), ("p", None)]
        assert plan["shards_kept"] == 1

        steps = [(one, "CLOSE"), (two, "CLOSE-SHARDS"), (one, "SWITCH"), (two, "SNAPSHOT"), (two, "REBUILD")]
        for node, step in [*steps, (one, "START")]:
            (node.config.parent / "die-after").write_text(step)
            apply(cluster, one, plan["plan"], "3,4,5", UNKNOWN)
            assert node.reap() == 9, step
            node.start()
            eventually(lambda: both_answer(cluster, one) and both_answer(cluster, two), "a restart")
        with ThreadPoolExecutor() as pool:  # on both survivors at the same time
            list(pool.map(lambda node: applied_by_stub(node, plan["plan"], (3, 4, 5)), (one, two)))
        apply(cluster, two, plan["plan"], "3,4,5")

        with holdfast.connect_blocking(f"{one.address},{two.address}", timeout_s=30) as client:
            found = {key: client.get(key) for key in "aiq"}
            client.put("q", "new")
        assert [each.value for each in found.values()] == [b"a", b"i", None]
        assert found["a"].revision == revisions["a"]
        assert found["i"].revision > 10**15
        groups = [shard["group"] for shard in command(cluster, f"shard list --endpoints {one.address}")]
        assert groups[0] == shards[0]["group"]

        def holds_only_the_map():
            held = {
                int(folder.name)
                for folder in two.config.parent.glob("data/snapshots/*")
                if any(folder.iterdir())
            }
            shards = {replica.shard.group for replica in two.replicas()}
            placement = {replica.shard.group for replica in two.placement()}
            return held - placement == {groups[1]} and shards == set(groups[:2])

        eventually(holds_only_the_map, "what the attempts left is removed")


def test_rights_survive_and_only_an_administrator_recovers(tmp_path):
    """A lost node ends although its certificate has ended with it."""
    with secured(tmp_path) as cluster:
        reader, revoked = (
            cluster.user("reader", "read -n default"),
            cluster.user("revoked", "read -n default"),
        )
        cluster.run("user delete revoked")
        cluster.settle()
        with cluster.connect(cluster.token) as client:
            client.put("k", "v")
        verified(cluster)
        cluster.nodes[1].kill()
        cluster.nodes[2].kill()
        survivor = cluster.nodes[3]
        plan = plan_at(cluster, survivor)["plan"]
        refusal = cluster.run(f"recover apply {plan} --confirm-off 1,2", None, {"HOLDFAST_TOKEN": reader})
        assert "needs the role admin" in str(refusal)
        apply(cluster, survivor, plan, "1,2")
        with cluster.connect(reader) as client:
            assert client.get("k").value == b"v"
        with pytest.raises(HoldfastError) as refused, cluster.connect(revoked) as client:
            client.get("k")
        assert refused.value.reason is Reason.UNAUTHENTICATED
        cluster.run("user create later")
        cluster.nodes[1].start()
        assert cluster.nodes[1].reap() == 1


def test_a_frozen_node_ends_when_it_wakes_and_one_that_has_recovered_too_is_reported(tmp_path):
    """Two clusters of one name never both go on in silence."""
    with running(tmp_path) as cluster:
        one, two, three = cluster.nodes.values()
        verified(cluster)
        two.kill()
        three.signal(signal.SIGSTOP)
        apply(cluster, one, plan_at(cluster, one)["plan"], "2,3")
        three.signal(signal.SIGCONT)
        assert three.reap() == 1
        one.kill()
        two.start()
        apply(cluster, two, plan_at(cluster, two)["plan"], "1,3")
        one.start()
        for node in (one, two):
            eventually(
                lambda node=node: "two clusters are named" in node.log(), f"node {node.number} reports"
            )
        assert (one.is_running(), two.is_running()) == (True, True)


def test_a_survivor_finds_the_node_that_joined_while_it_was_down(tmp_path):
    """That node has the newer group."""
    with running(tmp_path) as cluster:
        command(cluster, "plan pause --all")
        verified(cluster)
        one, two, three = cluster.nodes.values()
        one.kill()
        four = cluster.join(through=2)
        command(cluster, f"shard move 2 --to 2,3,4 --wait --endpoints {two.address}")
        with holdfast.connect_blocking(four.address, timeout_s=30) as client:
            client.put("k", "new")
            eventually(lambda: four.replicas()[0].revision > 0, "node 4 has the key")
        two.kill()
        three.kill()
        one.start()
        eventually(lambda: both_answer(cluster, one), "node 1 finds node 4")
        apply(cluster, one, plan_at(cluster, one)["plan"], "2,3")
        with holdfast.connect_blocking(one.address, timeout_s=30) as client:
            assert client.get("k").value == b"new"


def test_a_recovery_continues_after_a_restart_halfway_and_keeps_an_uncommitted_key(tmp_path):
    cluster = ProcessCluster(tmp_path, module=INTERRUPTED)
    with contextlib.closing(cluster):
        cluster.start(init=True)
        with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as client:
            client.put("k", "v")
        verified(cluster)
        one = cluster.nodes[1]
        cluster.nodes[2].kill()
        cluster.nodes[3].kill()
        plan = plan_at(cluster, one)
        (one.config.parent / "die-after").write_text("CLOSE")
        apply(cluster, one, plan["plan"], "2,3", UNKNOWN)
        assert one.reap() == 9
        (one.config.parent / "data/committed").unlink()  # so the key is only in the uncommitted log
        one.start()
        apply(cluster, one, plan_at(cluster, one)["plan"], "2,3")
        with holdfast.connect_blocking(one.address, timeout_s=30) as client:
            assert client.get("k").value == b"v"
        assert "holdfast_shards_short_of_replicas 1.0" in one.ask("/metrics")[1]
