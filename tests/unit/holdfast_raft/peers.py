"""Peers for tests of the transport: nodes in one process, and one controlled byte by byte. Real sockets."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
import struct
from typing import Self

from holdfast._shared import system
from holdfast_raft.transport.handshake_codec import Goodbye, Hello, decode_greeting, encode_hello
from holdfast_raft.transport.messages import GroupPayload, RaftMessage
from holdfast_raft.transport.stream import PREAMBLES
from holdfast_raft.transport.tcp import TcpTransport


async def until(condition) -> None:
    async with asyncio.timeout(20):
        while not condition():  # noqa: ASYNC110 - there is no event for it
            await asyncio.sleep(0.001)


def say(number: int, size: int = 0) -> RaftMessage:
    return RaftMessage(7, 3, GroupPayload(number.to_bytes(4, "big") + b"x" * size))


def number(message: RaftMessage) -> int:
    return int.from_bytes(message.body.data[:4], "big")


class Recorder:
    """A receiver that records events and wakes the tests that wait for them."""

    def __init__(self) -> None:
        self.events: list[tuple] = []
        self.on_received = lambda peer, message: None
        self._news = asyncio.Event()

    def _note(self, *event) -> None:
        self.events.append(event)
        self._news.set()

    def connected(self, peer: int) -> None:
        self._note("connected", peer)

    def disconnected(self, peer: int, closed_by_peer: bool) -> None:
        self._note("disconnected", peer, closed_by_peer)

    def received(self, peer: int, message) -> None:
        self._note("received", peer, message)
        self.on_received(peer, message)

    def count(self, what: str) -> int:
        return sum(event[0] == what for event in self.events)

    def numbers(self) -> list[int]:
        return [number(event[2]) for event in self.events if event[0] == "received"]

    async def until(self, condition) -> None:
        async with asyncio.timeout(20):
            while not condition():
                self._news.clear()
                await self._news.wait()

    async def until_told(self, what: str, times: int = 1) -> None:
        await self.until(lambda: self.count(what) >= times)


class Members:
    """The nodes of the cluster: node n has the incarnation n * 1000. Tests replace the methods."""

    active_level = 0
    program_level_min = 0
    cluster_incarnation = 0

    def admit(self, node: int, incarnation: int) -> bool:
        return incarnation == node * 1000

    def incarnation_of(self, node: int) -> int:
        return node * 1000


class Node:
    """A node with only a transport. It is also the transport's listener and keeps what it receives."""

    def __init__(
        self, node: int, *, incarnation: int | None = None, port: int = 0, clock=None, limits=None, **hello
    ):
        """limits: `control_bytes_max` and `bulk_bytes_max`. hello: further fields of its hello."""
        self.id = node
        self.seen = Recorder()
        self.port = port
        self.members = Members()
        self.addresses: list[tuple[int, str]] = []
        self.displaced: list[str] = []
        self.unknown_nodes: list[tuple[int, str]] = []
        self.other_clusters: list[str] = []
        if incarnation is None:
            incarnation = node * 1000
        own = Hello("blue", node, incarnation, "127.0.0.1:8101", "0.1.0", 4000 + node, "a", **hello)
        self.transport = TcpTransport(
            own,
            self.members,
            self,
            loop=asyncio.get_running_loop(),
            clock=clock or system,
            **(limits or {}),
        )
        self.transport.attach(self.seen)

    def peer_moved(self, node: int, address: str, peer_address: str) -> None:
        self.addresses.append((node, address))

    def identity_taken(self, why: str) -> None:
        self.displaced.append(why)

    def met_unknown_node(self, node: int, address: str) -> None:
        self.unknown_nodes.append((node, address))

    def recovered_without(self, node: int) -> int:
        return 0

    def epoch_without(self, hello: Hello) -> int:
        return 0

    def left_out(self, epoch: int) -> None: ...

    def met_other_cluster(self, address: str, boot: int, recovered_as: int) -> None:
        self.other_clusters.append(address)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    async def listen(self) -> None:
        self.port = await self.transport.listen("127.0.0.1", self.port)

    def start(self, *peers: Node, addresses: dict[int, str] | None = None) -> None:
        self.transport.set_peers(addresses or {peer.id: peer.address for peer in peers})
        self.transport.start()

    async def stop(self) -> None:
        await self.transport.close()


@contextlib.asynccontextmanager
async def running(*nodes: Node, peers: tuple[Node, ...] = ()):
    for node in nodes:
        await node.listen()
    for node in nodes:
        node.start(*nodes, *peers)
    try:
        yield
    finally:
        for node in nodes:
            await node.stop()


@contextlib.asynccontextmanager
async def pair(**more):
    """Nodes 1 (dials) and 2 (accepts), connected."""
    one, two = Node(1, **more), Node(2, **more)
    async with running(one, two):
        await one.seen.until_told("connected")
        await two.seen.until_told("connected")
        yield one, two


@contextlib.asynccontextmanager
async def acceptor():
    """Node 2, which waits to be dialled by node 1."""
    two = Node(2)
    await two.listen()
    two.start(addresses={1: "127.0.0.1:1", 3: "127.0.0.1:1"})
    try:
        yield two
    finally:
        await two.stop()


class Lane:
    """One lane, written and read byte by byte."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    def write(self, envelope: bytes) -> None:
        self._writer.write(len(envelope).to_bytes(4, "big") + envelope)

    async def read(self) -> bytes:
        """The next envelope that is not empty. Raises IncompleteReadError at the end."""
        while True:
            length = int.from_bytes(await self._reader.readexactly(4), "big")
            if length:
                return await self._reader.readexactly(length)

    def write_raw(self, data: bytes) -> None:
        self._writer.write(data)

    def close(self) -> None:
        self._writer.close()

    def reset(self) -> None:
        self._writer.get_extra_info("socket").setsockopt(
            socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
        )
        self._writer.transport.abort()


class Caller:
    """A peer that sends any hello, on both lanes."""

    def __init__(self, port: int, epoch: int, **hello) -> None:
        self.hello = Hello("blue", 1, 1000, "", "", 1, "", epoch)._replace(**hello)
        self._port = port
        self.control: Lane
        self.bulk: Lane

    async def __aenter__(self) -> Self:
        self.control, self.bulk = [await self._open(lane) for lane in ("control", "bulk")]
        return self

    async def _open(self, lane: str) -> Lane:
        opened = Lane(*await asyncio.open_connection("127.0.0.1", self._port))
        opened.write_raw(PREAMBLES[lane])
        return opened

    async def __aexit__(self, *_) -> None:
        self.control.close()
        self.bulk.close()

    async def greet(self) -> None:
        for lane in (self.control, self.bulk):
            lane.write(encode_hello(self.hello))
        for lane in (self.control, self.bulk):
            assert decode_greeting(await lane.read()).node == 2

    async def refusal(self) -> Goodbye:
        """The Goodbye at the end of the bulk lane. Fails if the lane ends without one."""
        async with asyncio.timeout(20):
            while True:
                with contextlib.suppress(ValueError):
                    said = decode_greeting(await self.bulk.read())
                    if isinstance(said, Goodbye):
                        return said


@contextlib.asynccontextmanager
async def between(one: Node, two: Node):
    """Nodes 1 and 2, connected through a forwarder. Yields its tasks by lane, to be cancelled."""
    pumps: dict[str, list[asyncio.Task]] = {}
    writers = []

    async def pump(reader, writer):
        while data := await reader.read(1 << 16):
            writer.write(data)
        writer.close()

    async def forward(reader, writer):
        preamble = await reader.readexactly(24)
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", two.port)
        far_writer.write(preamble)
        lane = next(lane for lane, known in PREAMBLES.items() if known == preamble)
        writers.extend((writer, far_writer))
        pumps[lane] = [
            asyncio.ensure_future(pump(reader, far_writer)),
            asyncio.ensure_future(pump(far_reader, writer)),
        ]

    await two.listen()
    server = await asyncio.start_server(forward, "127.0.0.1", 0)
    one.start(addresses={2: f"127.0.0.1:{server.sockets[0].getsockname()[1]}"})
    two.start(addresses={1: "127.0.0.1:1"})
    try:
        await one.seen.until_told("connected")
        await two.seen.until_told("connected")
        yield pumps
    finally:
        server.close()
        await one.stop()
        await two.stop()
        for task in itertools.chain(*pumps.values()):
            task.cancel()
        for writer in writers:
            writer.transport.abort()
        await asyncio.gather(*itertools.chain(*pumps.values()), return_exceptions=True)
