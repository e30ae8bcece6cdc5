"""How the SDK's channels connect to nodes."""

import asyncio
import socket

import holdfast
import pytest
from holdfast_cli.placement.connection import PlacementConnection

from tests.unit.holdfast.scripted_node import ScriptedCluster

VARIABLES = ("http_proxy", "https_proxy", "grpc_proxy", "all_proxy")


@pytest.fixture
def proxy(monkeypatch):
    """An address for all proxy variables, at which no proxy answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        for name in VARIABLES:
            for spelled in (name, name.upper()):
                monkeypatch.setenv(spelled, f"http://127.0.0.1:{listener.getsockname()[1]}")
        monkeypatch.delenv("no_proxy", raising=False)
        monkeypatch.delenv("NO_PROXY", raising=False)
        listener.setblocking(False)
        yield listener


def test_proxy_variables_do_not_divert_the_traffic(proxy):
    """Companies set them for the web. Neither the SDK nor the admin commands use the proxy."""

    async def run():
        async with ScriptedCluster() as cluster:
            async with holdfast.connect(cluster.endpoints, timeout_s=5) as client:
                await client.put("k", "v")
            async with PlacementConnection(f"http://{cluster.endpoints[0]}", 5.0) as calls:
                assert await calls._connects(cluster.endpoints[0])

    asyncio.run(run())
    with pytest.raises(BlockingIOError):
        proxy.accept()
