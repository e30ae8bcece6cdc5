"""Several nodes on one host, from one configuration."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc
import holdfast
import pytest
from holdfast.v1 import cluster_pb2, cluster_pb2_grpc
from holdfast_chaos.cluster.layout import free_base_port
from holdfast_node.config import ConfigError, processes
from holdfast_node.network.listener import PortInUseError, bind
from holdfast_node.network.server import reserve_shared

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import eventually
from tests.one_node import config_of

pytestmark = pytest.mark.slow


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_the_nodes_of_a_host_start_and_stop_together(tmp_path):
    """They keep their ids over a restart, and none outlives a parent that is killed."""
    base = free_base_port(range(6))
    ports = range(base, base + 6)
    address, file = f"127.0.0.1:{ports[0]}", tmp_path / "node.toml"
    file.write_text(
        f'cluster_id = "test"\nnode = 1\nprocesses = 3\ndata_dir = "{tmp_path}/data"\n'
        f'[[nodes]]\nid = 1\naddress = "{address}"\nhttp = "127.0.0.1:{ports[3]}"\n'
    )

    @contextmanager
    def host(*flags):
        with subprocess.Popen([sys.executable, "-m", "holdfast_node", "--config", file, *flags]) as parent:
            try:
                eventually(lambda: all(map(is_open, ports)), "all nodes serve")
                with holdfast.connect_blocking(f"127.0.0.1:{ports[2]}", timeout_s=30) as client:
                    yield parent, client.increment("starts").value
            finally:
                parent.kill()

    with host("--init") as (parent, _):
        parent.terminate()
        assert parent.wait() == 0
        assert not any(map(is_open, ports))
    with host() as (_, starts):
        assert starts == 2
        assert Holdfast(address)("node", "list", "-o", "json").out.count('"address"') == 3
    eventually(lambda: not any(map(is_open, ports)), "all nodes have ended")
    assert Holdfast(address)("node", "reset", "--data", str(tmp_path / "data"), "--yes").status == 0
    assert sorted(each.name for each in (tmp_path / "data").iterdir()) == ["process-2", "process-3"]


def answering(port, connections):
    """The nodes that answer so many new connections."""
    request, nodes = cluster_pb2.GetStatusRequest(), set()
    for _ in range(connections):
        with grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.use_local_subchannel_pool", 1)]) as channel:
            nodes.add(cluster_pb2_grpc.ClusterStub(channel).GetStatus(request, timeout=10).node)
    return nodes


@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs two cores")
def test_auto_keeps_its_processes_and_they_share_a_port(tmp_path):
    """The first start has two cores, the second has one. The port outlives a process, and a removal."""
    base = free_base_port(range(5))
    address, shared, file = f"127.0.0.1:{base}", base + 4, tmp_path / "node.toml"
    file.write_text(
        f'cluster_id = "test"\nnode = 1\nprocesses = "auto"\nshared_port = {shared}\n'
        f'data_dir = "{tmp_path}/data"\nmemory_limit_bytes = "512MiB"\n'
        f'[[nodes]]\nid = 1\naddress = "{address}"\nhttp = "127.0.0.1:{base + 2}"\n'
        f'[[namespaces]]\nname = "default"\n'
    )
    command = [sys.executable, "-m", "holdfast_node", "--config", file]

    @contextmanager
    def host(cores, *flags):
        cpus = ",".join(map(str, sorted(os.sched_getaffinity(0))[:cores]))
        with (
            (tmp_path / "log").open("w") as log,
            subprocess.Popen(["taskset", "-c", cpus, *command, *flags], stderr=log) as parent,
        ):
            try:
                eventually(lambda: is_open(base) and is_open(base + 1), "both nodes serve")
                yield
            finally:
                parent.terminate()

    with host(2, "--init"):
        created = ("namespace", "create", "a", "--hashed", "--shards", "auto", "--dry-run")
        eventually(lambda: "2 shards" in "".join(map(str, Holdfast(address)(*created))), "each gets a shard")
        with holdfast.connect_blocking(f"127.0.0.1:{shared}", timeout_s=30) as client:
            client.put("k", b"v")
        again = [*command, "--data-dir", tmp_path / "other", "--processes", "2"]
        other = subprocess.run(again, check=False, capture_output=True, text=True)
        assert (other.returncode, "shared_port" in other.stderr) == (1, True)
    with host(1):
        assert "host.too_small processes=2 fit=1" in (tmp_path / "log").read_text()
        # Node 2 has no replica, so it takes connections only after it has reached node 1.
        eventually(lambda: answering(shared, 40) == {1, 2}, "both nodes share the port")
        os.kill(int(Path(tmp_path, "data/process-2/LOCK").read_text()), signal.SIGKILL)
        eventually(lambda: not is_open(base + 1), "the second node has ended")
        assert 1 in answering(shared, 40)
        eventually(lambda: answering(shared, 10) == {1, 2}, "it listens again")
        for verb in ("namespace set default --replicas 1", "node drain 2 --wait", "node remove 2"):
            assert Holdfast(address)(*verb.split()).status == 0

        def has_left():
            with suppress(grpc.RpcError):  # the kernel resets a connection that arrives as the socket closes
                return answering(shared, 20) == {1}

        eventually(has_left, "the removed node gets no connections")
        eventually(lambda: "node.removed: node 2" in (tmp_path / "log").read_text(), "it knows")
        assert (is_open(base), is_open(base + 1)) == (True, False)


@pytest.mark.parametrize(
    ("first", "second"), [("127.0.0.1", "localhost"), ("0.0.0.0", "127.0.0.1"), ("127.0.0.1", "0.0.0.0")]
)
def test_a_shared_port_is_reserved_under_all_its_names(first, second):
    """Also while no node listens there. Its own nodes can listen, and others at another address."""
    port = free_base_port(range(1))
    with reserve_shared(f"{first}:{port}"):
        with pytest.raises(PortInUseError, match="shared_port"):
            reserve_shared(f"{second}:{port}")
        with pytest.raises(PortInUseError):
            bind(second, port, "a single node")
        assert not is_open(port)
        for each in [*bind(first, port, "one", is_shared=True), *bind(first, port, "two", is_shared=True)]:
            each.close()
    with reserve_shared(f"127.0.0.1:{port}"), reserve_shared(f"127.0.0.2:{port}"):
        pass


def test_ports_that_would_overlap_are_refused(tmp_path):
    """Before any node starts."""
    nodes = [{"id": 1, "address": "127.0.0.1:7400", "http": "127.0.0.1:7402"}]
    with pytest.raises(ConfigError, match="7402 would be used twice"):
        processes.of_host(config_of(tmp_path, nodes=nodes, processes=3))
