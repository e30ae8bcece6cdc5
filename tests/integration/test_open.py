"""A cluster with TLS: it says when it is open, shows no secret, and keeps no node that could not start."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from contextlib import closing

import grpc
import pytest
from click.testing import CliRunner
from holdfast.v1 import access_pb2, access_pb2_grpc
from holdfast_chaos.cluster.layout import free_ports
from holdfast_cli.app import root

from tests.certificates import variables
from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import SecuredCluster, all_connected

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Only node 2 counts as reachable from other machines: it does not know that 127.1 is loopback."""
    home = tmp_path_factory.mktemp("open")
    with closing(SecuredCluster(home, 2, TLS_REQUIRE_CLIENT_CERT="false", LOG_LEVEL="debug")) as found:
        second = found.nodes[2]
        second.flags += ("--address", second.address.replace("127.0.0.1", "127.1"))
        found.start(init=True)
        all_connected(found)
        found.token = found.run("auth enable")["secret"]
        found.settle()
        yield found


def whole_log(node):
    return (node.config.parent / "log").read_text()


def test_a_node_without_client_certificates_is_insecure_while_rights_are_off(cluster):
    """In its log, page and metric, and to commands that ask another node."""
    first, second = cluster.nodes.values()

    def signs(node):
        problems = json.loads(node.ask("/readyz")[1])["problems"]
        return any("insecure" in text for text in problems), "holdfast_insecure 1.0" in node.ask("/metrics")[
            1
        ]

    def open_nodes():
        return cluster.run(f"cluster health --endpoints {first.address}")["insecure_nodes"]

    assert (signs(second), open_nodes()) == ((False, False), [])
    assert whole_log(second).count("node.insecure") == 1, "at its first start"

    def restart_second(flags):
        second.stop()
        second.flags = flags
        second.start()
        cluster.wait_ready()
        all_connected(cluster)

    assert "node 2 does not require a client certificate" in cluster.run("auth disable", status=3)["error"]
    assert cluster.run("auth status")["enabled"]

    reachable = second.flags
    restart_second(reachable[:-2])
    cluster.run("auth disable")
    try:
        cluster.settle()
        restart_second(reachable)
        given = variables(cluster.tls._asdict())
        done = CliRunner().invoke(root, ["auth", "status", "--endpoints", first.address], env=given)
        assert "do not require a client certificate: 2." in done.stderr
        assert (signs(first), signs(second), open_nodes()) == ((False, False), (True, True), [2])
        assert whole_log(second).count("node.insecure") == 2
        assert "access.off" in whole_log(first)
    finally:
        cluster.run("auth enable")
        cluster.settle()


def test_a_token_in_the_wrong_place_reaches_no_file_and_no_answer(cluster):
    """Not at log level debug either."""
    token, half = cluster.token, cluster.token.rpartition("_")[2]
    answers = [
        cluster.run(line, status=None)
        for line in (
            f"user create {token}",
            f"user grant admin {half}",
            f"token create admin --description {token}",
            f"node set 1 --label {token}=a --label b=https://me:{half[:12]}@host --weight 10001",
            f"node set 1 --label b={token}",
            f"node set 1 --zone {token}",
            f"role create {token[:64]}",
            f"namespace create {token[:64]}",
            f"get a -n {token}",
            "auth namespace default --audit-writes",
        )
    ]
    cluster.settle()
    cluster.run(f"put {token} 1")
    with cluster.nodes[1].channel() as channel, pytest.raises(grpc.RpcError):
        access_pb2_grpc.AccessStub(channel).WhoAmI(
            access_pb2.WhoAmIRequest(), metadata=[("authorization", f"holdfast_{half}")], timeout=20
        )
    eventually(lambda: {"write", "refused"} <= {line["event"] for line in cluster.audit()}, "all is recorded")

    lists = [cluster.run(f"{noun} list") for noun in ("token", "node", "role", "namespace")]
    kept = [answers, cluster.audit(), lists, *map(whole_log, cluster.nodes.values())]
    assert [text for text in map(str, kept) if half[:12] in text] == []


@pytest.mark.parametrize(
    ("mistake", "says"),
    [
        ("certificate", "this would be node 3"),
        ("port", "for HTTP"),
        ("advertise", "node 2 is running at"),
    ],
)
def test_a_node_that_cannot_serve_does_not_join(cluster, tmp_path, mistake, says):
    """It says why, and leaves neither a member nor a directory."""
    port, http = free_ports(2)
    files = cluster.certificates.node("holdfast-node-2") if mistake == "certificate" else {}
    flags = ["--join", cluster.nodes[1].address, "--address", f"127.0.0.1:{port}"]
    flags += ["--http-address", f"127.0.0.1:{http}", "--data-dir", str(tmp_path / "data")]
    flags += ["--advertise", cluster.nodes[2].address] if mistake == "advertise" else []
    given = cluster.environment | variables(files) | {"HOLDFAST_JOIN_TOKEN": cluster.token}

    with socket.create_server(("127.0.0.1", http if mistake == "port" else 0)):
        command = [sys.executable, "-m", "holdfast_node", *flags]
        ended = subprocess.run(command, env=given, capture_output=True, text=True, timeout=30, check=False)

    assert (ended.returncode, says in ended.stderr) == (1, True), ended.stderr
    assert [node["id"] for node in cluster.run("node list")] == [1, 2]
    assert not (tmp_path / "data").exists()
