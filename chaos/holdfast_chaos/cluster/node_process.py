"""One node as a process: it is started, signalled, and waited for.

Signals go only to processes that this module started and has not reaped yet, so they cannot hit any other
process.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from holdfast_chaos.cluster.host_network import launcher
from holdfast_chaos.cluster.layout import NodeSpec

POLL_S: Final = 0.1
"""Each poll costs the node and the harness one or two ms, at times when both are busy."""
START_WITHIN_S: Final = 60.0
_BOUND: Final = ("setpriv", "--pdeathsig", "KILL", "--") if shutil.which("setpriv") else ()
"""Makes the kernel end the node when the harness ends, even if that is killed. The kernel watches the thread
that started the node, so start nodes from the main thread."""


class NodeEndedError(Exception):
    """A node ended or failed to start on its own. The message includes the end of its output."""


async def eventually(reached: Callable[[], bool], what: str, within_s: float = START_WITHIN_S) -> None:
    """Waits for a condition of another process. The TimeoutError names the condition."""
    end = asyncio.get_running_loop().time() + within_s
    while not await asyncio.to_thread(reached):
        if asyncio.get_running_loop().time() > end:
            raise TimeoutError(f"not reached within {within_s:g} s: {what}")
        await asyncio.sleep(POLL_S)


class NodeProcess:
    """One node.

    Attributes:
        id: its id in the cluster; 0: not known yet.
        is_paused: it was stopped by SIGSTOP.
        starts: how often it was started.
        namespace: the network namespace of its host; None: that of the harness.
        release: the variables that select an earlier program; empty: that of this checkout.
        tls: for its HTTP port; None: plaintext.
    """

    def __init__(self, spec: NodeSpec, program: tuple[str, ...], environment: Mapping[str, str]) -> None:
        """program: Python arguments that run a node, such as ("-m", "holdfast_node")."""
        self.spec = spec
        self.number = spec.number
        self.id = spec.number
        self.is_paused = False
        self.starts = 0
        self.namespace: Path | None = None
        self.release: Mapping[str, str] = {}
        self.tls: ssl.SSLContext | None = None
        self._program = program
        self.environment = {**os.environ, **environment}
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, *, init: bool = False, environment: Mapping[str, str] | None = None) -> None:
        """Starts the process without waiting for it."""
        assert not self.is_running, f"node {self.number} is already running"
        command = [*_BOUND, sys.executable, *self._program, "--config", str(self.spec.config)]
        with self.spec.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*launcher(self.namespace), *command, *(["--init"] if init else [])],
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                env={**self.environment, **self.release, **(environment or {})},
                start_new_session=True,  # Ctrl-C reaches only the harness, which then ends its nodes
            )
        self.is_paused = False
        self.starts += 1

    @property
    def pid(self) -> int:
        """The process id; 0: not running."""
        return self._process.pid if self._process is not None and self.is_running else 0

    @property
    def is_running(self) -> bool:
        """Whether the process exists."""
        return self._process is not None and self._process.poll() is None

    @property
    def status(self) -> int | None:
        """The exit status of the last process; -N: ended by signal N; None: it is running."""
        return None if self._process is None else self._process.poll()

    def kill(self) -> bool:
        """Sends SIGKILL and reaps the process. False: it was not running."""
        if self._process is None or not self.is_running:
            return False
        self._process.send_signal(signal.SIGKILL)
        self._process.wait()
        self.is_paused = False
        return True

    def stop(self, within_s: float = 10.0) -> int:
        """Sends SIGTERM and waits; returns the exit status. Raises TimeoutError."""
        assert self._process is not None
        self._process.send_signal(signal.SIGTERM)
        try:
            return self._process.wait(timeout=within_s)
        except subprocess.TimeoutExpired:
            raise TimeoutError(f"node {self.number} did not end within {within_s:g} s") from None

    def pause(self) -> None:
        """Sends SIGSTOP."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        self.is_paused = True

    def resume(self) -> None:
        """Sends SIGCONT."""
        if self._process is not None and self.is_running:
            self._process.send_signal(signal.SIGCONT)
        self.is_paused = False

    def state(self) -> str:
        """The state letter from /proc (T: stopped); empty: no such process."""
        try:
            with open(f"/proc/{self.pid}/stat", encoding="ascii") as file:  # noqa: PTH123
                return file.read().rpartition(")")[2].split()[0]
        except OSError:
            return ""

    def is_ready(self) -> bool:
        """Asks /readyz; blocks. Raises NodeEndedError."""
        if not self.is_running:
            raise NodeEndedError(f"node {self.number} ended with status {self.status}:\n{self.log_tail()}")
        url = f"{'https' if self.tls else 'http'}://{self.spec.http_address}/readyz"
        direct = urllib.request.ProxyHandler({})
        opener = urllib.request.build_opener(direct, urllib.request.HTTPSHandler(context=self.tls))
        try:
            with opener.open(url, timeout=2) as answer:
                return bool(answer.status == 200)
        except (urllib.error.URLError, OSError):
            return False

    async def ready(self, within_s: float = START_WITHIN_S) -> None:
        """Waits until the node is ready."""
        await eventually(self.is_ready, f"node {self.number} is ready", within_s)

    def log_tail(self) -> str:
        """The end of the node's output."""
        return self.spec.log.read_text(errors="replace")[-4000:]

    def __repr__(self) -> str:
        state = "paused" if self.is_paused else f"pid {self.pid}" if self.is_running else "down"
        return f"<NodeProcess {self.number} {state}, {self.starts} starts>"
