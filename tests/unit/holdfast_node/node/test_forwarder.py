"""Forwarding of unary calls to small scripted servers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import grpc
import pytest
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.node.forwarder import FORWARDED_KEY, Forwarder

from tests.one_node import free_ports
from tests.unit.holdfast_node.statuses import abort


class Peer:
    """A node that returns one prepared error or answer. It records the metadata of each call."""

    def __init__(self, exc: HoldfastError | None = None) -> None:
        self.problem = exc
        self.calls: list[Any] = []
        self.address = f"127.0.0.1:{free_ports(1)[0]}"

    async def put(self, _: pb.PutRequest, context: Any) -> pb.PutResponse:
        self.calls.append(context.invocation_metadata())
        if self.problem is not None:
            await abort(context, self.problem)
        return pb.PutResponse(revision=7)

    @asynccontextmanager
    async def serving(self) -> Any:
        server = grpc.aio.server()
        handler = grpc.unary_unary_rpc_method_handler(
            self.put, pb.PutRequest.FromString, pb.PutResponse.SerializeToString
        )
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("holdfast.v1.Cache", {"Put": handler}),)
        )
        server.add_insecure_port(self.address)
        await server.start()
        try:
            yield self
        finally:
            await server.stop(None)


def forwarding(peers: list[Peer], scenario: Callable[[Forwarder], Awaitable[Any]]) -> Any:
    async def main() -> Any:
        forwarder = Forwarder()
        async with peers[0].serving(), peers[-1].serving() if len(peers) > 1 else peers[0].serving():
            try:
                return await scenario(forwarder)
            finally:
                await forwarder.close()

    return asyncio.run(main())


async def send(forwarder: Forwarder, address: str) -> Any:
    """Forwards a write as TransferLeader is forwarded."""
    return await forwarder.forward(address, pb.PutRequest(), 30, caller="ann:1", is_write=True)


def test_a_forwarded_call_is_marked() -> None:
    """So the other node does not forward it again."""
    first, second = Peer(), Peer()

    answer = forwarding([first, second], lambda f: send(f, first.address))

    assert answer.revision == 7
    assert FORWARDED_KEY in dict(first.calls[0])
    assert FORWARDED_KEY not in dict(Forwarder().metadata())


def test_a_definite_not_leader_is_followed_once() -> None:
    """A second NOT_LEADER is returned to the caller."""
    first, second = Peer(), Peer()
    first.problem = error(Reason.NOT_LEADER, "m", leader=second.address)

    assert forwarding([first, second], lambda f: send(f, first.address)).revision == 7

    second.problem = error(Reason.NOT_LEADER, "m", leader=first.address)
    with pytest.raises(HoldfastError) as caught:
        forwarding([first, second], lambda f: send(f, first.address))

    assert caught.value.reason is Reason.NOT_LEADER
    assert (len(first.calls), len(second.calls)) == (2, 2)


def test_a_write_that_may_have_happened_is_never_sent_again() -> None:
    """An unknown outcome is returned after one attempt, even if the error names a leader."""
    first, second = Peer(), Peer()
    first.problem = error(Reason.LEADERSHIP_LOST, "m", outcome=Outcome.UNKNOWN, leader=second.address)

    with pytest.raises(HoldfastError) as caught:
        forwarding([first, second], lambda f: send(f, first.address))

    assert caught.value.outcome is Outcome.UNKNOWN
    assert (len(first.calls), len(second.calls)) == (1, 0)


def test_a_node_that_is_gone_has_not_received_a_write() -> None:
    """Without a connection nothing was sent, so the write may go to another node."""
    nobody = f"127.0.0.1:{free_ports(1)[0]}"
    first, second = Peer(), Peer()

    with pytest.raises(HoldfastError) as caught:
        forwarding([first, second], lambda f: send(f, nobody))

    assert (caught.value.reason, caught.value.outcome) == (Reason.STOPPED, Outcome.REFUSED)
