"""The tests with scripted nodes run twice: with their streams on gRPC, and on the direct path.

Most of them are over before a stream would have moved, so here it is direct from its start.
tests/integration/test_direct_path.py has the move.
"""

from __future__ import annotations

import asyncio

import pytest
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.direct import DirectConnection

from tests.unit.holdfast.scripted_node import DIRECT_PORTS


def pytest_generate_tests(metafunc):
    if {"ScriptedCluster", "ReshapedCluster"} & vars(metafunc.module).keys():
        metafunc.parametrize(
            "stream_path", ["grpc", pytest.param("direct", marks=pytest.mark.slow)], indirect=True
        )


class Dialling(DirectConnection):
    """Connects at its first write, as a gRPC call does."""

    def __init__(self, port):
        super().__init__()
        self._port = port

    async def write(self, data):
        if not self.remote[1]:
            await asyncio.get_running_loop().create_connection(lambda: self, "127.0.0.1", self._port)
        await super().write(data)

    def cancel(self):
        return bool(self.remote[1]) and super().cancel()


@pytest.fixture(autouse=True)
def stream_path(request, monkeypatch):
    over_grpc = Channels.open_stream

    def open_stream(channels, address):
        if address not in DIRECT_PORTS:
            return over_grpc(channels, address)
        channels.channel(address)  # a stream that has moved leaves one
        return Dialling(DIRECT_PORTS[address])

    if getattr(request, "param", "") == "direct":
        monkeypatch.setattr(Channels, "open_stream", open_stream)
