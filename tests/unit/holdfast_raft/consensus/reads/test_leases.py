"""Leases: how long they last by each clock, and what promises prevent. On the simulated network."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from holdfast_raft.consensus.reads.leases import DRIFT, HEARTBEATS_KEPT, PROMISE_S, Leases
from holdfast_raft.simulation import SimClock, World
from holdfast_raft.transport.messages import Heartbeats, PreVoteReply, RaftMessage, TimeoutNow, Vote

from tests.sim.cluster import Cluster, SimNode

LEASE_S = PROMISE_S / (1 + DRIFT)
PROMISE_MS = int(1000 * PROMISE_S)


def asked() -> tuple[World, Leases]:
    """Node 1 has sent heartbeat 1, which asks for group 2."""
    world = World(1)
    leases = Leases(SimClock(world, 1))
    leases.wanted.add(2)
    leases.request_promises(1, world.now)
    return world, leases


def leased(nodes: int = 3) -> tuple[Cluster, SimNode]:
    """A quiet cluster, and its leader, which has a lease."""
    cluster = Cluster(seed=3, nodes=nodes)
    for node in cluster.nodes.values():
        node.group().want_lease(is_wanted=True)
    leader = cluster.elect()
    assert cluster.world.run_until(leader.group().has_lease, 0.2)
    cluster.world.run_for(0.01)  # the other followers have promised too
    return cluster, leader


def test_a_lease_counts_from_the_sending_and_ends_before_its_promise() -> None:
    """A slow reply does not prolong it."""
    world, leases = asked()
    world.run_for(LEASE_S - 0.002)
    leases.handle_reply(2, 1, [2], PROMISE_MS)
    assert leases.holds(2, (2, 3), 0)

    world.run_for(0.003)

    assert not leases.holds(2, (2, 3), 0)


def test_a_lease_needs_a_majority_that_was_asked_in_this_leadership() -> None:
    """Of five, two followers. A group that did not ask, or that a follower did not accept, has no promise."""
    world, leases = asked()
    leases.handle_reply(2, 1, [2, 7], PROMISE_MS)
    leases.handle_reply(3, 1, [7], PROMISE_MS)
    assert not leases.holds(2, (2, 3, 4, 5), 0)

    leases.handle_reply(4, 1, [2, 7], PROMISE_MS)

    assert leases.holds(2, (2, 3, 4, 5), world.now)
    assert not leases.holds(2, (2, 3, 4, 5), world.now + 0.001)
    assert not leases.holds(7, (2, 3, 4, 5), 0)


def test_a_reply_to_an_older_or_forgotten_heartbeat_changes_nothing() -> None:
    """It neither replaces a newer promise nor makes one."""
    world, leases = asked()
    for number in range(2, HEARTBEATS_KEPT + 2):
        world.run_for(0.001)
        leases.request_promises(number, world.now)
    leases.handle_reply(2, 1, [2], PROMISE_MS)
    assert not leases.holds(2, (2, 3), 0)

    leases.handle_reply(2, 3, [2], PROMISE_MS)
    leases.handle_reply(2, 2, [], PROMISE_MS)

    assert leases.holds(2, (2, 3), 0)


@pytest.mark.parametrize(("suspended_s", "jump_ms"), [(0, 300), (0, -5), (1, 0), (1, -1000)])
def test_a_suspension_or_a_jump_of_the_wall_clock_ends_a_lease(suspended_s: int, jump_ms: int) -> None:
    """The monotonic clock shows neither, and a wall clock that misses the suspension does not hide it."""
    world, leases = asked()
    leases.handle_reply(2, 1, [2], PROMISE_MS)
    before = SimClock(world, 1).monotonic()
    world.suspend(1)
    world.run_for(suspended_s)
    world.resume(1)
    world.wall_offset_ms[1] = jump_ms

    assert SimClock(world, 1).monotonic() == pytest.approx(before, abs=1e-9)
    assert not leases.holds(2, (2, 3), 0)


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_sleeping_leader_keeps_its_lease_until_it_is_switched_off(nodes: int) -> None:
    """Asking for it wakes nothing. Followers have none."""
    cluster, leader = leased(nodes)
    assert not cluster.world.run_until(lambda: not leader.group().has_lease(), 1)
    assert [node for node in cluster.nodes.values() if node.group().has_lease()] == [leader]
    assert all(node.group().asleep is not None for node in cluster.nodes.values())

    leader.group().want_lease(is_wanted=False)

    assert not leader.group().has_lease()


def test_followers_that_are_not_asked_for_a_promise_give_no_lease() -> None:
    cluster, leader = leased()
    cluster.network.tamper = lambda _, __, it: it._replace(leased=()) if isinstance(it, Heartbeats) else it

    cluster.world.run_for(PROMISE_S)

    assert leader.group().is_leader
    assert not leader.group().has_lease()


def restart(node: SimNode) -> None:
    node.kill()
    node.start()


@pytest.mark.parametrize("then", [lambda _: None, restart], ids=["running", "restarted"])
def test_a_promise_outlasts_the_connection_and_the_process(then: Callable[[SimNode], None]) -> None:
    """A follower that sees its leader's connection closed refuses a vote, until the promise has ended."""
    cluster, leader = leased()
    voter, candidate = cluster.others(leader)
    for node in (voter, candidate):
        cluster.network.cut(leader.number, node.number, closed_by=leader.number)
    cluster.network.cut(voter.number, candidate.number)
    cluster.world.run_for(0.01)
    then(voter)
    term = voter.group().term

    def term_after_request() -> int:
        assert voter.driver is not None
        voter.driver.received(candidate.number, RaftMessage(2, term + 1, Vote(99, term, transfer=False)))
        cluster.world.run_for(0.01)
        return voter.group().term

    assert term_after_request() == term
    cluster.world.run_for(PROMISE_S)
    assert term_after_request() == term + 1


def test_the_next_leader_is_elected_soon_after_the_promises_end() -> None:
    """The old one has no lease by then, and no pre-vote is refused in its term: that costs a timeout."""
    cluster, leader = leased()
    term = leader.group().term
    sent: list[RaftMessage] = []
    cluster.network.observe = lambda _, __, it: sent.append(it) if isinstance(it, RaftMessage) else None
    for node in cluster.others(leader):
        cluster.network.cut(leader.number, node.number, closed_by=leader.number)

    assert cluster.world.run_until(lambda: any(isinstance(it.body, Vote) for it in sent), PROMISE_S + 0.05)

    assert not leader.group().has_lease()
    assert {it.body.granted for it in sent if isinstance(it.body, PreVoteReply) and it.term == term} == {True}


def test_a_leader_that_has_asked_a_follower_to_take_over_has_no_lease_in_that_term() -> None:
    """Also after the transfer has failed: the request may still arrive."""
    cluster, leader = leased()
    cluster.network.tamper = lambda _, __, it: None if isinstance(getattr(it, "body", 0), TimeoutNow) else it

    leader.group().transfer(None, leader.monotonic() + 0.05, lambda _: None)
    cluster.world.run_for(0.5)

    assert leader.group().can_propose()
    assert not leader.group().has_lease()
