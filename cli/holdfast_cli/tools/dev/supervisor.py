"""Runs the nodes and the worker of a dev cluster as processes, and restarts those that die.

If a node dies before the cluster has served, the start fails with the last lines of its log.

Stopping sends SIGTERM to the worker, then to all nodes, and SIGKILL to those that still run after `STOP_S`
or at the second Ctrl-C. Each has its own session, so that Ctrl-C in the terminal only reaches the supervisor.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import ssl
import sys
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from holdfast._admin.connection import Connection
from holdfast._shared import children
from holdfast._shared.network.settings import VARIABLES
from holdfast.errors import HoldfastError
from holdfast.v1.placement_pb2 import GetMapRequest

from holdfast_cli.commands import CommandError
from holdfast_cli.tools.dev import layout as dev_layout

if TYPE_CHECKING:
    from holdfast_cli.tools.dev.layout import Shape

READY_S = 60.0
# A start that takes longer than this prints what it waits for.
SLOW_S = 10.0
STOP_S = 10.0
PROBE_EVERY_S = 0.05
PROBE_TIMEOUT_S = 1.0
WORKER = 0  # in place of the id of a node
PAUSE_LAST_S = 10.0
LOG_LINES_SHOWN = 15
_OF_OTHER_CLUSTERS = {"HOLDFAST_CONTEXT", "HOLDFAST_TOKEN", "HOLDFAST_TOKEN_FILE", *VARIABLES.values()}


class Supervisor:
    """The processes of one cluster. `run` returns when `stop` was called and all processes have ended."""

    def __init__(self, folder: Path, shape: Shape, report: Callable[[str], None]) -> None:
        self._folder = folder
        self._shape = shape
        self._report = report
        self._processes: dict[int, asyncio.subprocess.Process] = {}
        self._worker_arguments: list[str] = []
        self._logs = {node: dev_layout.node_home(folder, node) / "log" for node in shape.node_ids()}
        self._stopping = asyncio.Event()
        self._hurry = asyncio.Event()
        self._is_ready = False
        self._not_ready: dict[int, str] = {}  # node -> why it is not ready, by its last answer

    def __repr__(self) -> str:
        return f"<Supervisor of {len(self._processes)} processes, ready={self._is_ready}>"

    def stop(self) -> None:
        """Stops all nodes. Called again, it kills them."""
        if self._stopping.is_set():
            self._hurry.set()
        self._stopping.set()

    async def run(self, ready: Callable[[], Awaitable[None] | None]) -> None:
        """Starts the nodes, calls `ready` when all of them serve, and keeps them running until `stop`.

        Raises CommandError when a node dies before all serve, or when they are not ready in READY_S.
        """
        loop = asyncio.get_running_loop()
        failed: BaseException | None = None
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self.stop)
        try:
            async with asyncio.TaskGroup() as tasks:
                for node in self._shape.node_ids():
                    tasks.create_task(self._keep(node))
                tasks.create_task(self._announce(ready))
        except* CommandError as failures:
            failed = failures.exceptions[0]
        finally:
            self._stopping.set()
            await self._end([WORKER], "the worker")  # while the nodes serve, so that it can release its jobs
            await self._end(self._shape.node_ids(), "nodes")
            for number in (signal.SIGINT, signal.SIGTERM):
                loop.remove_signal_handler(number)
        if failed is not None:
            raise failed

    async def keep_worker(self, arguments: list[str], log: Path) -> None:
        """Runs `holdfast` with these arguments until `stop`, as it runs a node."""
        self._worker_arguments, self._logs[WORKER] = arguments, log
        await self._keep(WORKER)

    # ---- one process --------------------------------------------------------------

    async def _keep(self, node: int) -> None:
        def died(process: asyncio.subprocess.Process, pause: float) -> None:
            end = _end_text(process.returncode)
            if not self._is_ready:
                raise CommandError(f"node {node} {end} during the start:\n{self._last_lines(node)}")
            when = f" in {pause:g} s" if pause else ""
            why = f":\n{self._last_lines(node, 1)}" if node == WORKER and process.returncode == 1 else ""
            self._report(f"{_name(node)} (pid {process.pid}) {end}; restarting it{when}{why}")

        await children.keep_running(lambda: self._spawn(node), died, self._stopping, PAUSE_LAST_S)

    async def _spawn(self, node: int) -> asyncio.subprocess.Process:
        environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
        if node == WORKER:
            arguments = ["holdfast_cli", *self._worker_arguments]
            environment = {
                name: value for name, value in environment.items() if name not in _OF_OTHER_CLUSTERS
            }
        else:
            config = dev_layout.node_home(self._folder, node) / "config.toml"
            arguments = ["holdfast_node", "--config", str(config), *([] if self._shape.made else ["--init"])]
        with self._logs[node].open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-P", "-m", *arguments, stdin=asyncio.subprocess.DEVNULL, stdout=log,
                stderr=log, start_new_session=True, env=environment,
            )  # fmt: skip
        if self._is_ready and node in self._processes:
            self._report(f"{_name(node)} restarted (pid {process.pid})")
        self._processes[node] = process
        return process

    def _last_lines(self, node: int, count: int = LOG_LINES_SHOWN) -> str:
        log = self._logs[node]
        with contextlib.suppress(OSError):
            lines = log.read_text(encoding="utf-8", errors="replace").splitlines()[-count:]
            return "\n".join(f"  {line}" for line in lines)
        return f"  ({log} cannot be read)"

    # ---- getting ready ------------------------------------------------------------

    async def _announce(self, ready: Callable[[], Awaitable[None] | None]) -> None:
        slow = asyncio.get_running_loop().call_later(SLOW_S, self._report_not_ready)
        try:
            async with asyncio.timeout(READY_S):
                while not self._stopping.is_set() and not await self._serves():  # noqa: ASYNC110 see below
                    # The nodes are other processes: nothing here can be awaited.
                    await asyncio.sleep(PROBE_EVERY_S)
        except TimeoutError:
            raise CommandError(
                f"the cluster is not ready after {READY_S:.0f} s; see {self._folder}/node-*/log"
                + "".join(f"\n  {line}" for line in self._not_ready_lines())
            ) from None
        finally:
            slow.cancel()
        if not self._stopping.is_set():
            self._is_ready = True
            self._shape = self._shape._replace(made=True)
            dev_layout.write(self._folder, self._shape)
            await (ready() or asyncio.sleep(0))

    def _not_ready_lines(self) -> list[str]:
        return [f"node {node}: {why}" for node, why in self._not_ready.items()]

    def _report_not_ready(self) -> None:
        for line in self._not_ready_lines():
            self._report(f"not ready yet: {line}")

    async def _serves(self) -> bool:
        """Whether all nodes are ready and all shards have a leader."""
        nodes = self._shape.node_ids()
        ca = dev_layout.certs_home(self._folder) / "ca.crt"
        tls = ssl.create_default_context(cafile=ca) if self._shape.secure else None
        answers = await asyncio.gather(*(readiness_problem(self._shape.http(node), tls) for node in nodes))
        self._not_ready = {node: why for node, why in zip(nodes, answers, strict=True) if why}
        if self._not_ready or self._shape.secure:  # the map would need a token
            return not self._not_ready
        try:
            async with Connection.to(self._shape.address(self._shape.first), PROBE_TIMEOUT_S) as admin:
                shards = (await admin.get_map(GetMapRequest())).map
        except HoldfastError:
            return False
        return all(shard.leader for shard in shards.shards)

    # ---- stopping -----------------------------------------------------------------

    async def _end(self, nodes: Iterable[int], what: str) -> None:
        started = [self._processes[node] for node in nodes if node in self._processes]
        for process in started:
            with contextlib.suppress(ProcessLookupError):
                process.terminate()
        if killed := await children.reap(started, STOP_S, self._hurry):
            self._report(f"killing {what} that did not stop: pid {', '.join(str(p.pid) for p in killed)}")


def _name(node: int) -> str:
    return "the worker" if node == WORKER else f"node {node}"


def _end_text(status: int | None) -> str:
    if status is not None and status < 0:
        return f"was killed by {signal.Signals(-status).name}"
    return f"exited with status {status}"


async def readiness_problem(http: str, tls: ssl.SSLContext | None = None) -> str:
    """Why the node with this HTTP address is not ready, as its /readyz reports. Empty: it is ready."""
    host, _, port = http.rpartition(":")
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, int(port), ssl=tls)
            try:
                writer.write(f"GET /readyz HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n".encode())
                answer = await reader.read()
            finally:
                writer.close()
                with contextlib.suppress(OSError):
                    await writer.wait_closed()
    except (OSError, TimeoutError):
        return f"http://{http}/readyz does not answer"
    head, _, body = answer.partition(b"\r\n\r\n")
    if head.split()[1:2] == [b"200"]:
        return ""
    with contextlib.suppress(ValueError, KeyError, TypeError):
        return "; ".join(json.loads(body)["problems"]) or "no reason given"
    return "no reason given"
