"""SIGTERM and SIGINT while a node, or a cluster of `holdfast dev`, is still starting."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from holdfast_chaos.cluster.layout import free_ports

from tests.integration.dev_cluster import free_base_port
from tests.integration.process_cluster import eventually

pytestmark = pytest.mark.slow

STOP_WITHIN_S = 20


def _is_process_one_possible() -> bool:
    """Whether this machine allows a PID namespace."""
    unshare = shutil.which("unshare")
    return unshare is not None and subprocess.run([unshare, "-pf", "true"], check=False).returncode == 0


def _catches(pid: int, number: signal.Signals) -> bool:
    """Whether a process has a handler for a signal."""
    status = Path(f"/proc/{pid}/status").read_text()
    caught = next(line for line in status.splitlines() if line.startswith("SigCgt:"))
    return bool(int(caught.split()[1], 16) >> (number - 1) & 1)


def _last_child(pid: int) -> int:
    """The last process in a chain of single children."""
    while children := Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        pid = int(children[0])
    return pid


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.parametrize("as_process_one", [False, True])
@pytest.mark.parametrize("waits_for", ["disk", "cluster"])
def test_a_starting_node_can_be_stopped(
    tmp_path: Path, waits_for: str, as_process_one: bool, number: signal.Signals
) -> None:
    """Exit status 0 in every phase, also as process 1, for which the kernel has no default action."""
    if as_process_one and not _is_process_one_possible():
        pytest.skip("no PID namespaces here")
    nobody, own, http = free_ports(3)
    data = tmp_path / "data"
    command = [sys.executable, "-m", "holdfast_node", "--join", f"127.0.0.1:{nobody}"]
    command += ["--address", f"127.0.0.1:{own}", "--http-address", f"127.0.0.1:{http}"]
    if waits_for == "disk":
        data.mkdir()
        os.mkfifo(data / "node.json")  # opening it for reading blocks forever
    if as_process_one:
        command = ["unshare", "-pf", *command]
    with subprocess.Popen([*command, "--data-dir", str(data)], stderr=subprocess.PIPE) as process:
        try:
            eventually(lambda: _catches(_last_child(process.pid), signal.SIGTERM), "a handler")
            node = _last_child(process.pid)
            os.kill(node, number)
            _, said = process.communicate(timeout=STOP_WITHIN_S)
        finally:
            if process.poll() is None:
                os.kill(_last_child(process.pid), signal.SIGKILL)

    assert process.returncode == 0
    assert b"stopped before it was ready" in said


def test_every_command_can_be_stopped_as_process_1() -> None:
    """As with `podman run holdfast ...`. Here SIGTERM ends a command that waits for a cluster."""
    if not _is_process_one_possible():
        pytest.skip("no PID namespaces here")
    (nobody,) = free_ports(1)
    command = ["unshare", "-pf", sys.executable, "-m", "holdfast_cli", "get", "k", "--timeout", "60s"]
    with subprocess.Popen([*command, "--endpoints", f"127.0.0.1:{nobody}"]) as process:
        eventually(lambda: _catches(_last_child(process.pid), signal.SIGTERM), "a handler")
        os.kill(_last_child(process.pid), signal.SIGTERM)

        assert process.wait(timeout=STOP_WITHIN_S) == 128 + signal.SIGTERM


def test_ctrl_c_while_a_cluster_starts_leaves_no_process(tmp_path: Path) -> None:
    """`holdfast dev` stops as after a complete start, and so do its nodes."""
    base = free_base_port()
    command = [sys.executable, "-m", "holdfast_cli", "dev", "--data", str(tmp_path / "dev")]
    with subprocess.Popen(
        [*command, "--base-port", str(base)], stderr=subprocess.PIPE, text=True, start_new_session=True
    ) as process:
        assert process.stderr is not None
        assert "starting 3 nodes" in process.stderr.readline()
        nodes: list[str] = []

        def one_was_started() -> bool:
            nodes[:] = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
            return bool(nodes)

        eventually(one_was_started, "a node")
        process.send_signal(signal.SIGINT)
        _, said = process.communicate(timeout=STOP_WITHIN_S)

    assert (process.returncode, said.splitlines()[-1]) == (0, "stopped")
    assert not [node for node in nodes if Path("/proc", node).exists()]
