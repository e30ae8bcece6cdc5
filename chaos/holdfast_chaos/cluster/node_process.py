"""Starts, signals and waits for the process of one node.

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
import threading
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from holdfast_chaos.cluster.host_network import launcher
from holdfast_chaos.cluster.layout import NodeSpec

POLL_S: Final = 0.1
"""The interval between polls of a process.

Each poll costs the node and the harness one or two milliseconds, at times when both are busy.
"""
START_WITHIN_S: Final = 60.0
_BOUND: Final = ("setpriv", "--pdeathsig", "KILL", "--") if shutil.which("setpriv") else ()
"""A command prefix that makes the kernel kill the node when the harness exits or is killed."""
_STARTER: Final = ThreadPoolExecutor(1, "node-starter")
"""A long-lived thread that starts nodes on behalf of threads that may exit early.

The kernel sends the parent-death signal as soon as the thread that started the node exits.
"""


class NodeEndedError(Exception):
    """A node ended or failed to start on its own. The message includes the end of its output."""


async def eventually(reached: Callable[[], bool], what: str, within_s: float = START_WITHIN_S) -> None:
    """Polls until `reached` returns true, or raises a TimeoutError that mentions `what`."""
    end = asyncio.get_running_loop().time() + within_s
    while not await asyncio.to_thread(reached):
        if asyncio.get_running_loop().time() > end:
            raise TimeoutError(f"not reached within {within_s:g} s: {what}")
        await asyncio.sleep(POLL_S)


class NodeProcess:
    """The process of one node, across restarts.

    Attributes:
        id: The node's id in the cluster, or 0 if it is not known yet.
        is_paused: Whether the process was stopped by SIGSTOP.
        starts: The number of times that the node was started.
        namespace: The network namespace of the node's host, or None if it shares the harness's.
        release: The environment variables that select an earlier release. If empty, the node runs this
            checkout.
        tls: The TLS context for calls to the HTTP port, or None for plaintext.
        process: The most recent process, or None if the node was never started.
    """

    role = "node"

    def __init__(self, spec: NodeSpec, program: tuple[str, ...], environment: Mapping[str, str]) -> None:
        """Prepares a node that runs Python with the arguments `program`, such as `-m holdfast_node`."""
        self.spec = spec
        self.number = spec.number
        self.id = spec.number
        self.is_paused = False
        self.starts = 0
        self.namespace: Path | None = None
        self.release: Mapping[str, str] = {}
        self.tls: ssl.SSLContext | None = None
        self.program = program
        self.environment = {**os.environ, **environment}
        self.process: subprocess.Popen[bytes] | None = None

    def start(
        self,
        *,
        init: bool = False,
        environment: Mapping[str, str] | None = None,
        flags: Sequence[str] = (),
        cwd: Path | None = None,
    ) -> None:
        """Starts the process without waiting for it.

        If `flags` are given, they replace the --config argument.
        """
        assert not self.is_running, f"{self.role} {self.number} is already running"
        command = [sys.executable, *self.program, *(flags or ("--config", str(self.spec.config)))]

        def spawn() -> subprocess.Popen[bytes]:
            with self.spec.log.open("ab") as log:
                return self._spawn(
                    [*command, *(["--init"] if init else [])],
                    stdout=log,
                    stderr=log,
                    stdin=subprocess.DEVNULL,
                    cwd=cwd,
                    env={**self.environment, **self.release, **(environment or {})},
                    start_new_session=True,  # Ctrl-C reaches only the harness, which then ends its nodes
                )

        is_main = threading.current_thread() is threading.main_thread()
        self.process = spawn() if is_main else _STARTER.submit(spawn).result()
        self.is_paused = False
        self.starts += 1

    def _spawn(self, command: list[str], **options: Any) -> subprocess.Popen[bytes]:
        return subprocess.Popen([*launcher(self.namespace), *_BOUND, *command], **options)

    @property
    def pid(self) -> int:
        """The process id, or 0 if the node is not running."""
        return self.process.pid if self.process is not None and self.is_running else 0

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def status(self) -> int | None:
        """The last process's exit status (-N if signal N ended it), or None if it has not exited."""
        return None if self.process is None else self.process.poll()

    def kill(self) -> bool:
        """Sends SIGKILL and reaps the process. Returns False if it was not running."""
        if self.process is None or not self.is_running:
            return False
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        self.is_paused = False
        return True

    def stop(self, within_s: float = 10.0) -> int:
        """Sends SIGTERM and waits; returns the exit status. Raises TimeoutError."""
        assert self.process is not None
        self.process.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(timeout=within_s)
        except subprocess.TimeoutExpired:
            raise TimeoutError(f"{self.role} {self.number} did not end within {within_s:g} s") from None

    def pause(self) -> None:
        """Pauses the process by sending it SIGSTOP."""
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP)
        self.is_paused = True

    def resume(self) -> None:
        """Resumes the paused process by sending it SIGCONT."""
        if self.process is not None and self.is_running:
            self.process.send_signal(signal.SIGCONT)
        self.is_paused = False

    def state(self) -> str:
        """Returns the state letter from /proc (T for stopped), or "" if there is no process."""
        try:
            with open(f"/proc/{self.pid}/stat", encoding="ascii") as file:  # noqa: PTH123
                return file.read().rpartition(")")[2].split()[0]
        except OSError:
            return ""

    def is_ready(self) -> bool:
        """Returns whether /readyz reports that the node is ready.

        This call blocks, and raises NodeEndedError if the node has exited.
        """
        if not self.is_running:
            raise NodeEndedError(
                f"{self.role} {self.number} ended with status {self.status}:\n{self.log_tail()}"
            )
        try:
            return self.http_get("/readyz", within_s=2.0)[0] == HTTPStatus.OK
        except OSError:
            return False

    def http_get(self, path: str, *, token: str = "", within_s: float = 5.0) -> tuple[int, str]:
        """Sends a blocking GET to the HTTP port, and returns the status and body.

        Raises OSError if the connection fails.
        """
        url = f"{'https' if self.tls else 'http'}://{self.spec.http_address}{path}"
        direct = urllib.request.ProxyHandler({})
        opener = urllib.request.build_opener(direct, urllib.request.HTTPSHandler(context=self.tls))
        opener.addheaders = [("Authorization", f"Bearer {token}")] if token else []
        try:
            with opener.open(url, timeout=within_s) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as refusal:
            with refusal:
                return refusal.code, refusal.read().decode()

    async def ready(self, within_s: float = START_WITHIN_S) -> None:
        """Waits until the node is ready."""
        await eventually(self.is_ready, f"{self.role} {self.number} is ready", within_s)

    def log_tail(self) -> str:
        """Returns the last 4000 characters of the node's output."""
        return self.spec.log.read_text(errors="replace")[-4000:]

    def __repr__(self) -> str:
        state = "paused" if self.is_paused else f"pid {self.pid}" if self.is_running else "down"
        return f"<NodeProcess {self.number} {state}, {self.starts} starts>"
