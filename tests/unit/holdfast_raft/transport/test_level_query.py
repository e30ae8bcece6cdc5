"""Asking peers for their feature level, on real sockets. tests/release asks the nodes of old releases."""

from __future__ import annotations

import pytest
import uvloop
from holdfast._shared import system
from holdfast_raft.transport.handshake_codec import Hello
from holdfast_raft.transport.handshake_rules import HandshakeRules
from holdfast_raft.transport.level_query import ask_levels, query_hello

from tests.unit.holdfast_raft.peers import Members, Node, running


@pytest.mark.parametrize(
    ("active", "needed", "incarnation", "cluster", "verdict"),
    [
        pytest.param(8, 8, 7, "blue", "reached", id="at the level"),
        pytest.param(9, 9, 7, "blue", "reached", id="above"),
        pytest.param(7, 7, 7, "blue", "below", id="below"),
        pytest.param(7, 9, 7, "blue", None, id="migrating"),
        pytest.param(9, 9, 0, "blue", None, id="new, with a guessed level"),
        pytest.param(7, 7, 7, "green", None, id="another cluster below"),
        pytest.param(8, 8, 7, "green", None, id="another cluster"),
    ],
)
def test_a_query_tells_whether_a_peer_serves_below_a_level(
    active, needed, incarnation, cluster, verdict, caplog
):
    """It opens no link, and the peer logs no refusal."""

    async def run():
        peer = Node(2)
        peer.members.active_level, peer.members.program_level_min = active, needed
        peer.members.cluster_incarnation = incarnation
        async with running(peer):
            peer.transport.set_peers({1: "127.0.0.1:1"})
            hello = query_hello(Hello(cluster, 1, 1000, "", "0.8.0", 1, "", program_level=9), 8)
            rules = HandshakeRules(hello, {2: peer.address}, Members(), system)

            levels = await ask_levels(rules, [peer.address])

            expected = {"reached": [], "below": []} | ({verdict: [peer.address]} if verdict else {})
            assert levels._asdict() == expected
            assert peer.seen.count("connected") == 0

    uvloop.run(run())
    assert "peer.refused" not in caplog.text
