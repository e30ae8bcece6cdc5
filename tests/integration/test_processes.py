"""Several nodes on one host, from one configuration."""

from __future__ import annotations

import socket
import subprocess
import sys
from contextlib import contextmanager

import holdfast
import pytest
from holdfast_chaos.cluster.layout import free_base_port
from holdfast_node.config import ConfigError, processes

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


def test_ports_that_would_overlap_are_refused(tmp_path):
    """Before any node starts."""
    nodes = [{"id": 1, "address": "127.0.0.1:7400", "http": "127.0.0.1:7402"}]
    with pytest.raises(ConfigError, match="7402 would be used twice"):
        processes.of_host(config_of(tmp_path, nodes=nodes, processes=3))
