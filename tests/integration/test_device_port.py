"""The device port, which is a process beside its node."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from holdfast.v1 import cache_pb2, cache_pb2_grpc
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast_node.rpc.device_port.backlog import WINDOW

from bench import exposition
from bench.processes import children
from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import SecuredCluster, command

REQUEST = pb.DevicesSyncRequest(namespace="fleet", device="lamp-1")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(ProcessCluster(tmp_path_factory.mktemp("port"), nodes=1)) as started:
        (started.port,) = started.add_device_ports()
        started.start(init=True)
        command(started, "namespace create fleet --noevict --replicas 1")
        yield started


@pytest.fixture
def channel(cluster):
    with grpc.insecure_channel(cluster.port, [("grpc.use_local_subchannel_pool", 1)]) as opened:
        yield opened


def is_open(address):
    host, _, port = address.partition(":")
    with socket.socket() as probe:
        return not probe.connect_ex((host, int(port)))


def sync(channel, request=REQUEST, **options):
    return DevicesStub(channel).Sync(request, timeout=60, wait_for_ready=True, **options)


def test_it_serves_health_checks_and_errors_but_no_keys(channel):
    """Errors keep their trailers."""
    health = health_pb2_grpc.HealthStub(channel)
    assert health.Check(health_pb2.HealthCheckRequest(), timeout=60).status
    assert next(health.Watch(health_pb2.HealthCheckRequest(), timeout=60)).status
    with pytest.raises(grpc.RpcError, match="NOT_FOUND"):
        health.Check(health_pb2.HealthCheckRequest(service="other"), timeout=60)
    for unknown in (cache_pb2_grpc.CacheStub(channel).Get, channel.unary_unary("/other/Get", lambda _: b"")):
        with pytest.raises(grpc.RpcError, match="UNIMPLEMENTED"):
            unknown(cache_pb2.GetRequest(), timeout=60)
    with pytest.raises(grpc.RpcError, match="INVALID") as refused:
        channel.unary_unary("/holdfast.v1.Devices/Sync")(b"\xff", timeout=60)
    assert "holdfast-error-bin" in dict(refused.value.trailing_metadata())


def test_watches_hold_no_place_and_end_in_the_node_with_their_client(cluster, channel):
    """More of them than the window has room for."""

    def watches():
        return exposition.total(exposition.parsed(cluster.nodes[1].ask("/metrics")[1]), "holdfast_watches")

    request = pb.DevicesWatchRequest(namespace="fleet", device="watched")
    opened = [DevicesStub(channel).Watch(request, timeout=100) for _ in range(2 * WINDOW)]
    assert all(next(watch).missing for watch in opened)
    assert sync(channel).full
    assert watches() == len(opened)
    for watch in opened:
        watch.cancel()
    eventually(lambda: not watches(), "the node has ended the watches")


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_it_is_replaced_when_it_ends_or_freezes(cluster, channel, number):
    """It gives way to its node."""
    (pid,) = children(cluster.nodes[1].pid)
    assert os.getpriority(os.PRIO_PROCESS, pid) > os.getpriority(os.PRIO_PROCESS, cluster.nodes[1].pid)
    os.kill(pid, number)
    eventually(lambda: not Path(f"/proc/{pid}").exists(), "the node has noticed", 100)
    assert sync(channel).full


def test_a_frozen_one_does_not_outlive_its_node_and_health_tells_while_it_is_closed(cluster, channel):
    """Here another program has taken its port."""
    node = cluster.nodes[1]
    os.kill(*children(node.pid), signal.SIGSTOP)
    node.kill()
    cluster.start()
    os.kill(node.pid, signal.SIGSTOP)
    os.kill(*children(node.pid), signal.SIGKILL)
    eventually(lambda: not is_open(cluster.port), "the port is closed")
    with socket.create_server(("127.0.0.1", int(cluster.port.partition(":")[2]))):
        os.kill(node.pid, signal.SIGCONT)
        eventually(lambda: "device port is closed: cannot listen" in node.ask("/readyz")[1], "a warning")
    assert sync(channel).full
    eventually(lambda: "device port" not in node.ask("/readyz")[1], "no warning")


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM, signal.SIGSTOP])
def test_it_closes_when_its_node_ends_or_freezes(cluster, channel, number):
    """Devices then turn to another node. It returns with its node."""
    node = cluster.nodes[1]
    os.kill(node.pid, number)
    eventually(lambda: not is_open(cluster.port), "the port is closed", 100)
    if number == signal.SIGSTOP:
        os.kill(node.pid, signal.SIGCONT)
    else:
        assert node.process.wait(60) == (0 if number == signal.SIGTERM else -number)
        cluster.start()
    assert sync(channel).full


def test_a_node_runs_without_standard_streams_and_in_any_folder(cluster, channel, tmp_path):
    """Python files there are not imported, and it stops cleanly."""
    node = cluster.nodes[1]
    node.stop()
    (tmp_path / "random.py").write_text("raise SystemExit(1)")
    words = ["sh", "-c", 'exec "$@" <&- >&-', "sh", sys.executable, "-P", "-m", "holdfast_node"]
    with subprocess.Popen([*words, "--config", node.config], cwd=tmp_path) as started:
        try:
            assert sync(channel).full
        finally:
            started.terminate()
    assert started.returncode == 0
    cluster.start()


def test_rights_and_new_certificates_hold_there_too(tmp_path):
    """A header that only nodes may send is dropped."""
    with closing(SecuredCluster(tmp_path, nodes=1)) as cluster:
        (port,) = cluster.add_device_ports()
        cluster.start(init=True)
        cluster.token = cluster.run("auth enable")["secret"]
        cluster.run("namespace create fleet --noevict --replicas 1")
        token = cluster.user("lamp-1", "device -n fleet")

        def connected(name):
            files = cluster.certificates.client(name)
            pem = (Path(file).read_bytes() for file in (files.ca, files.key, files.cert))
            options = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_reconnect_backoff_ms", 200)]
            return grpc.secure_channel(port, grpc.ssl_channel_credentials(*pem), options)

        with connected("lamp-1") as own, connected("stranger") as other:
            assert sync(own).full
            assert sync(other, metadata=[("authorization", f"Bearer {token}")]).full
            with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED"):
                sync(own, pb.DevicesSyncRequest(namespace="fleet", device="lamp-2"))
            with pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"):
                sync(other, metadata=[("holdfast-node", "x"), ("holdfast-for", "lamp-1")])
        eventually(lambda: any("127.0.0.1" in row.get("peer", "") for row in cluster.audit()), "a record")
        for step in (cluster.certificates.rotate, cluster.certificates.node):
            step()
        with connected("lamp-1") as renewed:  # of the new CA
            assert sync(renewed).full
