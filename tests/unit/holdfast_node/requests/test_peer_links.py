"""Sending operations to another node, against small servers with a scripted Cache.Stream."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import pytest
from holdfast._shared.link import liveness
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node.requests import peer_links
from holdfast_node.requests.request import RequestBatch

from tests.one_node import free_ports
from tests.unit.holdfast_node.requests.gateways import Node

STAMP_MS = 2 * 10**12
NAME = pb.RequestId(session=b"x" * 16, sequence=3, not_after_ms=STAMP_MS)


class Peer:
    """A node that answers each put with the length of its value as the revision.

    pongs: how many pings it answers before the operations; None: it answers neither.
    gathers: how many frames it waits for. It answers the last one first.
    """

    def __init__(
        self,
        *,
        welcomes: bool = True,
        pongs: int | None = 0,
        gathers: int = 1,
        error: types.Error | None = None,
    ) -> None:
        self.welcomes = welcomes
        self.pongs = pongs
        self.gathers = gathers
        self.error = error
        self.sessions: list[bytes] = []  # one for each stream
        self.frames: list[pb.StreamRequest] = []
        self.has_frame = asyncio.Event()
        self.address = f"127.0.0.1:{free_ports(1)[0]}"

    async def stream(self, _: Any, context: Any) -> None:
        waiting: list[pb.StreamRequest] = []
        while (data := await context.read()) is not grpc.aio.EOF:
            request = pb.StreamRequest.FromString(data)
            if request.HasField("hello") and self.welcomes:
                self.sessions.append(request.hello.session)
                await context.write(pb.StreamResponse(welcome=self._welcome()).SerializeToString())
            if request.operations:
                self.frames.append(request)
                self.has_frame.set()
                waiting.append(request)
            if request.ping and self.pongs is not None:
                self.pongs = max(0, self.pongs - 1)
                await context.write(pb.StreamResponse(pong=True).SerializeToString())
            while waiting and self.pongs == 0 and len(self.frames) >= self.gathers:
                await context.write(self._response(waiting.pop()))

    def _welcome(self) -> pb.Welcome:
        stamps = [pb.GroupStamp(group=2, stamp_ms=STAMP_MS)]
        return pb.Welcome(answers_pings=True, frames_in_flight_max=64, stamps=stamps)

    def _response(self, frame: pb.StreamRequest) -> bytes:
        answers = pb.Answers(node=2, tag=frame.tag)
        for operation in frame.operations:
            answers.results.add(
                sequence=operation.sequence, revision=len(operation.put.value), error=self.error
            )
        return pb.StreamResponse(answers=[answers]).SerializeToString()


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy machine must not make a welcome late."""
    monkeypatch.setattr(peer_links, "BACKLOG_S", 60)


def with_peer(peer: Peer, scenario: Callable[[Node], Awaitable[Any]], *, listens: bool = True) -> Any:
    """Runs a scenario on a node whose only shard is on the peer."""

    async def main() -> Any:
        server = grpc.aio.server()
        methods = {"Stream": grpc.stream_stream_rpc_method_handler(peer.stream)}
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("holdfast.v1.Cache", methods),))
        if listens:
            server.add_insecure_port(peer.address)
        await server.start()
        node = Node(Shard("default", KeyRange(b"", b""), 2, 1, (Replica(2, peer.address),), 2))
        node.context.address_of = lambda number: peer.address if number == 2 else ""
        try:
            async with asyncio.timeout(60):
                return await scenario(node)
        finally:
            await node.gateway.close()
            await node.channels.close()
            await server.stop(None)

    return asyncio.run(main())


async def put(node: Node, size: int = 7, name: pb.RequestId | None = None) -> int:
    request = pb.PutRequest(key={"key": b"k"}, put={"value": bytes(size)}, request_id=name)
    return (await node.ask(request)).result.revision


def test_one_link_carries_the_calls_of_all_sessions() -> None:
    """Each frame has a tag of its own, and names a caller's session. The welcome has the groups' clocks."""
    peer = Peer()

    async def scenario(node: Node) -> None:
        for name in (None, None, NAME):
            await put(node, name=name)

    with_peer(peer, scenario)
    assert len(peer.sessions) == 1
    assert [frame.session for frame in peer.frames] == [b"", b"", NAME.session]
    assert len({frame.tag for frame in peer.frames} - {0}) == 3
    assert peer.frames[1].operations[0].not_after_ms > STAMP_MS


def test_concurrent_calls_do_not_wait_for_each_other() -> None:
    """A frame leaves while an earlier one has no answer, and answers may come in any order."""
    peer = Peer(gathers=2)

    async def scenario(node: Node) -> list[int]:
        first = asyncio.create_task(put(node, 1))
        await peer.has_frame.wait()
        return [await put(node, 2), await first]

    assert with_peer(peer, scenario) == [2, 1]


def test_tags_tell_two_calls_with_one_request_id_apart() -> None:
    """Their sequences are the same."""

    async def scenario(node: Node) -> Any:
        return await asyncio.gather(put(node, 1, NAME), put(node, 2, NAME))

    assert with_peer(Peer(gathers=2), scenario) == [1, 2]


def test_thousands_of_calls_share_a_stream_and_few_frames() -> None:
    """To open a stream for each would take longer than their deadlines."""
    peer = Peer()

    async def scenario(node: Node) -> Any:
        return await asyncio.gather(*(put(node, size) for size in range(1000)))

    assert with_peer(peer, scenario) == list(range(1000))
    assert (len(peer.sessions), [len(frame.operations) for frame in peer.frames]) == (1, [256, 256, 256, 232])


def test_a_call_that_ends_before_the_welcome_is_not_sent() -> None:
    """The others of its batch are."""
    peer = Peer()

    async def scenario(node: Node) -> int:
        first, second = asyncio.create_task(put(node, 1)), asyncio.create_task(put(node, 2))
        await asyncio.sleep(0)
        first.cancel()
        return await second

    assert with_peer(peer, scenario) == 2
    assert [len(frame.operations) for frame in peer.frames] == [1]


def test_an_error_comes_back_whole() -> None:
    """Including the present revision, which is a field of the result."""
    peer = Peer(error=types.Error(reason=types.REASON_CONDITION_FAILED, outcome=types.OUTCOME_REFUSED))

    with pytest.raises(HoldfastError) as caught:
        with_peer(peer, put)

    assert (caught.value.reason, caught.value.outcome) == (Reason.CONDITION_FAILED, Outcome.REFUSED)
    assert caught.value.revision == 7


def test_a_slow_node_that_lives_is_waited_for() -> None:
    peer = Peer(pongs=3)

    assert with_peer(peer, put) == 7
    assert len(peer.frames) == 1


def test_a_ping_has_room_behind_any_number_of_frames() -> None:
    """A node reads nothing while its window is full, so a link that filled it would be given up."""
    peer = Peer(pongs=3)
    names = [pb.RequestId(session=bytes([n]) * 16, sequence=1, not_after_ms=STAMP_MS) for n in range(70)]

    async def scenario(node: Node) -> Any:
        return await asyncio.gather(*(put(node, name=name) for name in names))

    assert with_peer(peer, scenario) == [7] * 70
    assert len(peer.sessions) == 1


async def first_loss(node: Node) -> tuple[list[bool], bool]:
    """Which frames were sent when the first link failed, and whether its node is remembered as silent."""
    lost: asyncio.Queue[RequestBatch] = asyncio.Queue()
    node.gateway.on_lost = lambda batch, _: lost.put_nowait(batch)
    calls = [asyncio.create_task(put(node, name=name)) for name in (None, NAME)]
    batches = [await lost.get() for _ in calls]
    for call in calls:
        call.cancel()
    return [batch.is_started for batch in batches], node.gateway.links.is_unresponsive(batches[0].address)


@pytest.mark.parametrize("welcomes", [True, False])
def test_an_unresponsive_node_is_given_up(welcomes: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """All who wait for it are told. Before its welcome nothing was sent. It is remembered as silent."""
    if not welcomes:
        monkeypatch.setattr(peer_links, "BACKLOG_S", 0.05)

    assert with_peer(Peer(welcomes=welcomes, pongs=None), first_loss) == ([welcomes] * 2, True)


def test_the_next_link_to_a_node_that_was_given_up_waits_longer() -> None:
    """Otherwise a node that is busy with a large answer would be given up at the same point of each retry."""
    peer = Peer(pongs=None)

    async def scenario(node: Node) -> float:
        await first_loss(node)
        links = node.gateway.links
        links.probe(peer.address)
        return links._links[peer.address].liveness._timeout_s(liveness.PONG_S)

    assert with_peer(peer, scenario) > liveness.PONG_S


def test_an_unreachable_address_is_a_refusal() -> None:
    """Nothing was sent on a connection that was never established."""
    with pytest.raises(HoldfastError) as caught:
        with_peer(Peer(), put, listens=False)

    assert (caught.value.reason, caught.value.outcome) == (Reason.NO_QUORUM, Outcome.REFUSED)
