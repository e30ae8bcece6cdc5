"""In the node: starts the process of the device port, gives it the certificate, and keeps it running."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator
from typing import Final

from holdfast.errors import Reason

from holdfast_node.config import Config, split_address
from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.network import grpc_port
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.listener import PortInUseError, bind
from holdfast_node.rpc.device_port.calls import Handlers, RelayedCall
from holdfast_node.rpc.device_port.link import TICK_S, Link
from holdfast_node.v1.device_port_pb2 import NodeFrame, PortFrame

log = logging.getLogger(__name__)

START_S: Final = 60.0
STOP_S: Final = 2.0
"""A process that has not stopped by then is killed."""
RESTART_S: Final = 1.0


def _spawn(stdin: socket.socket) -> int:
    """Not by the event loop, which would fork and so run the fork handlers of gRPC."""
    words, actions = [sys.executable, "-m", __package__], [(os.POSIX_SPAWN_DUP2, stdin.fileno(), 0)]
    return os.posix_spawn(sys.executable, words, os.environ, file_actions=actions)


class _Process:
    """One life of the process."""

    def __init__(self, handlers: Handlers, traffic: Traffic) -> None:
        self.link = Link(NodeFrame, self._received)
        self.opened: asyncio.Future[str] = asyncio.Future()  # with its problem, if it has one
        self._handlers, self._traffic = handlers, traffic
        self._calls: dict[int, RelayedCall] = {}

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Raises OSError."""
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                pid = _spawn(theirs)
            try:
                await self.link.open(ours)
                try:
                    yield
                finally:
                    await self._stop()
            finally:
                os.kill(pid, signal.SIGKILL)
                await asyncio.to_thread(os.waitpid, pid, 0)

    async def _stop(self) -> None:
        self.link.frame().stop = True
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.link.lost.wait(), STOP_S)
        self.link.close()
        for call in self._calls.values():
            call.task.cancel()

    def _received(self, data: bytes) -> None:
        frame, calls = PortFrame.FromString(data), self._calls
        if frame.listening or frame.problem:
            self.opened.set_result(frame.problem)
        for call in frame.calls:
            calls[call.id] = relayed = RelayedCall(call, self.link, self._handlers)
            relayed.task.add_done_callback(lambda _, number=call.id: calls.pop(number))  # type: ignore[misc]
        for number in filter(calls.__contains__, frame.written):
            calls[number].on_written()
        for number in filter(calls.__contains__, frame.cancelled):
            calls[number].task.cancel()
        if frame.refused:
            self._traffic.failed(Reason.BUSY, frame.refused)


class DevicePort:
    """With TLS it takes no plaintext in any mode."""

    def __init__(
        self, config: Config, tls: NodeCertificates | None, handlers: Handlers, traffic: Traffic
    ) -> None:
        self._config, self._tls, self._handlers, self._traffic = config, tls, handlers, traffic
        self._has_opened: asyncio.Future[None] = asyncio.Future()

    @contextlib.asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        """Keeps the port open. Raises PortInUseError."""
        host = split_address("address", self._config.address)[0]
        for probe in bind(host, self._config.device_port, "devices (`device_port`)"):
            probe.close()
        task = asyncio.create_task(self._keep_running())
        try:
            await self._has_opened
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])

    async def _keep_running(self) -> None:
        while True:
            process = _Process(self._handlers, self._traffic)
            try:
                async with process.running():
                    problem = await self._watch(process)
            except OSError as failure:
                problem = str(failure)
            if not self._has_opened.done():
                self._has_opened.set_exception(PortInUseError(f"the device port did not open: {problem}"))
                return
            log.error("device_port.ended: %s; it starts again in %g s", problem, RESTART_S)
            await asyncio.sleep(RESTART_S)

    async def _watch(self, process: _Process) -> str:
        """Returns why the process is of no use any more."""
        sent, loop = None, asyncio.get_running_loop()
        start_by = loop.time() + START_S
        while not process.link.lost.is_set():
            frame, settings = process.link.frame(), self._settings()
            if settings != sent:
                frame.settings.CopyFrom(sent := settings)
            if not process.opened.done():
                await asyncio.wait([process.opened], timeout=TICK_S)
                if not process.opened.done() and loop.time() > start_by:
                    return f"its process did not start within {START_S:g} s"
            elif problem := process.opened.result():
                return problem
            else:
                if not self._has_opened.done():
                    self._has_opened.set_result(None)
                await asyncio.sleep(TICK_S)
        return "its process has ended"

    def _settings(self) -> NodeFrame.Settings:
        config, tls = self._config, self._tls
        return NodeFrame.Settings(
            address=f"{config.address.rpartition(':')[0]}:{config.device_port}",
            options=grpc_port.device_options(config),
            require_client_cert=tls is not None and tls.settings.require_client_cert,
            **(tls.credentials().pem._asdict() if tls else {}),
        )
