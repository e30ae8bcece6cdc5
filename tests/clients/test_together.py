"""Faults that all clients go through at the same time, each on a cluster of its own."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import sys
from contextlib import ExitStack

import grpc
import pytest
from holdfast._shared import floor
from holdfast.v1 import cache_pb2, cache_pb2_grpc, devices_pb2, devices_pb2_grpc
from holdfast_chaos.cluster import node_process, releases
from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.holdfast_cli import checked_cli
from holdfast_chaos.cluster.host_network import obstacle
from holdfast_chaos.cluster.links import CLIENTS, between

from tests.clients import faults, routes
from tests.clients.driving import PACKAGES, Driver, chosen, commands, refusal
from tests.integration.example_programs import ROOT, run
from tests.integration.process_cluster import eventually, running

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]  # the first installation takes most of it

NAMES = chosen("python", *PACKAGES)
TOO_OLD = "0.6.0"


@pytest.fixture
def start(installed):
    """The drivers end with their test. Their clients would otherwise go on dialling its nodes."""
    with ExitStack() as stack:
        yield lambda name, endpoints: stack.enter_context(Driver(installed(name).driver, endpoints))


def test_only_a_new_watch_fails_without_a_majority(installed, start, plain, tmp_path):
    """At first the last node still sends a snapshot. Later it refuses the call."""
    drivers = [start(name, plain.endpoints) for name in commands(installed, chosen(*PACKAGES))]
    with running(tmp_path) as three:
        clients = [driver.connect(4000, endpoints=three.address(1)) for driver in drivers]
        eventually(lambda: not any(c.send("put", key="k", value="v").exception() for c in clients), "writes")
        old = [client.send("watch", key="k") for client in clients]
        eventually(
            lambda: all(w.events and w.events[-1]["kind"] == "CAUGHT_UP" for w in old), "the snapshots"
        )
        for number in (2, 3):
            three.nodes[number].signal(signal.SIGSTOP)
        for _ in range(2):
            for new in [client.send("watch", key="k") for client in clients]:
                assert refusal(new.result, 60) in {"NO_QUORUM", "DEADLINE"}
        assert not any(watch.done() for watch in old)
        for client in clients:
            client("close")


def test_a_count_of_deleted_keys_says_if_it_is_too_low(installed, start, plain, tmp_path):
    """The answer is lost, and the first or the second shard of the prefix is split before the repeat."""
    drivers = {name: start(name, plain.endpoints) for name in commands(installed, chosen(*PACKAGES))}
    cases = {f"{name}{cut}/": (driver, cut) for name, driver in drivers.items() for cut in "27"}

    async def check(one, stub, prefix, driver, cut):
        client = driver.connect(endpoints=one.endpoints)
        await faults.asked(client, "put_many", items={f"{prefix}{number}": "v" for number in range(10)})
        one.links.cut([(1, CLIENTS)])
        answer = client.send("delete_prefix", prefix=prefix)
        last = cache_pb2.GetRequest(key={"key": f"{prefix}9".encode()})
        await node_process.eventually(lambda: not stub.Get(last, timeout=60).found, "the keys are deleted")
        one.links.cut([(CLIENTS, 1)])
        at = (prefix + cut).encode()
        shard = max((s for s in await one.admin.shards() if s.start <= at), key=lambda s: s.start)
        await one.admin.wait_for_plan(await one.admin.split(shard.group, at, timeout_s=60))
        one.proxies[1].reset()
        one.links.heal()
        assert await asyncio.wrap_future(answer) == {"count": 0 if cut == "2" else 5, "isExact": False}, (
            prefix
        )
        client("close")

    async def go_through():
        async with Cluster(tmp_path, nodes=1, splits=sorted(f"{prefix}5" for prefix in cases)) as one:
            await one.start(init=True)
            await one.admin.pause_planner()
            with grpc.insecure_channel(one.specs[0].address) as channel:
                for prefix, case in cases.items():
                    await check(one, cache_pb2_grpc.CacheStub(channel), prefix, *case)

    asyncio.run(go_through())


def test_a_retried_delete_spares_a_device_that_was_created_again(installed, start, plain, tmp_path):
    """The answer is lost, and the retry gets it."""
    drivers = {name: start(name, plain.endpoints) for name in commands(installed, chosen(*PACKAGES))}

    async def check(one, stub, device, driver):
        client = driver.connect(endpoints=one.endpoints, namespace=routes.NAMESPACE)
        await faults.asked(client, "device_update", device=device, desired=routes.OLD)
        one.links.cut([(1, CLIENTS)])
        answer = client.send("device_delete", device=device)
        named = {"namespace": routes.NAMESPACE, "device": device}

        def exists():
            return stub.Get(devices_pb2.DevicesGetRequest(**named), timeout=60).HasField("document")

        await node_process.eventually(lambda: not exists(), "the device is deleted")
        one.links.cut([(CLIENTS, 1)])
        stub.Update(devices_pb2.DevicesUpdateRequest(**named, desired=routes.NEW), timeout=60)
        one.proxies[1].reset()
        one.links.heal()
        assert await asyncio.wrap_future(answer) is True, device
        assert exists(), device
        client("close")

    async def go_through():
        async with Cluster(tmp_path, nodes=1) as one:
            await one.start(init=True)
            words = f"namespace create {routes.NAMESPACE} --noevict --replicas 1 --timeout 60s"
            await checked_cli(*words.split(), "--endpoints", one.endpoints)
            with grpc.insecure_channel(one.specs[0].address) as channel:
                for name, driver in drivers.items():
                    await check(one, devices_pb2_grpc.DevicesStub(channel), name, driver)

    asyncio.run(go_through())


def test_a_cluster_below_the_floor_is_refused_until_it_is_upgraded(installed, start, plain, tmp_path):
    if not releases.exists(TOO_OLD):  # old nodes come from git, and a shallow clone lacks them
        pytest.skip(releases.why_missing(TOO_OLD))
    drivers = [start(name, plain.endpoints) for name in commands(installed, chosen(*PACKAGES))]
    with running(tmp_path, nodes=1, environment=releases.environment(TOO_OLD)) as cluster:
        clients = [driver.connect(endpoints=cluster.endpoints) for driver in drivers]
        problem = f"the cluster at {cluster.endpoints} is too old for this client (feature level 7)"
        for client in clients:
            for op, fields in (("put", {"value": "v"}), ("watch", {})):
                failure = client.send(op, key="k", **fields).exception(60)
                assert (failure.reason, failure.outcome) == ("INVALID", "REFUSED")
                assert f"{problem}: {floor.CURE}" in str(failure)

        cluster.nodes[1].kill()
        cluster.environment = dict(os.environ)
        cluster.start()
        eventually(lambda: not any(c.send("put", key="k", value="v").exception() for c in clients), "writes")
        for client in clients:
            client("close")


def test_one_reachable_address_is_enough(installed, start, plain, tmp_path):
    """The nodes that lead all shards are silent."""
    names = commands(installed, NAMES)

    async def go_through():
        async with routes.three_nodes(tmp_path) as three:
            three.links.cut(between({CLIENTS}, {2, 3}))
            address = three.specs[0].public_address
            await asyncio.gather(*(routes.use(name, start(name, plain.endpoints), address) for name in names))

    asyncio.run(go_through())


def test_a_session_read_is_never_older_than_what_its_client_has_learned(installed, start, plain, tmp_path):
    """By a write, a read, a failed condition or a watch; of a key, or of a device."""
    drivers = {name: start(name, plain.endpoints) for name in commands(installed, NAMES)}

    async def go_through():
        async with routes.three_nodes(tmp_path) as three:
            assert await routes.older_reads(three, drivers) == []

    asyncio.run(go_through())


def test_a_recreated_cluster_is_followed_without_the_writes_in_doubt(installed, start, tmp_path):
    with running(tmp_path, nodes=1) as cluster:
        names = commands(installed, chosen(*PACKAGES))
        clients = {name: start(name, cluster.endpoints).connect() for name in names}
        for client in clients.values():
            client("put", key="old", value="1")
        node = cluster.nodes[1]
        node.signal(signal.SIGSTOP)
        writes = [client.send("increment", key="in doubt", by="1") for client in clients.values()]
        for client in clients.values():  # this takes long enough for the increment to be sent
            client.send("cancelled_put", key="other", value="1", after_ms=500).exception(60)
        node.kill()
        shutil.rmtree(node.config.parent / "data")
        cluster.start(init=True)
        assert [write.exception(60).outcome for write in writes] == ["UNKNOWN"] * len(clients)
        for name, client in clients.items():
            assert client("get_many", keys=["old", "in doubt"]) == [None, None], name
            assert client("stub_get", key="old") is None, name


def test_faults_fail_no_call_and_lose_no_change(installed, tmp_path):
    """Counters are exact, also of a bare stub and of curl. Watches have no gap, and histories are valid."""

    async def go_through(packages, bare):
        async with faults.staged(Cluster(tmp_path), packages, bare) as stage:
            for title, fault in faults.FAULTS.items():
                for name, load in (await stage.run(fault)).items():
                    assert faults.problems(name, load) == [], f"{name}, {title}"
                assert stage.history.problems() == [], title

    asyncio.run(go_through(commands(installed, NAMES), commands(installed, chosen("python", "curl"))))


def test_names_are_resolved_again(installed, tmp_path):
    """A name that resolves only later, one name for all nodes, and a node's new address."""
    if why := obstacle():
        pytest.skip(f"NOT TESTED ON HOSTS: {why}")
    run(
        sys.executable,
        "-m",
        "tests.clients.names",
        tmp_path,
        json.dumps(commands(installed, NAMES)),
        cwd=ROOT,
    )
