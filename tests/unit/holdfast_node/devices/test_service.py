"""holdfast_node.devices.service: the calls that arrive in one turn."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import holdfast
import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import devices_pb2 as pb
from holdfast_node.devices import service as devices_service
from holdfast_node.devices.service import DevicesService
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.executor import Executor

from tests.one_node import config_of, led, one_node


class Node:
    """reads: how many keys each batch has read."""

    service: DevicesService
    client: holdfast.Client

    def __init__(self) -> None:
        self.reads: list[int] = []

    async def sync(self, device: str, reported: Any = None, namespace: str = "") -> Any:
        """The response, or the reason of the error."""
        context, found = self.service._context, asyncio.get_running_loop().create_future()
        request = pb.DevicesSyncRequest(
            namespace=namespace, device=device, reported=json.dumps(reported or {})
        )
        call = Call(context.caller(Credentials()), context.now(), 30)
        self.service._enter("Sync", request, call, found.set_result)
        outcome = await found
        return (
            outcome.reason
            if isinstance(outcome, HoldfastError)
            else pb.DevicesSyncResponse.FromString(outcome)
        )


Run = Callable[[Callable[[Node], Awaitable[None]]], None]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    node, create, execute = Node(), DevicesService.__init__, Executor.run

    def creating(self: DevicesService, *arguments: Any) -> None:
        node.service = self
        create(self, *arguments)

    def counting(self: Executor, batch: Any, data: Any, ops: Any) -> None:
        if ops[0].level:
            node.reads.append(len(ops))
        execute(self, batch, data, ops)

    monkeypatch.setattr(DevicesService, "__init__", creating)
    monkeypatch.setattr(Executor, "run", counting)

    async def main(test: Callable[[Node], Awaitable[None]]) -> None:
        config = config_of(tmp_path, namespaces=[{"name": "default", "eviction": "noevict"}])
        async with one_node(config) as channel:
            await led(channel)
            async with await holdfast.connect(config.address) as node.client:
                await test(node)

    return lambda test: asyncio.run(main(test))


@pytest.mark.slow
def test_syncs_that_write_need_no_read_and_each_gets_its_own_document(run: Run) -> None:
    """Also beside large values, and in an unknown namespace."""

    async def scenario(node: Node) -> None:
        for name in "abcd":
            await node.client.devices.update(name, {name: 1})
        await node.client.put_many(dict.fromkeys(("large", "huge"), bytes(600_000)))
        node.reads.clear()

        found = await asyncio.gather(
            *map(node.sync, ("a", "new", "b", "large", "huge", "c", "d")),
            *(node.sync(name, namespace="unknown") for name in "abc"),
        )

        assert [getattr(each, "patch", each) for each in found] == [
            '{"a":1}',
            "{}",
            '{"b":1}',
            *[Reason.WRONG_TYPE] * 2,
            '{"c":1}',
            '{"d":1}',
            *[Reason.UNKNOWN_NAMESPACE] * 3,
        ]
        assert node.reads == [1, 1]  # a proof for each large value

    run(scenario)


def test_calls_for_one_device_take_turns_and_leave_no_state(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(devices_service, "FOLLOWERS_MAX", 4)

    async def scenario(node: Node) -> None:
        found = await asyncio.gather(*(node.sync("d", {name: 1}) for name in "abcdefg"))

        assert [each is Reason.BUSY for each in found] == [False] * 5 + [True] * 2
        assert node.reads == []
        assert [*(await node.client.devices.get("d")).reported] == [*"abcde"]
        assert (node.service.writer._lines, node.service._queued_writes, node.service._followers) == (
            {},
            {},
            0,
        )

    run(scenario)
