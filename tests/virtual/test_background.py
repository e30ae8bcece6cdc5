"""A node ends when work that it always needs has crashed, and serves again after a restart."""

import asyncio
import inspect

import pytest
from holdfast_node.access.audit import AuditLog
from holdfast_node.access.authorizer import Authorizer
from holdfast_node.node.placement_agent import PlacementAgent
from holdfast_node.process.caller_review import CallerReview
from holdfast_raft.node.driver import Driver
from holdfast_raft.transport.tcp import TcpTransport

from tests.virtual.scenarios import with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


class DefectError(Exception):
    pass


class OtherProblems(list):
    """The problems that fail a run, without the planted one."""

    def append(self, text):
        if not (text.startswith("ERROR node.task_failed") and "DefectError" in text):
            super().append(text)


def crash_once(monkeypatch, owner, name):
    original = getattr(owner, name)

    def crash(*_):
        monkeypatch.setattr(owner, name, original)
        raise DefectError

    async def crash_soon(*_):
        await asyncio.sleep(1)
        crash()

    monkeypatch.setattr(owner, name, crash_soon if inspect.iscoroutinefunction(original) else crash)


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (Authorizer, "tick"),
        (AuditLog, "run"),
        (TcpTransport, "_ask_missing_peers"),
        (Driver, "_tick"),
        (PlacementAgent, "receive"),
        (CallerReview, "review"),
    ],
)
@with_cluster()
async def test_a_node_ends_when_a_task_or_callback_crashes(cluster, monkeypatch, owner, name):
    cluster.world.problems = OtherProblems()
    client = await cluster.client()
    await client.put("key", "value")
    await cluster.nodes[3].stop()

    crash_once(monkeypatch, owner, name)
    if owner is CallerReview:
        await cluster.create("news")
    else:
        cluster.nodes[3].start()

    await until(lambda: any(node.status == 1 for node in cluster.nodes.values()), "a node has ended")
    (ended,) = (node for node in cluster.nodes.values() if node.status == 1)
    assert "a background task has failed with DefectError" in ended.refusal
    ended.start()
    assert (await client.get("key")).value == b"value"
