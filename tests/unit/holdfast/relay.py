"""A TCP relay in front of a node. Like a NAT gateway, it can forget its connections: they stay open, but
no data passes.
"""

from __future__ import annotations

import asyncio
import contextlib


class Relay:
    """Forwards to `target`. Later connections still work after `forget_connections`."""

    def __init__(self, target: str) -> None:
        self.address = ""
        self._target = target
        self._passes = asyncio.Event()
        self._passes.set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._writers: list[asyncio.StreamWriter] = []
        self._server: asyncio.Server | None = None

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def forget_connections(self) -> None:
        self._passes.clear()  # of those that there are: the next ones get an event of their own
        self._passes = asyncio.Event()
        self._passes.set()

    async def close(self) -> None:
        assert self._server is not None
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for writer in self._writers:
            writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        passes = self._passes
        host, _, port = self._target.rpartition(":")
        self._writers.append(writer)
        self._tasks.add(asyncio.current_task())
        there, back = await asyncio.open_connection(host, int(port))
        self._writers.append(back)
        for source, sink in ((reader, back), (there, writer)):
            task = asyncio.create_task(self._pump(source, sink, passes))
            self._tasks.add(task)

    async def _pump(
        self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, passes: asyncio.Event
    ) -> None:
        with contextlib.suppress(OSError):
            while data := await source.read(65536):
                await passes.wait()
                sink.write(data)
                await sink.drain()
            await passes.wait()
            sink.close()
