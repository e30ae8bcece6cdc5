"""Nodes reach each other only through the channels that `run` is given."""

import asyncio
from contextlib import AsyncExitStack

import grpc
import holdfast
import holdfast.admin
import pytest
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.python_channel import PythonChannel
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cluster_pb2 import GetStatusResponse
from holdfast_node.config import from_mapping
from holdfast_node.process.machine import Machine
from holdfast_node.process.server import run

from tests.one_node import config_of, free_ports

pytestmark = pytest.mark.slow


async def start(config, stack):
    ready, stop = asyncio.Event(), asyncio.Event()
    node = asyncio.create_task(
        run(config, ready=ready.set, stop=stop, machine=Machine(channels=PythonChannel))
    )
    stack.push_async_callback(asyncio.wait_for, node, 30)
    stack.callback(stop.set)
    await asyncio.wait_for(ready.wait(), 30)


def test_nodes_need_no_channel_of_grpcio(tmp_path, monkeypatch):
    """The second node joins. It has no replica, so it passes every call on."""
    monkeypatch.setattr(grpc.aio, "insecure_channel", lambda *_: pytest.fail("a channel of grpcio"))
    first = config_of(tmp_path / "first")
    address, http = (f"127.0.0.1:{port}" for port in free_ports(2))
    second = from_mapping(
        {
            "join": first.address,
            "data_dir": str(tmp_path / "second"),
            "address": address,
            "http_address": http,
        }
    )
    key = pb.Key(key_text="colour")

    async def scenario():
        async with asyncio.timeout(60), AsyncExitStack() as stack:
            await start(first, stack)
            await start(second, stack)
            stack.push_async_callback((channels := Channels()).close)
            admin = await stack.enter_async_context(holdfast.admin.connect(address, timeout_s=30))

            await admin.create_namespace("other")
            put = pb.PutRequest(key=key, value_text="red").SerializeToString()
            await channels.call(address, "/holdfast.v1.Cache/Put", put, 30)
            prefix = pb.WatchPrefixRequest(or_snapshot=True).SerializeToString()
            watch = channels.open_responses(address, "/holdfast.v1.Watch/WatchPrefix", prefix)
            async for response in watch:
                if b"red" in response:
                    break
            else:
                pytest.fail("the watch has ended without the value")
            return await channels.call(address, "/holdfast.v1.Cluster/GetStatus", b"", 30)

    status = GetStatusResponse.FromString(asyncio.run(scenario()))

    assert len(status.nodes) == 2
