"""A node as a process: starting, pausing, killing and waiting; it ends with the harness."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from holdfast_chaos.cluster.layout import NodeSpec, free_ports
from holdfast_chaos.cluster.node_process import NodeEndedError, NodeProcess, eventually

pytestmark = pytest.mark.extended

# Answers every GET with the status in a file beside its configuration.
SERVE = """
import http.server, pathlib, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(int((pathlib.Path(sys.argv[2]).parent / "status").read_text()))
        self.end_headers()
    def log_message(self, *_): pass
http.server.HTTPServer(("127.0.0.1", int(pathlib.Path(sys.argv[2]).read_text())), Handler).serve_forever()
"""


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    (port,) = free_ports(1)
    spec = NodeSpec(1, tmp_path, 0, 0, port)
    spec.config.write_text(str(port))
    (tmp_path / "status").write_text("200")
    made = NodeProcess(spec, ("-c", SERVE), {})
    yield made
    made.kill()


def test_a_node_is_ready_when_readyz_succeeds(node: NodeProcess) -> None:
    async def act() -> None:
        (node.spec.folder / "status").write_text("503")
        node.start()
        with pytest.raises(TimeoutError, match="node 1 is ready"):
            await node.ready(within_s=1.0)
        (node.spec.folder / "status").write_text("200")
        await node.ready(within_s=10.0)

    asyncio.run(act())
    assert node.pid
    assert node.starts == 1


def test_a_node_can_be_paused_and_resumed(node: NodeProcess) -> None:
    """The kernel reports its state."""
    node.start()
    node.pause()
    asyncio.run(eventually(lambda: node.state() == "T", "it is stopped", 5.0))
    assert node.is_paused
    node.resume()
    asyncio.run(eventually(lambda: node.state() != "T", "it runs again", 5.0))


def test_a_kill_sets_the_exit_status(node: NodeProcess) -> None:
    """A second kill does nothing."""
    node.start()
    assert node.kill()
    assert node.status == -signal.SIGKILL
    assert not node.kill()
    assert node.pid == 0


def test_waiting_for_a_node_that_ended_fails_with_its_output(node: NodeProcess) -> None:
    """A node that cannot start is not waited for."""
    node.spec.config.write_text("no port")
    node.start()
    with pytest.raises(NodeEndedError, match="ValueError"):
        asyncio.run(node.ready(within_s=10.0))


def test_a_node_outlives_the_thread_that_started_it(node: NodeProcess) -> None:
    """The thread ends after the node is ready, so the kernel has its order to end the node by then."""

    def start() -> None:
        node.start()
        asyncio.run(node.ready())

    thread = threading.Thread(target=start)
    thread.start()
    thread.join()
    asyncio.run(eventually(lambda: not Path(f"/proc/self/task/{thread.native_id}").exists(), "it has ended"))

    assert node.is_ready()


@pytest.mark.skipif(shutil.which("setpriv") is None, reason="needs setpriv of util-linux")
def test_a_node_ends_with_the_harness(node: NodeProcess, tmp_path: Path) -> None:
    """Also if the harness is killed, so that no process is left running."""
    script = (
        "import sys, time; from pathlib import Path; from holdfast_chaos.cluster.layout import NodeSpec\n"
        "from holdfast_chaos.cluster.node_process import NodeProcess\n"
        f"spec = NodeSpec(1, Path({str(tmp_path)!r}), 0, 0, {node.spec.http})\n"
        f"node = NodeProcess(spec, ('-c', {SERVE!r}), {{}})\n"
        "node.start(); print(node.pid, flush=True); sys.stdin.read()\n"
    )
    with subprocess.Popen(
        [sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as harness:
        assert harness.stdout is not None
        pid = int(harness.stdout.readline())
        # The node ends with its parent only after setpriv has started Python.
        cmdline = Path(f"/proc/{pid}/cmdline")
        asyncio.run(eventually(lambda: b"setpriv" not in cmdline.read_bytes(), "the node begins"))
        harness.kill()
        harness.wait()

    def gone() -> bool:
        try:
            os.kill(pid, 0)
        except ProcessLookupError:
            return True
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"

    asyncio.run(eventually(gone, "the node ends", 10.0))
