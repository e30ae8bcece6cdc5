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
from functools import partial
from typing import Final

from holdfast.errors import Reason

from holdfast_node.config import Config, split_address
from holdfast_node.network import grpc_port
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.listener import PortInUseError, bind
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Methods
from holdfast_node.rpc.device_port.calls import RelayedCall
from holdfast_node.rpc.device_port.link import Link
from holdfast_node.v1.device_port_pb2 import NodeFrame, PortFrame

log = logging.getLogger(__name__)

FROZEN_S: Final = 30.0
"""Generous, because the process gives way to all others."""
STOP_S: Final = 2.0
"""A process that has not stopped by then is killed."""
RESTART_S_MIN, RESTART_S_MAX = 1.0, 16.0


def _spawn(stdin: socket.socket) -> int:
    """Not by the event loop, which would fork and so run the fork handlers of gRPC."""
    words, actions = [sys.executable, "-P", "-m", __package__], [(os.POSIX_SPAWN_DUP2, stdin.fileno(), 0)]
    return os.posix_spawn(sys.executable, words, os.environ, file_actions=actions)


class _Process:
    """One life of the process."""

    def __init__(self, context: NodeContext, methods: Methods) -> None:
        self.link = Link(NodeFrame, self._received)
        self.is_listening = False
        self.problem = ""
        self._context, self._methods = context, methods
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
        self.is_listening |= frame.listening
        self.problem = self.problem or frame.problem
        for call in frame.calls:
            calls[call.id] = relayed = RelayedCall(call, self.link, self._context, self._methods)
            relayed.task.add_done_callback(partial(calls.pop, call.id))
        for number in filter(calls.__contains__, frame.written):
            calls[number].on_written()
        for number in filter(calls.__contains__, frame.cancelled):
            calls[number].task.cancel()
        if frame.refused:
            self._context.traffic.failed(Reason.BUSY, frame.refused)


class DevicePort:
    """With TLS it takes no plaintext in any mode."""

    def __init__(
        self, config: Config, tls: NodeCertificates | None, context: NodeContext, methods: Methods
    ) -> None:
        self._config, self._tls, self._context, self._methods = config, tls, context, methods
        self._has_opened: asyncio.Future[None] = asyncio.Future()
        self._problem = ""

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

    def warnings(self) -> list[str]:
        """What an operator should do something about."""
        return [f"the device port is closed: {self._problem}"] if self._problem else []

    async def _keep_running(self) -> None:
        pause_s = RESTART_S_MIN
        while True:
            process = _Process(self._context, self._methods)
            try:
                async with process.running():
                    self._problem = await self._watch(process)
            except OSError as failure:
                self._problem = str(failure)
            if not self._has_opened.done():
                self._has_opened.set_exception(PortInUseError(self.warnings()[0]))
                return
            pause_s = RESTART_S_MIN if process.is_listening else min(2 * pause_s, RESTART_S_MAX)
            log.error("device_port.ended: %s; it starts again in %g s", self._problem, pause_s)
            await asyncio.sleep(pause_s)

    async def _watch(self, process: _Process) -> str:
        """Returns why the process is of no use any more."""
        link, sent = process.link, None
        while not (link.lost.is_set() or process.problem):
            if link.silent_s >= FROZEN_S:
                return f"its process has been silent for {FROZEN_S:g} s"
            if (settings := self._settings()) != sent:
                link.frame().settings.CopyFrom(sent := settings)
            if process.is_listening:
                self._problem = ""
                if not self._has_opened.done():
                    self._has_opened.set_result(None)
            await link.tick()
        return process.problem or "its process has ended"

    def _settings(self) -> NodeFrame.Settings:
        config, tls = self._config, self._tls
        return NodeFrame.Settings(
            address=f"{config.address.rpartition(':')[0]}:{config.device_port}",
            options=grpc_port.device_options(config),
            require_client_cert=tls is not None and tls.settings.require_client_cert,
            **(tls.credentials().pem._asdict() if tls else {}),
        )
