"""How a node finds the peers that it knows by a host name."""

from __future__ import annotations

import asyncio

import uvloop
from holdfast_raft.transport import handshake_rules

from tests.unit.holdfast_raft.peers import Node


def test_a_lookup_may_take_longer_than_a_handshake(monkeypatch):
    """The link then leads to the one of its addresses that accepts."""

    async def slowly(host):
        assert host == "two.invalid"
        await asyncio.sleep(0.3)
        return ["127.0.0.2", "127.0.0.1", "127.0.0.3"]

    async def run():
        one, two = Node(1, limits={"resolve": slowly}), Node(2)
        await one.listen()
        await two.listen()
        one.start(addresses={2: f"two.invalid:{two.port}"})
        two.start(one)
        try:
            await one.seen.until_told("connected")
        finally:
            await one.stop()
            await two.stop()

    monkeypatch.setattr(handshake_rules, "HANDSHAKE_SECONDS", 0.25)
    uvloop.run(run())
