"""What the operator of a program reads in its log when the cluster fails."""

import asyncio
import logging
import socket
import subprocess
import sys
from contextlib import suppress

import holdfast
import pytest
from holdfast import DeadlineError, Level, Reason
from holdfast._session import session_log
from holdfast._session.session_log import REPEAT_S_MAX, RepeatLimit
from holdfast._shared.link import liveness

from tests.unit.holdfast.scripted_node import ScriptedCluster, refusal
from tests.waiting import waiting_until


class Lines(logging.Handler):
    """The lines of the logger `holdfast`."""

    def __init__(self):
        super().__init__()
        self.lines = []
        self._news = asyncio.Event()

    def emit(self, record):
        self.lines.append(f"{record.levelname} {record.getMessage()}")
        self._news.set()

    def starting(self, *starts):
        return [line for line in self.lines if line.startswith(starts)]

    async def until(self, start):
        """Waits for a line that starts with this text, and returns it."""
        async with waiting_until(f"a line of the log starts with {start!r}"):
            while not self.starting(start):
                self._news.clear()
                await self._news.wait()
        return self.starting(start)[0]


@pytest.fixture
def lines(monkeypatch):
    """Written at DEBUG, with short intervals."""
    monkeypatch.setattr(session_log, "CHECK_INTERVAL_S", 0.02)
    monkeypatch.setattr(session_log, "SLOW_S", 0.02)
    handler = Lines()
    monkeypatch.setattr(session_log.LOGGER, "level", logging.DEBUG)
    session_log.LOGGER.addHandler(handler)
    session_log.LOGGER.manager._clear_cache()
    yield handler
    session_log.LOGGER.removeHandler(handler)
    session_log.LOGGER.manager._clear_cache()


@pytest.mark.slow
@pytest.mark.parametrize(
    "setup",
    [
        "",
        "logging.basicConfig()",
        "import django, django.conf; django.conf.settings.configure(); django.setup()",
    ],
    ids=["none", "basic", "django"],
)
def test_a_warning_is_printed_once_whatever_the_setup_of_logging(setup):
    """It needs a process of its own, because pytest adds handlers."""
    program = f"""
import logging
from holdfast._session.session_log import LOGGER
{setup}
LOGGER.info("connected")
LOGGER.warning("lost node 1")
logging.getLogger("holdfast.patterns").warning("not cached")
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)

    assert [line.rpartition(":")[2] for line in ended.stderr.splitlines()] == ["lost node 1", "not cached"]


def test_a_new_leader_is_no_reason_for_a_warning(lines, monkeypatch):
    """The planner moves leaders every day. The log names neither keys nor values."""
    monkeypatch.setattr(session_log, "SLOW_S", 300)

    async def run():
        async with ScriptedCluster(2) as cluster, holdfast.connect(cluster.endpoints) as client:
            await client.put("customer-17", "secret")
            cluster.lead(2)
            await client.put("customer-17", "secret")
            await lines.until("INFO retried 1 operation: NOT_LEADER (1)")

    asyncio.run(run())

    assert lines.starting("INFO connected to node 1 at 127.0.0.1:")
    assert lines.starting("INFO shard map 1: 1 shard on 2 nodes")
    assert lines.starting("WARNING", "ERROR") == []
    assert not any(word in line for line in lines.lines for word in ("customer", "secret"))


@pytest.mark.slow
def test_operations_that_fail_together_share_a_line(lines, monkeypatch):
    """2000 callers that wait for a leader are one event."""
    monkeypatch.setattr(liveness, "PONG_S", 60)  # the node shares its loop with all these callers

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints, timeout_s=60) as client:
            cluster.nodes[0].script = lambda _: refusal(Reason.NOT_LEADER)
            puts = asyncio.gather(*(client.put(f"k{i}", "v") for i in range(2000)))
            waiting = await lines.until("WARNING waiting for up to ")
            cluster.nodes[0].script = lambda _: None
            await puts
            await lines.until("WARNING no operation is waiting any longer, after ")
            return waiting

    waiting = asyncio.run(run())

    assert ": 2000 operations; " in waiting
    assert "NOT_LEADER: scripted (" in waiting
    assert len(lines.lines) < 50


def test_an_operation_that_a_node_keeps_is_reported_with_the_node(lines):
    """A shard without a leader answers nothing until the election ends."""

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints, timeout_s=60) as client:
            cluster.nodes[0].script = lambda _: "silent"
            reads = asyncio.gather(*(client.get("k", level=Level.LINEARIZABLE) for _ in range(3)))
            waiting = await lines.until("WARNING waiting for up to ")
            reads.cancel()
            with suppress(asyncio.CancelledError):
                await reads
            return waiting

    assert asyncio.run(run()).endswith(": 3 operations; no answer from node 1 for shard 2 (3)")


def test_a_lost_node_is_named_with_its_address(lines):
    """So that the operator knows where to look."""

    async def run():
        async with ScriptedCluster(2) as cluster, holdfast.connect(cluster.endpoints) as client:
            first = cluster.nodes[0]
            await client.put("k", "1")
            cluster.lead(2)
            await first.stop()
            await client.put("k", "2")
            return await lines.until("WARNING lost node 1 at "), first.address

    lost, address = asyncio.run(run())

    assert lost.startswith(f"WARNING lost node 1 at {address} (")


def test_a_node_that_refuses_connections_is_named(lines):
    """With the cause, in fewer words than gRPC uses."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"

    with pytest.raises(DeadlineError, match="UNAVAILABLE: Connection refused"):
        holdfast.connect_blocking(address, timeout_s=0.5)

    assert lines.starting(f"WARNING cannot connect to {address}: UNAVAILABLE: Connection refused")


def test_a_repeated_log_line_backs_off_exponentially():
    """After 1 s, 2 s, 4 s and so on; after a quiet minute it is news."""
    limit = RepeatLimit()

    written = [now for now in range(16) if limit.allows("a", now)]

    assert written == [0, 1, 3, 7, 15]
    assert limit.allows("b", 15)
    later = 31 + REPEAT_S_MAX + 1
    assert [limit.allows("a", later), limit.allows("a", later + 0.5), limit.allows("a", later + 1)] == [
        1,
        0,
        1,
    ]
