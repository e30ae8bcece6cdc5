"""The device port: a further listener of the node, for `Devices` and health checks alone."""

from __future__ import annotations

import asyncio
import signal
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from holdfast._shared.network.direct import OPENING, framed
from holdfast._shared.protocol import wire
from holdfast.v1 import cache_pb2, cache_pb2_grpc
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast_chaos.cluster.layout import free_ports
from holdfast_node import limits
from holdfast_node.requests.admission import BATCH_MAX

from bench import exposition
from tests.certificates import Certificates
from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import SecuredCluster, command
from tests.one_node import config_of, one_node
from tests.sockets import PING, PREFACE, answer_to, dialled

pytestmark = pytest.mark.slow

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
    """More of them than a batch has room for."""

    def watches():
        return exposition.total(exposition.parsed(cluster.nodes[1].ask("/metrics")[1]), "holdfast_watches")

    request = pb.DevicesWatchRequest(namespace="fleet", device="watched")
    opened = [DevicesStub(channel).Watch(request, timeout=100) for _ in range(2 * BATCH_MAX)]
    assert all(next(watch).missing for watch in opened)
    assert sync(channel).patch == "{}"
    assert watches() == len(opened)
    for watch in opened:
        watch.cancel()
    eventually(lambda: not watches(), "the node has ended the watches")


def test_it_takes_only_small_messages(cluster, channel):
    """The main port takes the same one, and names the field that is too large."""
    large = pb.DevicesSyncRequest(namespace="fleet", device="lamp-1", reported=f'{{"a": "{"x" * 300_000}"}}')
    with pytest.raises(grpc.RpcError, match="RESOURCE_EXHAUSTED"):
        sync(channel, large)
    with cluster.nodes[1].channel() as main, pytest.raises(grpc.RpcError, match="INVALID_ARGUMENT"):
        sync(main, large)


def test_it_has_no_direct_path(cluster):
    """That would serve keys."""
    greeting = framed(OPENING) + framed(wire.hello(bytes(16), ""))
    assert answer_to(dialled(cluster.nodes[1].address), greeting)
    assert not answer_to(dialled(cluster.port), greeting)


def test_it_leaves_a_silent_device_alone_for_longer(tmp_path, monkeypatch):
    """The main port has pinged younger connections several times by then."""
    monkeypatch.setattr(limits, "CHECK_S", 0.1)
    config = config_of(tmp_path, device_port=free_ports(1)[0])

    async def silent(port):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(PREFACE)
        return reader, writer

    async def main():
        async with one_node(config):
            device, device_writer = await silent(config.device_port)
            with closing(device_writer):
                for _ in range(2):
                    other, other_writer = await silent(int(config.address.partition(":")[2]))
                    with closing(other_writer):
                        await other.readuntil(PING)
                        await other.readuntil(PING)
                assert PING not in await device.read(4096)
                assert not device.at_eof()

    asyncio.run(main())


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_it_closes_when_its_node_ends(cluster, channel, number):
    """Devices then turn to another node. It returns with its node."""
    node = cluster.nodes[1]
    node.signal(number)
    assert node.process.wait(60) == (0 if number == signal.SIGTERM else -number)
    assert not is_open(cluster.port)
    cluster.start()
    assert sync(channel).patch == "{}"


def test_a_node_runs_without_standard_streams_and_in_any_folder(cluster, channel, tmp_path):
    """Python files there are not imported, and it stops cleanly."""
    node = cluster.nodes[1]
    node.stop()
    (tmp_path / "random.py").write_text("raise SystemExit(1)")
    words = ["sh", "-c", 'exec "$@" <&- >&-', "sh", sys.executable, "-P", "-m", "holdfast_node"]
    with subprocess.Popen([*words, "--config", node.config], cwd=tmp_path) as started:
        try:
            assert sync(channel).patch == "{}"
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
            assert sync(own).patch == "{}"
            assert sync(other, metadata=[("authorization", f"Bearer {token}")]).patch == "{}"
            with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED"):
                sync(own, pb.DevicesSyncRequest(namespace="fleet", device="lamp-2"))
            with pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"):
                sync(other, metadata=[("holdfast-node", "x"), ("holdfast-for", "lamp-1")])
        eventually(lambda: any("127.0.0.1" in row.get("peer", "") for row in cluster.audit()), "a record")
        for step in (cluster.certificates.rotate, cluster.certificates.node):
            step()
        with connected("lamp-1") as renewed:  # of the new CA
            assert sync(renewed).patch == "{}"


def test_it_takes_no_plaintext_while_the_main_port_takes_both(tmp_path):
    """During the move of a cluster to TLS."""
    tls = Certificates(tmp_path / "certs").node() | {"mode": "allow"}
    config = config_of(tmp_path / "data", device_port=free_ports(1)[0], tls=tls)

    def answers():
        return [answer_to(dialled(at), PREFACE) for at in (config.address, f"127.0.0.1:{config.device_port}")]

    async def main():
        async with one_node(config):
            return await asyncio.to_thread(answers)

    assert [bool(answer) for answer in asyncio.run(main())] == [True, False]
