"""Schedules for the methods that start without a task. Time is simulated."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast.errors import Reason
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import devices_pb2
from holdfast.v1 import types_pb2 as types
from holdfast_node.devices.service import DevicesService
from holdfast_node.node.group_copies import GroupCopies
from holdfast_node.requests.call import Call, Code, Metadata
from holdfast_node.requests.caller import Credentials
from holdfast_node.rpc.cache.service import CacheService
from holdfast_node.rpc.errors import ERROR_KEY
from holdfast_node.rpc.handlers import Handlers

from tests import counted_time
from tests.one_node import config_of
from tests.unit.holdfast_node.requests.gateways import Node
from tests.unit.holdfast_node.scripted import ENTRY, Replica1
from tests.waiting import waiting_until

KEY = pb.Key(key=b"k")


class Started(Call):
    """A call that has been passed to the handlers."""

    def __init__(self, node: Node, timeout_s: float = 30.0) -> None:
        super().__init__(node.context.caller(Credentials()), node.context.now(), timeout_s)
        self.ending: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    def finish(self, outcome: Any) -> None:
        self.ending.set_result(outcome)

    def at(self, handlers: Handlers, name: str, request: Any) -> Started:
        handlers.start(handlers.find(f"/holdfast.v1.{name}".encode()), request.SerializeToString(), self)
        return self


@pytest.mark.parametrize(
    ("name", "message", "is_repeated", "outcome", "stops_repeats"),
    [
        ("Put", pb.PutRequest(key=KEY), True, Outcome.UNKNOWN, False),
        ("Put", pb.PutRequest(key=KEY), False, Outcome.REFUSED, False),
        ("Increment", pb.IncrementRequest(key=KEY), False, Outcome.REFUSED, True),
        ("PutMany", pb.PutManyRequest(rows=[{"key": b"k"}]), True, Outcome.UNKNOWN, False),
        ("Get", pb.GetRequest(key=KEY), True, Outcome.REFUSED, False),
    ],
)
def test_a_node_that_waits_for_its_cluster_allows_for_repeats(
    tmp_path: Path, name: str, message: Any, is_repeated: bool, outcome: Outcome, stops_repeats: bool
) -> None:
    """The gRPC client may have sent the write to another node before, where it took effect."""
    config = config_of(tmp_path)

    async def main() -> Any:
        node = Node(ENTRY, Replica1())
        node.context.incarnation = 0
        service, call = CacheService(node.context, node.gateway, node.channels), Started(node)
        call.is_repeated = is_repeated
        return await call.at(
            Handlers(node.context, config, service.methods()), f"Cache/{name}", message
        ).ending

    status = counted_time.run(main())

    trailers = dict(status.trailers)
    found = types.Error.FromString(trailers[ERROR_KEY])
    assert (status.code, found.reason, found.outcome) == (Code.UNAVAILABLE, Reason.NO_QUORUM, outcome)
    assert ("grpc-retry-pushback-ms" in trailers) == stops_repeats


@pytest.mark.parametrize(("is_repeated", "outcome"), [(False, Outcome.REFUSED), (True, Outcome.UNKNOWN)])
def test_a_refused_idempotency_key_allows_for_repeats(tmp_path: Path, is_repeated, outcome) -> None:
    """It was sent twice. Another node may have accepted the first attempt."""
    config = config_of(tmp_path)

    async def main() -> Any:
        node = Node(ENTRY, Replica1())
        service, call = CacheService(node.context, node.gateway, node.channels), Started(node)
        call.is_repeated, call.metadata = is_repeated, Metadata("x, x", None, call.began, lambda: False)
        handlers = Handlers(node.context, config, service.methods())
        return await call.at(handlers, "Cache/Increment", pb.IncrementRequest(key=KEY)).ending

    found = types.Error.FromString(dict(counted_time.run(main()).trailers)[ERROR_KEY])

    assert (found.field, found.outcome) == ("idempotency-key", outcome)


@pytest.mark.parametrize("turns", range(4))
def test_a_call_behind_others_for_its_device_keeps_its_deadline(tmp_path: Path, turns: int) -> None:
    """Also if it arrives in the turn in which one of them has ended and the next has not begun."""
    config = config_of(tmp_path)

    async def main() -> None:
        node = Node(ENTRY, replica := Replica1())
        service = DevicesService(
            node.context,
            SimpleNamespace(
                namespaces={}, metadata_listeners=set(), agent=SimpleNamespace(), groups=GroupCopies()
            ),
            node.gateway,
            node.channels,
        )
        handlers = Handlers(node.context, config, service.methods())

        def update(value: int, timeout_s: float = 30.0) -> Started:
            request = devices_pb2.DevicesUpdateRequest(device="d", reported=f'{{"n": {value}}}')
            return Started(node, timeout_s).at(handlers, "Devices/Update", request)

        first, _ = update(1), update(2)
        async with waiting_until("the write is proposed"):
            while not replica.group.proposed:
                await asyncio.sleep(0.001)
                replica.turn()
                replica.group.confirm()
        replica.group.committed()
        for _ in range(turns):
            await asyncio.sleep(0)
        hurried = update(3, timeout_s=1)

        assert (await hurried.ending).reason == Reason.DEADLINE
        assert node.context.now() < hurried.began + 1
        assert isinstance(first.ending.result(), bytes)
        await service.close()

    counted_time.run(main())
