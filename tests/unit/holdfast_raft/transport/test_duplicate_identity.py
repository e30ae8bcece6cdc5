"""Two processes with one node's identity, on real sockets."""

from __future__ import annotations

import asyncio
import socket
from types import SimpleNamespace

import pytest
import uvloop
from holdfast_raft.transport import duplicate_identity
from holdfast_raft.transport.link import Link

from tests import counted_time
from tests.unit.holdfast_raft.peers import Caller, Node, acceptor, pair, running, say, until


def process(node: int, boot: int) -> Node:
    """A process of a node. Its address contains `boot`."""
    return Node(node, boot=boot, address=f"127.0.0.1:{boot}")


@pytest.mark.parametrize("copied", [1, 2], ids=["dialler", "acceptor"])
def test_a_second_process_learns_of_the_first_before_it_sends_messages(copied):
    """Whichever side dials, it gets the address of the first process, whose link stays open."""

    async def run():
        one, two = process(1, boot=71), process(2, boot=72)
        async with running(one, two):
            await one.seen.until_told("connected")
            await two.seen.until_told("connected")
            copy = process(copied, boot=99)
            first, other = (one, two) if copied == 1 else (two, one)
            copy.transport.set_peers({other.id: other.address})

            assert f"node {copied} is at 127.0.0.1:{70 + copied}" in await copy.transport.find_other_process()
            first.transport.send(other.id, say(1))
            first.transport.flush()
            await other.seen.until_told("received")
            assert other.seen.count("disconnected") == 0

    uvloop.run(run())


def test_a_keepalive_counts_although_the_next_check_follows_at_once(monkeypatch):
    """The timers of two nodes that started together are in step. The first process was taken for dead."""
    receive = Link._receive

    def receive_and_check(link, lane, envelope):
        receive(link, lane, envelope)
        lane.missed_checks += 1

    monkeypatch.setattr(Link, "_receive", receive_and_check)
    test_a_second_process_learns_of_the_first_before_it_sends_messages(1)


def test_a_single_process_is_not_refused():
    """For example after a restart of its node, or while its peers are down."""

    async def run():
        async with pair() as (one, two):
            await one.stop()
            again = process(1, boot=99)
            again.transport.set_peers({2: two.address, 3: "127.0.0.1:1"})
            assert await again.transport.find_other_process() == ""

    uvloop.run(run())


def test_a_frozen_peer_does_not_delay_a_start(monkeypatch):
    """One peer that knows no other process is enough. The frozen peer checks again at the handshake."""
    monkeypatch.setattr("holdfast_raft.transport.handshake_rules.HANDSHAKE_SECONDS", 1000)

    async def run():
        with socket.create_server(("127.0.0.1", 0)) as frozen:
            async with acceptor() as two, asyncio.timeout(20):
                again = process(1, boot=99)
                again.transport.set_peers({2: two.address, 3: f"127.0.0.1:{frozen.getsockname()[1]}"})
                assert await again.transport.find_other_process() == ""

    uvloop.run(run())


def test_a_second_process_that_dials_is_refused_and_must_end():
    """If its peer was down when it started, its first attempt to connect is refused."""

    async def run():
        async with pair(address="127.0.0.1:71") as (one, two):
            copy = process(1, boot=99)
            copy.start(two)
            await until(lambda: copy.displaced)
            await copy.stop()
            assert one.transport.is_connected(2)
            assert copy.seen.events == []

    uvloop.run(run())


def test_a_second_process_replaces_a_silent_first_one(monkeypatch):
    """The first process gets a goodbye with the reason, because it may only have been frozen."""
    monkeypatch.setattr("holdfast_raft.transport.duplicate_identity.LIVENESS_STEPS", 3)

    async def run():
        async with acceptor() as two, Caller(two.port, epoch=5, boot=7) as silent:
            await silent.greet()
            await two.seen.until_told("connected")
            second = process(1, boot=99)
            second.start(two)
            await second.seen.until_told("connected")
            last = await silent.refusal()
            assert (last.holder, last.holder_boot, last.lasting) == ("127.0.0.1:99", 99, True)
            await second.stop()

    uvloop.run(run())


@pytest.mark.parametrize(("boot", "ends"), [(50, False), (99, True)], ids=["elder", "younger"])
def test_if_both_processes_have_peers_the_younger_ends(boot, ends, caplog):
    """Both started while the peers were down, and each connected to a different one."""

    async def run():
        two, three = Node(2), Node(3)
        here, there = process(1, boot=boot), process(1, boot=70)
        async with running(two, three, peers=(here,)):
            here.start(two)
            there.start(three)
            await here.seen.until_told("connected")
            await there.seen.until_told("connected")
            with caplog.at_level("ERROR"):
                here.transport.set_peers({2: two.address, 3: three.address})
                await until(lambda: here.displaced or "second_process" in caplog.text)
            assert bool(here.displaced) is ends
            await here.stop()
            await there.stop()

    uvloop.run(run())
    caplog.clear()


def test_a_peer_reports_its_address():
    """On both sides of a link, and when it only asks. It may have moved while it was unreachable."""

    async def run():
        one, two = process(1, boot=71), process(2, boot=72)
        async with running(one, two):
            await one.seen.until_told("connected")
            assert one.addresses == [(2, "127.0.0.1:72")]
            await two.stop()
            again = process(2, boot=73)
            again.transport.set_peers({1: one.address})
            await again.transport.find_other_process()
            assert one.addresses[-1] == (2, "127.0.0.1:73")

    uvloop.run(run())


@pytest.mark.parametrize(("met", "reported"), [(1000, [(2, "127.0.0.1:72")]), (1001, []), (0, [])])
def test_an_unknown_node_that_has_met_this_directory_is_reported(monkeypatch, met, reported):
    """Only if it names this node's incarnation. Otherwise it takes this node for another one."""
    monkeypatch.setattr("holdfast_raft.transport.tcp.ASK_SECONDS", 0.01)

    async def run():
        refused = asyncio.Event()
        old, two = process(1, boot=71), process(2, boot=72)
        monkeypatch.setattr(old.transport._rules, "log_refusal", lambda *_: refused.set())
        two.members.incarnation_of = lambda node: met
        await old.listen()
        try:
            old.transport.start()
            two.start(old)
            async with asyncio.timeout(20):
                await refused.wait()
            assert old.unknown_nodes[:1] == reported
        finally:
            await two.transport.close()
            await old.transport.close()

    uvloop.run(run())


def test_a_node_at_the_address_of_a_lost_one_does_not_ask_itself(monkeypatch):
    """It would refuse itself, and log that it was removed."""
    monkeypatch.setattr("holdfast_raft.transport.tcp.ASK_SECONDS", 0.01)
    asked = []

    async def ask_peer(_rules, address, _peer):
        asked.append(address)

    monkeypatch.setattr("holdfast_raft.transport.duplicate_identity.ask_peer", ask_peer)

    async def run():
        new = Node(104, peer_address="cache-2:17400")
        new.transport.former_peers = {"cache-2:17400", "cache-3:17400"}
        new.transport.start()
        await until(lambda: asked)
        await new.transport.close()

    uvloop.run(run())
    assert set(asked) == {"cache-3:17400"}


@pytest.mark.parametrize("closes", [False, True])
def test_the_last_bytes_of_a_dead_process_do_not_refuse_its_successor(closes):
    """A partition has held them back. They arrive just before a check, and the close just after it."""
    check_s = duplicate_identity.IN_FLIGHT_SECONDS + 2 * duplicate_identity.LIVENESS_STEP_SECONDS

    async def main():
        loop = asyncio.get_running_loop()
        link = SimpleNamespace(
            hello=SimpleNamespace(boot=1, pid=1, node=1, address="a:1"),
            ended=loop.create_future(),
            is_open=True,
            envelopes_received=0,
            end_for_successor=lambda _: None,
        )
        loop.call_later(check_s - 0.001, setattr, link, "envelopes_received", 1)
        loop.call_later(check_s + 0.001, setattr, link, "is_open", not closes)
        return await duplicate_identity.refusal(link, SimpleNamespace(boot=2, pid=2, node=1, address="a:1"))

    assert (counted_time.run(main()) is None) == closes
