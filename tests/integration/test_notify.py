"""Real processes tell a socket like systemd's when they have started.

`make test-deploy ENGINE=systemd` uses systemd.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from holdfast_chaos.cluster.layout import free_base_port, free_ports
from holdfast_cli.commands import CommandError
from holdfast_cli.setup import install
from holdfast_node.process.readiness import STALL_S
from holdfast_node.process.systemd import Reporter

from tests.integration.process_cluster import ROOT

pytestmark = pytest.mark.slow

WITHIN_S = 90


class Service:
    """`holdfast serve` for a cluster of one host, and what it sends."""

    def __init__(self, process: subprocess.Popen, channel: socket.socket) -> None:
        self.process = process
        self.lines: list[str] = []
        self._channel = channel

    def wait_for(self, text: str) -> str:
        """Returns the latest status."""
        while not any(text in line for line in self.lines):
            message, ((_, _, credentials),), _, _ = self._channel.recvmsg(4096, socket.CMSG_SPACE(12))
            assert struct.unpack("3i", credentials)[0] == self.process.pid, (
                "systemd hears only the main process"
            )
            self.lines += message.decode().split("\n")
        return next(line for line in reversed(self.lines) if line.startswith("STATUS="))


@contextlib.contextmanager
def serving(folder: Path, port: int, processes: int, address: str, *flags: str) -> Iterator[Service]:
    command = [
        sys.executable,
        "-m",
        "holdfast_cli",
        "serve",
        f"--processes={processes}",
        f"--data={folder}/data",
    ]
    command += [f"--address=127.0.0.1:{port}", *(flags or [f"--seeds=127.0.0.1:{port}"])]
    environment = {**os.environ, "NOTIFY_SOCKET": address, "HOLDFAST_CLUSTER_ID": "test"}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        channel.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        channel.settimeout(WITHIN_S)
        channel.bind(address.replace("@", "\0"))
        with subprocess.Popen(command, env=environment) as process:
            try:
                yield Service(process, channel)
            finally:
                process.terminate()


@pytest.fixture
def port() -> int:
    """With the ports of two processes free."""
    return free_base_port([0, 1, 100, 101])


@pytest.mark.timeout(240)
@pytest.mark.parametrize("processes", [1, 2])
def test_an_empty_host_starts_and_one_with_data_starts_when_it_serves(processes, port, tmp_path):
    with serving(tmp_path, port, processes, f"@holdfast-test-{port}") as empty:
        assert "holdfast cluster init" in empty.wait_for("READY=1")
        empty.process.send_signal(signal.SIGHUP)  # as logrotate and certificate hooks do
        init = [sys.executable, "-m", "holdfast_cli", "cluster", "init", f"--endpoints=127.0.0.1:{port}"]
        subprocess.run(
            init, env={**os.environ, "HOLDFAST_CONFIG": str(tmp_path / "contexts.toml")}, check=True
        )
        empty.wait_for("caught up and serving")
        empty.process.terminate()
        empty.wait_for("STOPPING=1")
        assert empty.process.wait() == 0

    # Lowering `processes` must not leave the data of the second node unserved.
    with serving(tmp_path, port, 1, str(tmp_path / "notify")) as again:
        assert "caught up and serving" in again.wait_for("READY=1")
        for above in range(processes):
            socket.create_connection(("127.0.0.1", port + above)).close()
        assert f"EXTEND_TIMEOUT_USEC={STALL_S}000000" in again.lines


@pytest.mark.parametrize(("processes", "above"), [(1, 0), (2, 0), (2, 1)])
def test_a_node_that_cannot_start_gives_the_cause(processes, above, port, tmp_path):
    with (
        socket.create_server(("127.0.0.1", port + above)),
        serving(tmp_path, port, processes, f"@holdfast-test-{port}") as service,
    ):
        service.wait_for(f"cannot listen on 127.0.0.1:{port + above}")

    assert "READY=1" not in service.lines


@pytest.mark.timeout(240)
def test_the_first_host_of_a_list_of_nodes_starts_alone(port, tmp_path):
    """Without seeds, its second process ends again and again, because it cannot join yet."""
    ports = [port, *free_ports(2)]
    nodes = [f'[[nodes]]\nid = {n}\naddress = "127.0.0.1:{each}"\n' for n, each in enumerate(ports, 1)]
    (tmp_path / "node.toml").write_text("".join(["node = 1\n", *nodes]))

    with serving(
        tmp_path, port, 2, f"@holdfast-test-{port}", f"--config={tmp_path}/node.toml", "--init"
    ) as host:
        assert "majority" in host.wait_for("READY=1")


def test_loading_reports_progress_while_it_keeps_its_thread_busy():
    reports, again = [], threading.Event()

    def hear(report) -> None:
        reports.append(report)
        if len(reports) > 1:
            again.set()

    with Reporter(hear).loading():
        while not again.is_set():
            sum(range(10_000))

    assert all(report.has_progressed for report in reports)


def test_the_unit_waits_as_long_as_a_node_asks_for():
    lines = (ROOT / "deploy/holdfast.service").read_text().splitlines()

    assert {"Type=notify", f"TimeoutStartSec={STALL_S // 60}min"} <= set(lines)


@pytest.mark.parametrize(
    ("journal", "says"),
    [
        (
            "holdfast: no port\nholdfast: stopped before it was ready\nholdfast: no port\nFailed",
            ":\nno port\nsystemd",
        ),
        ("Main process exited, code=exited, status=203/EXEC", "Python in a home"),
        ("", "has failed: Job failed"),
    ],
)
def test_install_fails_with_the_cause_from_the_journal(journal, says, tmp_path, monkeypatch):
    for name, script in (
        ("systemctl", "echo Job failed. >&2; exit 1"),
        ("journalctl", f"printf '{journal}'"),
    ):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    with pytest.raises(CommandError, match=says):
        install._start_service()
