"""Proxies, with real sockets on loopback: each direction passes, holds or breaks separately."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

import pytest
from holdfast_chaos.cluster.layout import PEERS_ABOVE, free_ports
from holdfast_chaos.cluster.links import Links
from holdfast_chaos.cluster.proxies import Proxy

pytestmark = pytest.mark.extended

CALLER, NODE = 2, 1
SOON_S = 0.15
"""Time to wait for something that must not happen."""


async def until(holds: Callable[[], bool]) -> None:
    async with asyncio.timeout(5):
        while not holds():  # noqa: ASYNC110 - what it waits for are sockets
            await asyncio.sleep(0.001)


class Line(NamedTuple):
    """A proxy in front of an echo server, with one client."""

    proxy: Proxy
    links: Links
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    heard: list[bytes]

    async def receive(self, count: int) -> bytes:
        async with asyncio.timeout(5):
            return await self.reader.readexactly(count)

    async def is_silent(self) -> bool:
        try:
            async with asyncio.timeout(SOON_S):
                await self.reader.read(1)
        except TimeoutError:
            return True
        return False


@asynccontextmanager
async def line(source: int | None = CALLER) -> AsyncIterator[Line]:
    heard: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(1 << 16):
                heard.append(data)
                writer.write(data)
                await writer.drain()
        except ConnectionError:
            heard.append(b"RST")
        finally:
            writer.close()

    behind, front = free_ports(2)
    server = await asyncio.start_server(serve, "127.0.0.1", behind)
    links = Links()
    proxy = Proxy(NODE, front, ("127.0.0.1", behind), links, lambda *_: source, random.Random(1))
    await proxy.open()
    reader, writer = await asyncio.open_connection("127.0.0.1", front)
    try:
        yield Line(proxy, links, reader, writer, heard)
    finally:
        writer.close()
        await proxy.close()
        server.close()
        await asyncio.sleep(0.01)


def under(act: Callable[[Line], Awaitable[None]], source: int | None = CALLER) -> None:
    async def run() -> None:
        async with line(source) as opened:
            await act(opened)

    asyncio.run(run())


@pytest.mark.parametrize("passes", range(5))
def test_closing_resets_a_connection_that_is_just_being_accepted(passes):
    """Accepting takes several passes of the loop. A socket that is left open gives a warning much later."""

    async def act(line: Line) -> None:
        with socket.create_connection(("127.0.0.1", line.proxy.port), timeout=5) as late:
            for _ in range(passes):
                await asyncio.sleep(0)
            await line.proxy.close()

            with pytest.raises(ConnectionResetError):
                late.recv(1)

    under(act)


def test_bytes_pass_both_ways_and_are_counted():
    async def act(line: Line) -> None:
        line.writer.write(b"hello")

        assert await line.receive(5) == b"hello"
        assert line.links(CALLER, NODE).passed == line.links(NODE, CALLER).passed == 5

    under(act)


@pytest.mark.parametrize("cut", [(CALLER, NODE), (NODE, CALLER)])
def test_a_cut_holds_one_direction_until_it_is_healed(cut):
    """The other direction works. No byte is lost or repeated."""

    async def act(line: Line) -> None:
        line.writer.write(b"one")
        assert await line.receive(3) == b"one"
        line.links.cut([cut])
        line.writer.write(b"two")
        await until(lambda: line.links.held == 3)

        assert await line.is_silent()
        assert (b"two" in line.heard) == (cut == (NODE, CALLER))
        line.links.heal()
        assert await line.receive(3) == b"two"

    under(act)


def test_no_connection_is_made_through_a_cut():
    """It needs packets in both directions, so it waits until the cut is healed."""

    async def act(line: Line) -> None:
        line.links.cut([(NODE, CALLER)])
        reader, writer = await asyncio.open_connection("127.0.0.1", line.proxy.port)
        writer.write(b"new")
        await asyncio.sleep(SOON_S)

        assert b"new" not in line.heard
        line.links.heal()
        async with asyncio.timeout(5):
            assert await reader.readexactly(3) == b"new"
        writer.close()

    under(act)


def test_a_cut_hides_the_end_of_a_connection():
    """The end travels over the link like data."""

    async def act(line: Line) -> None:
        line.writer.write(b"one")
        await line.receive(3)
        line.links.cut([(CALLER, NODE)])
        line.writer.close()
        await asyncio.sleep(SOON_S)

        assert len(line.proxy.connections) == 1
        line.links.heal()
        await until(lambda: not line.proxy.connections)

    under(act)


def test_a_delay_keeps_the_order():
    """Whatever the jitter is. `test_delayed_stream.py` tests the times."""

    async def act(line: Line) -> None:
        line.writer.write(b"x")
        await line.receive(1)
        line.links(CALLER, NODE).change(delay_s=0.1, jitter_s=0.1)
        for letter in b"abcdef":
            line.writer.write(bytes([letter]))
            await asyncio.sleep(0.005)

        assert await line.receive(6) == b"abcdef"

    under(act)


def test_a_reset_reaches_both_sides():
    """They get an RST, not an orderly end."""

    async def act(line: Line) -> None:
        line.writer.write(b"one")
        await line.receive(3)

        assert line.proxy.reset() == 1
        with pytest.raises(ConnectionResetError):
            await line.receive(1)
        assert not line.proxy.connections

    under(act)


def test_a_half_open_connection_is_silent():
    """The node's side is gone, but the client is not informed, and its data goes nowhere."""

    async def act(line: Line) -> None:
        line.writer.write(b"one")
        await line.receive(3)

        assert line.proxy.forget_far_ends() == 1
        line.writer.write(b"two")
        assert await line.is_silent()
        assert b"two" not in line.heard

    under(act)


def test_a_full_stream_stops_reading():
    """A cut link holds a limited amount of data."""

    async def act(line: Line) -> None:
        line.writer.write(b"one")
        await line.receive(3)
        line.links.cut([(CALLER, NODE)])
        line.writer.write(bytes(64 << 20))
        await until(lambda: line.links.held >= 4 << 20)
        await asyncio.sleep(SOON_S)

        assert line.links.held < 6 << 20
        line.links.heal()
        await until(lambda: line.links(CALLER, NODE).passed > 6 << 20)

    under(act)


def test_a_connection_that_was_closed_already_is_dropped():
    """The kernel no longer knows its owner."""

    async def act(line: Line) -> None:
        async with asyncio.timeout(5):
            assert await line.reader.read() == b""
        assert not line.proxy.connections

    under(act, source=None)


def test_the_port_for_peers_uses_the_same_links():
    """A cut between two nodes affects both protocols."""

    async def act(line: Line) -> None:
        heard: list[bytes] = []

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            heard.append(await reader.read(1 << 16))
            writer.close()

        host, behind = line.proxy.behind
        server = await asyncio.start_server(serve, host, behind + PEERS_ABOVE)
        _, writer = await asyncio.open_connection(host, line.proxy.port + PEERS_ABOVE)
        await until(lambda: len(line.proxy.connections) == 2)
        line.links.cut([(CALLER, NODE)])
        writer.write(b"append")
        await until(lambda: line.links(CALLER, NODE).held == 6)
        await asyncio.sleep(SOON_S)

        assert heard == []
        line.links.heal()
        await until(lambda: heard == [b"append"])
        assert len(line.heard) == 0
        writer.close()
        server.close()

    under(act)
