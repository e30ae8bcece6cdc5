"""Nodes on hosts of their own (network namespaces), with TLS and wildcard listen addresses, under load."""

from __future__ import annotations

import shutil
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from holdfast_chaos.cluster.host_network import obstacle

from tests.integration.chaos_runs import COMMAND, proofs_of_valid_run
from tests.integration.process_cluster import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.fixture(autouse=True)
def machine_with_hosts():
    if why := obstacle():
        pytest.skip(f"NOT TESTED ON HOSTS: {why}")


def test_callers_notice_no_kill_no_new_certificates_and_no_move(tmp_path):
    """No call fails, and the history is valid."""
    nemeses = "kill-leader,rotate-certificate,replace-ca,move-node"
    proofs = proofs_of_valid_run(
        tmp_path / "run", f"--hosts --workload counter --no-errors --nemesis {nemeses}"
    )

    assert "refuse one of the old CA" in proofs
    assert "to 10.77.0.100, and leads there" in proofs


def test_a_name_is_followed_to_its_new_ip_address(tmp_path):
    """As for a pod of Kubernetes: no configuration and no certificate changes."""
    options = "--hosts names --workload counter --no-errors --nemesis move-node,move-node"

    assert "to 10.77.0.101, and leads there" in proofs_of_valid_run(tmp_path / "run", options)


def test_hosts_with_ipv6_are_partitioned_moved_and_joined(tmp_path):
    """A node with a wiped disk joins as a new one. Commands to a node's disk reach it on its host."""
    nemeses = "isolate-leader,partition-clients,slow-disk,move-node,wiped-disk"
    proofs = proofs_of_valid_run(tmp_path / "run", f"--hosts ipv6 --nemesis {nemeses}")

    assert proofs.count("bytes had to wait") == 2
    assert "to fd77:1::100, and leads there" in proofs
    assert any("node.ready node=4 address=[::]:" in log.read_text() for log in tmp_path.glob("run/*.log"))


def networks_of(pids):
    found = set()
    for pid in pids:
        with suppress(OSError):  # it has ended
            found.add(Path(f"/proc/{pid}/ns/net").readlink())
    return found


@pytest.mark.extended
def test_a_killed_harness_leaves_nothing(tmp_path):
    """The machine's interfaces and names never change, and no process keeps a host's namespace."""
    if not shutil.which("pgrep"):
        pytest.skip("pgrep is not installed (Debian: procps)")
    before = socket.if_nameindex(), Path("/etc/hosts").read_text()
    words = [*COMMAND, "--hosts", "names", "--nodes", "1", "--out", str(tmp_path / "run")]
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as harness:
        try:
            assert any("are ready" in line for line in harness.stderr)
            pids = subprocess.check_output(["pgrep", "-P", str(harness.pid)], text=True).split()
            assert len(networks_of(["self", harness.pid, *pids])) == 3
            assert (socket.if_nameindex(), Path("/etc/hosts").read_text()) == before
        finally:
            harness.kill()

    eventually(lambda: not networks_of(pids), "all processes of the run have ended")
