"""Runs the nodes and the worker of a dev cluster as processes, and restarts those that die.

If a node dies before the cluster has served, the start fails with the last lines of its log.

Stopping sends SIGTERM to the worker, then to all nodes, and SIGKILL to those that still run after `STOP_S`
or at the second Ctrl-C. Each has its own process group, so that Ctrl-C only reaches the supervisor. If the
supervisor is killed, the nodes stop by themselves.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import signal
import ssl
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from holdfast._admin.connection import Connection
from holdfast._shared import children, host_port
from holdfast._shared.network.settings import VARIABLES
from holdfast.errors import HoldfastError
from holdfast.v1.placement_pb2 import GetMapRequest
from holdfast_raft.platform import operating_system

from holdfast_cli.commands import CommandError
from holdfast_cli.tools.dev import layout as dev_layout

if TYPE_CHECKING:
    from holdfast.v1.types_pb2 import Shard

    from holdfast_cli.tools.dev.layout import Shape

READY_S = 60.0
# A start that takes longer than this prints what it waits for.
SLOW_S = 10.0
STOP_S = 10.0
PROBE_EVERY_S = 0.05
PROBE_TIMEOUT_S = 1.0
REMOVAL_EVERY_S = 1.0
WORKER = 0  # the key under which the worker is stored among the nodes
PAUSE_LAST_S = 10.0
LOG_LINES_SHOWN = 15
_CLUSTER_VARIABLES = {"HOLDFAST_CONTEXT", "HOLDFAST_TOKEN", "HOLDFAST_TOKEN_FILE", *VARIABLES.values()}
# These variables configure some other node. They would point a dev node at that node's files or cluster.
_NODE_VARIABLES = re.compile(
    "HOLDFAST_(CLUSTER_ID|NODE|SEEDS|JOIN|RESTORE|DATA_DIR|PROCESSES|ADVERTISE|(HTTP_)?ADDRESS|[A-Z]+_PORT"
    "|AUDIT_FILE|TLS_.*)"
)


def own_environment() -> dict[str, str]:
    """Returns the environment without the variables that name another cluster or its credentials."""
    return {name: value for name, value in os.environ.items() if name not in _CLUSTER_VARIABLES}


class Supervisor:
    """The processes of one cluster. `run` returns when `stop` was called and all processes have ended."""

    def __init__(
        self, folder: Path, shape: Shape, report: Callable[[str], None], *, is_throwaway: bool = False
    ) -> None:
        """Prepares the supervisor.

        If `is_throwaway` is set, the data is not kept, so the processes are killed at the end without a clean
        shutdown.
        """
        self.node_ids = shape.node_ids()
        self._is_throwaway = is_throwaway
        self._tasks = asyncio.TaskGroup()
        self._keepers: dict[int, asyncio.Task[None]] = {}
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

    async def run(self, beside: Callable[[], Awaitable[None]]) -> None:
        """Runs the nodes until `stop` is called, and starts `beside` once all of them serve.

        Raises CommandError when a node dies before all serve, or when they are not ready in READY_S.
        """
        operating_system.allow_stopped_children()
        failed: BaseException | None = None
        try:
            async with self._tasks:
                for node in self.node_ids:
                    self._start(node)
                work = self._tasks.create_task(self._when_ready(beside))
                removals = self._tasks.create_task(self._report_removals())
                await self._stopping.wait()
                work.cancel()
                removals.cancel()
        except* (CommandError, HoldfastError) as failures:
            failed = failures
            while isinstance(failed, BaseExceptionGroup):
                failed = failed.exceptions[0]
        finally:
            self._stopping.set()
            await self._end([WORKER], "the worker")  # while the nodes serve, so that it can release its jobs
            await self._end(self.node_ids, "nodes")
        if failed is not None:
            raise failed

    async def keep_worker(self, arguments: list[str], log: Path) -> None:
        """Runs the worker with these `holdfast` arguments, and restarts it if it dies, until `stop`."""
        self._worker_arguments, self._logs[WORKER] = arguments, log
        await self._keep(WORKER)

    # ---- faults -------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def killed(self, node: int) -> AsyncIterator[None]:
        """Kills a node, and starts it again after the block."""
        self._keepers[node].cancel()
        self._signal([node], signal.SIGKILL)
        await self._processes[node].wait()
        del self._processes[node]
        yield
        self._start(node)

    def pause(self, nodes: Iterable[int]) -> None:
        """Freezes these nodes until `resume`."""
        self._signal(nodes, signal.SIGSTOP)

    def resume(self, nodes: Iterable[int]) -> None:
        """Lets these nodes continue. It does nothing to one that is not paused."""
        self._signal(nodes, signal.SIGCONT)

    def _signal(self, nodes: Iterable[int], number: signal.Signals) -> None:
        for node in self._processes.keys() & nodes:
            with contextlib.suppress(ProcessLookupError):  # it has ended
                self._processes[node].send_signal(number)

    # ---- one process --------------------------------------------------------------

    def _start(self, node: int) -> None:
        self._keepers[node] = self._tasks.create_task(self._keep(node))

    async def _keep(self, node: int) -> None:
        def died(process: asyncio.subprocess.Process, pause: float) -> None:
            end = _end_text(process.returncode)
            if not self._is_ready:
                raise CommandError(f"node {node} {end} during the start:\n{self._last_lines(node)}")
            when = f" in {pause:g} s" if pause else ""
            why = f":\n{self._last_lines(node, 1)}" if node == WORKER and process.returncode == 1 else ""
            self._report(f"{_name(node)} (pid {process.pid}) {end}; restarting it{when}{why}")

        await children.keep_running(lambda: self._spawn(node), died, self._stopping, PAUSE_LAST_S)

    async def _report_removals(self) -> None:
        """Reports nodes that are removed from the cluster.

        A removed node closes its ports but does not exit, so only its data directory shows the removal.
        """
        members = set(self.node_ids)
        while members:
            await asyncio.sleep(REMOVAL_EVERY_S)
            for node in [node for node in sorted(members) if dev_layout.is_removed(self._folder, node)]:
                members.remove(node)
                self._report(
                    f"node {node} was removed from the cluster: {self._shape.address(node)} no longer serves,"
                    " and the next start leaves the node out"
                )

    async def _spawn(self, node: int) -> asyncio.subprocess.Process:
        environment = {
            name: text for name, text in own_environment().items() if not _NODE_VARIABLES.fullmatch(name)
        }
        if node == WORKER:
            arguments = ["holdfast_cli", *self._worker_arguments]
        else:
            config = dev_layout.node_home(self._folder, node) / "config.toml"
            arguments = ["holdfast_node", "--config", str(config), *([] if self._shape.made else ["--init"])]
            arguments += ["--process", "1"]  # as a supervised process, it stops when its input is closed
        with self._logs[node].open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-P", "-m", *arguments, stdin=asyncio.subprocess.PIPE, stdout=log,
                stderr=log, process_group=0, env={**environment, "PYTHONUNBUFFERED": "1"},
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

    async def until_it_serves(self) -> None:
        """Waits until all nodes are ready and all shards have a leader."""
        while not await self._serves():  # noqa: ASYNC110 - the nodes are other processes
            await asyncio.sleep(PROBE_EVERY_S)

    async def _when_ready(self, beside: Callable[[], Awaitable[None]]) -> None:
        slow = asyncio.get_running_loop().call_later(SLOW_S, self._report_not_ready)
        try:
            async with asyncio.timeout(READY_S):
                await self.until_it_serves()
        except TimeoutError:
            logs = "--data DIR keeps the logs" if self._is_throwaway else f"see {self._folder}/node-*/log"
            raise CommandError(
                f"the cluster is not ready after {READY_S:.0f} s; {logs}"
                + "".join(f"\n  {line}" for line in self._not_ready_lines())
            ) from None
        finally:
            slow.cancel()
        self._is_ready = True
        self._shape = self._shape._replace(made=True)
        dev_layout.write(self._folder, self._shape)
        await beside()

    def _not_ready_lines(self) -> list[str]:
        return [f"node {node}: {why}" for node, why in self._not_ready.items()]

    def _report_not_ready(self) -> None:
        for line in self._not_ready_lines():
            self._report(f"not ready yet: {line}")

    async def nodes_not_ready(self) -> dict[int, str]:
        """Probes all nodes, and returns the cause for each one that is not ready."""
        nodes = self._shape.node_ids()
        ca = dev_layout.certs_home(self._folder) / "ca.crt"
        tls = ssl.create_default_context(cafile=ca) if self._shape.secure else None
        answers = await asyncio.gather(*(not_ready_reason(self._shape.http(node), tls) for node in nodes))
        return {node: why for node, why in zip(nodes, answers, strict=True) if why}

    async def _serves(self) -> bool:
        self._not_ready = await self.nodes_not_ready()
        if self._not_ready or self._shape.secure:  # reading the shard map would need a token
            return not self._not_ready
        try:
            async with Connection.to(self._shape.address(self._shape.first), PROBE_TIMEOUT_S) as admin:
                shards = (await admin.get_map(GetMapRequest())).map
        except HoldfastError:
            return False
        return not any(lacks_leader(shard, self._shape.first) for shard in shards.shards)

    # ---- stopping -----------------------------------------------------------------

    async def _end(self, nodes: list[int], what: str) -> None:
        started = [self._processes[node] for node in nodes if node in self._processes]
        self._signal(nodes, signal.SIGKILL if self._is_throwaway else signal.SIGTERM)
        if killed := await children.reap(started, STOP_S, self._hurry):
            self._report(f"killing {what} that did not stop: pid {', '.join(str(p.pid) for p in killed)}")


def lacks_leader(shard: Shard, node: int) -> bool:
    """Returns whether this node's map shows the shard without a leader.

    Only a node with a replica can tell.
    """
    return not shard.leader and any(replica.node == node for replica in shard.replicas)


def _name(node: int) -> str:
    return "the worker" if node == WORKER else f"node {node}"


def _end_text(status: int | None) -> str:
    if status is not None and status < 0:
        return f"was killed by {signal.Signals(-status).name}"
    return f"exited with status {status}"


async def not_ready_reason(http: str, tls: ssl.SSLContext | None = None) -> str:
    """Probes a node's /readyz, and returns why it is not ready, or an empty string if it is."""
    host, port = host_port.split(http)
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, int(port), ssl=tls)
            try:
                writer.write(f"GET /readyz HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n".encode())
                response = await reader.read()
            finally:
                writer.close()
                with contextlib.suppress(OSError):
                    await writer.wait_closed()
    except OSError, TimeoutError:
        return f"{'https' if tls else 'http'}://{http}/readyz does not answer"
    head, _, body = response.partition(b"\r\n\r\n")
    if head.split()[1:2] == [b"200"]:
        return ""
    with contextlib.suppress(ValueError, KeyError, TypeError):
        return "; ".join(json.loads(body)["problems"]) or "no reason given"
    return "no reason given"
