"""Leases over HTTP and in commands, recoveries and upgrades. tests/virtual/test_leases.py has the rest."""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Iterator

import holdfast
import pytest
from holdfast.v1 import cache_pb2 as pb

from tests.integration.command_line import Holdfast
from tests.integration.direct import TIMEOUT_S, Node, text_key
from tests.integration.process_cluster import (
    NodeProcess,
    ProcessCluster,
    eventually,
    running,
    verified,
)
from tests.integration.recoveries import INTERRUPTED, plan_at

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("leases"), extra='web.mode = "on"') as found:
        yield found


@pytest.fixture
def cluster(shared: ProcessCluster) -> ProcessCluster:
    """All its nodes run, and the leader of its shard has a lease."""
    shared.start()
    assert Holdfast(shared.endpoints).json("namespace", "set", "default", "--leases")["leases"] is True
    eventually(lambda: is_by_lease(shared.leader()), "a read by a lease")
    return shared


def is_by_lease(place: NodeProcess) -> bool:
    with Node(place.address) as node:
        return node.get("k").header.by_lease


def test_every_kind_of_answer_names_the_lease(cluster: ProcessCluster) -> None:
    """A lease may have gaps on a busy machine, so each is asked until it does."""
    leader, command = cluster.leader(), Holdfast(cluster.endpoints)
    url = f"http://{leader.address}/holdfast.v1.Cache/Get"
    as_json = urllib.request.Request(url, b'{"key": {"keyText": "k"}}', {"content-type": "application/json"})

    def over_http() -> bool:
        with urllib.request.urlopen(as_json, timeout=TIMEOUT_S) as answer:
            return json.load(answer)["header"].get("byLease", False)

    with (
        Node(leader.address) as node,
        node.stream() as stream,
        holdfast.connect_blocking(leader.address) as sdk,
    ):
        node.put("k", "v")
        get, many = pb.GetRequest(key=text_key("k")), pb.GetManyRequest(keys=[b"k", b"l"])

        def together() -> bool:
            calls = [node.cache.Get.future(get, TIMEOUT_S) for _ in range(50)]
            return all(call.result().header.by_lease for call in calls)

        ways = {
            "calls that travel as columns": together,
            "GetMany": lambda: node.cache.GetMany(many, TIMEOUT_S).header.by_lease,
            "a stream": lambda: stream.ask([stream.operation(b"k", get=pb.Get())]).popitem()[1][0].by_lease,
            "JSON": over_http,
            "the SDK": lambda: (served := sdk.get("k").served).by_lease and served.path == "direct",
            "the command": lambda: command.json("get", "k")["by_lease"],
        }
        for name, way in ways.items():
            eventually(way, f"a lease named by {name}")
        assert not sdk.get("k", level=holdfast.Level.ANY).served.by_lease


def test_leases_outlast_a_recovery_and_a_restore(tmp_path) -> None:
    """The survivor dies if it does not wait for the leases of the old groups: see interrupted_node.py."""
    with running(tmp_path, module=INTERRUPTED) as cluster:
        one, two, three = cluster.nodes.values()
        command = Holdfast(one.address)
        command.json("namespace", "set", "default", "--leases")
        eventually(lambda: is_by_lease(cluster.leader()), "a read by a lease")
        verified(cluster)
        backup = command.json("backup", "create", str(tmp_path / "backups"))["backup"]
        two.kill()
        three.kill()
        command.json("recover", "apply", plan_at(cluster, one)["plan"], "--confirm-off", "2,3")
        eventually(lambda: is_by_lease(one), "a lease in the new group")
        command.json("backup", "restore", backup, "-n", "default", "--as", "restored")
        with holdfast.connect_blocking(one.address, namespace="restored", timeout_s=30) as client:
            eventually(lambda: client.get("k").served.by_lease, "a lease in the restored namespace")


def test_the_command_line_switches_leases(tmp_path) -> None:
    with running(tmp_path, nodes=1) as cluster:
        command = Holdfast(cluster.endpoints)
        assert command.json("namespace", "set", "default", "--no-leases")["leases"] is False
        command.json("namespace", "set", "default", "--leases")
        eventually(lambda: is_by_lease(cluster.nodes[1]), "a read by a lease")
        assert command.json("namespace", "create", "cache", "--leases")["leases"] is True
