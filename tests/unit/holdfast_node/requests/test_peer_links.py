"""Sending operations to another node, against small servers with a scripted Cache.Stream."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.requests.peer_links import PeerCalls

from tests.one_node import free_ports

SESSION = bytes(range(16))


class Peer:
    """A node. pongs: how many pings it answers before the operation; None: it answers neither."""

    def __init__(
        self, *, welcomes: bool = True, pongs: int | None = 0, error: types.Error | None = None
    ) -> None:
        self.welcomes = welcomes
        self.pongs = pongs
        self.error = error
        self.streams = 0
        self.operations = 0
        self.address = f"127.0.0.1:{free_ports(1)[0]}"

    async def stream(self, _: Any, context: Any) -> None:
        self.streams += 1
        waiting: pb.Operation | None = None
        while (data := await context.read()) is not grpc.aio.EOF:
            request = pb.StreamRequest.FromString(data)
            if request.HasField("hello") and self.welcomes:
                welcome = pb.Welcome(answers_pings=True, stamps=[pb.GroupStamp(group=2, stamp_ms=10**12)])
                await context.write(pb.StreamResponse(welcome=welcome).SerializeToString())
            if request.operations:
                self.operations += 1
                waiting = request.operations[0]
            if request.ping and self.pongs:
                self.pongs -= 1
                await context.write(pb.StreamResponse(pong=True).SerializeToString())
            if waiting is not None and self.pongs == 0:
                result = pb.Result(sequence=waiting.sequence, revision=7, error=self.error)
                answers = pb.Answers(node=2, results=[result])
                await context.write(pb.StreamResponse(answers=[answers]).SerializeToString())
                waiting = None


def with_peer(peer: Peer, scenario: Callable[[PeerCalls], Awaitable[Any]]) -> Any:
    async def main() -> Any:
        server = grpc.aio.server()
        methods = {"Stream": grpc.stream_stream_rpc_method_handler(peer.stream)}
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("holdfast.v1.Cache", methods),))
        server.add_insecure_port(peer.address)
        await server.start()
        forwarder = Forwarder()
        try:
            return await scenario(PeerCalls(forwarder, time.monotonic))
        finally:
            await forwarder.close()
            await server.stop(None)

    return asyncio.run(main())


async def put(calls: PeerCalls, address: str, session: bytes = SESSION) -> pb.Result:
    operation = pb.Operation(sequence=3, key=b"k", put=pb.Put())
    request = pb.StreamRequest(operations=[operation])
    deadline = time.monotonic() + 30
    return (await calls.ask(address, session, request, deadline=deadline, is_write=True))[1]


def test_a_stream_is_kept_for_the_next_call_of_its_session() -> None:
    """Calls of one session share a stream. The welcome contains the groups' clocks."""
    peer = Peer()

    async def scenario(calls: PeerCalls) -> float | None:
        await put(calls, peer.address)
        await put(calls, peer.address)
        await put(calls, peer.address, b"x" * 16)
        return calls.clocks.stamp_at(2, 1000 * time.monotonic())

    assert with_peer(peer, scenario) >= 10**12
    assert (peer.streams, peer.operations) == (2, 3)


def test_concurrent_calls_do_not_wait_for_each_other() -> None:
    """Each has its own stream."""
    peer = Peer()

    async def scenario(calls: PeerCalls) -> None:
        await asyncio.gather(*(put(calls, peer.address) for _ in range(5)))

    with_peer(peer, scenario)
    assert peer.streams == 5


def test_thousands_of_calls_share_streams() -> None:
    """To open a stream for each would take longer than their deadlines. Refused attempts are repeated."""
    peer = Peer()

    async def put_until_accepted(calls: PeerCalls) -> None:
        while True:
            try:
                await put(calls, peer.address)
            except HoldfastError as problem:  # a busy machine: no welcome in time
                if problem.outcome is not Outcome.REFUSED:
                    raise
            else:
                return

    async def scenario(calls: PeerCalls) -> None:
        await asyncio.gather(*(put_until_accepted(calls) for _ in range(1000)))

    with_peer(peer, scenario)
    assert peer.operations == 1000
    assert peer.streams < 1000 / 2


def test_an_error_comes_back_whole() -> None:
    """Including the present revision, which is a field of the result."""
    peer = Peer(error=types.Error(reason=types.REASON_CONDITION_FAILED, outcome=types.OUTCOME_REFUSED))

    with pytest.raises(HoldfastError) as caught:
        with_peer(peer, lambda calls: put(calls, peer.address))

    assert (caught.value.reason, caught.value.outcome) == (Reason.CONDITION_FAILED, Outcome.REFUSED)
    assert caught.value.revision == 7


def test_a_slow_node_that_lives_is_waited_for() -> None:
    """A node that answers pings is not given up."""
    peer = Peer(pongs=3)

    assert with_peer(peer, lambda calls: put(calls, peer.address)).revision == 7


@pytest.mark.parametrize(("welcomes", "outcome"), [(True, Outcome.UNKNOWN), (False, Outcome.REFUSED)])
def test_an_unresponsive_node_is_given_up(welcomes: bool, outcome: Outcome) -> None:
    """What it was sent may have happened; before its welcome nothing was sent. It is remembered as silent."""
    peer = Peer(welcomes=welcomes, pongs=None)

    async def scenario(calls: PeerCalls) -> tuple[HoldfastError, bool]:
        with pytest.raises(HoldfastError) as caught:
            await put(calls, peer.address)
        return caught.value, calls.is_unresponsive(peer.address)

    problem, is_silent = with_peer(peer, scenario)

    assert (problem.reason, problem.outcome, is_silent) == (Reason.STOPPED, outcome, True)


def test_an_unreachable_address_is_a_refusal() -> None:
    """Nothing was sent on a connection that was never established."""
    nobody = f"127.0.0.1:{free_ports(1)[0]}"

    with pytest.raises(HoldfastError) as caught:
        with_peer(Peer(), lambda calls: put(calls, nobody))

    assert caught.value.outcome is Outcome.REFUSED
