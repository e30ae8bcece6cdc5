"""A device's write at a node whose leader has no writer, and so gets the released unary call.

tests/release/test_mixed_forwarding.py has real nodes of earlier releases. Here their answers can be lost.
"""

from __future__ import annotations

import pytest
from holdfast.errors import Reason, error
from holdfast.types import Outcome
from holdfast_node.devices.forwarding import Routes
from holdfast_node.requests.peer_links import PeerLink

from tests.virtual.devices import SPACE, call, fleet
from tests.virtual.scenarios import with_cluster
from tests.virtual.stubs import error_of

pytestmark = pytest.mark.slow


async def behind_older_leader(cluster, monkeypatch):
    """Returns stubs at a follower and at the leader, which loses its answer to the first unary call.

    Another writer sets `a` to 2 right after that call.
    """
    await fleet(cluster)
    await cluster.lead(1, (await cluster.shards(SPACE))[0].group)
    follower, leader = cluster.stubs(2).devices, cluster.stubs(1).devices
    await call(follower, "Update", "lamp", desired='{"a":0}')
    push, ask, lost = PeerLink.push, Routes.ask_older_node, []

    def push_to_older_node(link, batch):
        link._writes_devices = False
        push(link, batch)

    async def ask_and_lose_one_answer(*arguments):
        response = await ask(*arguments)
        if lost:
            return response
        lost.append(response)
        await call(leader, "Update", "lamp", desired='{"a":2}')
        raise error(Reason.LEADERSHIP_LOST, "the connection broke").under(Outcome.UNKNOWN)

    monkeypatch.setattr(PeerLink, "push", push_to_older_node)
    monkeypatch.setattr(Routes, "ask_older_node", ask_and_lose_one_answer)
    return follower, leader


@with_cluster()
async def test_a_write_with_a_request_id_is_retried_and_counts_once(cluster, monkeypatch):
    follower, leader = await behind_older_leader(cluster, monkeypatch)

    response = await call(follower, "Update", "lamp", desired='{"a":1}', request_id="one")

    assert (response.repeated, response.version) == (True, 2)
    assert (await call(leader, "Get", "lamp")).document.desired.json == '{"a":2}'


@pytest.mark.parametrize(("method", "fields"), [("Update", {"desired": '{"a":1}'}), ("Delete", {})])
@with_cluster()
async def test_a_write_that_could_count_twice_ends_as_unknown(cluster, monkeypatch, method, fields):
    follower, leader = await behind_older_leader(cluster, monkeypatch)

    failure = await error_of(call(follower, method, "lamp", **fields))

    assert failure.outcome == Outcome.UNKNOWN
    assert (await call(leader, "Get", "lamp")).document.desired.json == '{"a":2}'
