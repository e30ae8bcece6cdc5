"""A cluster whose idle groups sleep behaves exactly as one whose groups never do."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import NamedTuple

import pytest
from holdfast_raft.consensus.group import Group
from holdfast_raft.errors import DeadlinePassed, NotLeader
from holdfast_raft.node import driver

from tests.sim.cluster import Cluster

GROUP, STEPS = 2, 80
ACTS = ("write", "barrier", "wait", "transfer", "cut", "heal", "heal", "kill", "pause", *["nothing"] * 6)


@pytest.fixture(autouse=True)
def steady_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each process has one election timeout: a sleeping group draws fewer random numbers."""
    start = driver.Driver.__init__

    def with_one_number(self: driver.Driver, me: int, **parts) -> None:
        number = parts["rng"].random()
        parts["rng"].random = lambda: number
        start(self, me, **parts)

    monkeypatch.setattr(driver.Driver, "__init__", with_one_number)


def act(cluster: Cluster, rng: random.Random, seen: list[object]) -> None:
    node, other = rng.sample(list(cluster.nodes.values()), 2)
    kind, world = rng.choice(ACTS), cluster.world

    def note(outcome: object) -> None:
        seen.append((kind, world.now, repr(outcome)))

    if node.driver is None:
        node.start()
    elif kind == "write":
        (cluster.leader() or node).group().propose(b"entry", None, node.monotonic() + 0.2, note)
    elif kind == "barrier":
        node.group().barrier(node.monotonic() + 0.2, note)
    elif kind == "wait":
        node.group().wait_applied(node.group().applied_index + 1, node.monotonic() + 0.1, note)
    elif kind == "transfer":
        node.group().transfer(other.number, node.monotonic() + 0.1, note)
    elif kind == "cut":
        cluster.network.cut(node.number, other.number)
    elif kind == "heal":
        cluster.rejoin(node)
        cluster.rejoin(other)
    elif kind == "kill":
        node.kill()
    elif kind == "pause":
        world.pause(node.number)
        world.run_for(rng.uniform(0.05, 0.8))
        world.resume(node.number)


def run(seed: int) -> tuple[list[object], set[bool]]:
    """All that callers saw, and for the replicas that were seen asleep, whether they led."""
    cluster, rng = Cluster(seed, nodes=(3, 5)[seed % 2]), random.Random(seed)
    seen: list[object] = []
    slept = set()
    for _ in range(STEPS):
        for _ in range(4):
            cluster.world.run_for(rng.uniform(0, 0.25))
            for group in [node.group(GROUP) for node in cluster.nodes.values() if node.driver is not None]:
                seen.append((group.status(), group.staleness_ms(), group.age_ms()))
                if group.asleep is not None:
                    slept.add(group.is_leader)
        act(cluster, rng, seen)
    return seen, slept


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_sleep_changes_no_outcome_election_or_age(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Under the same writes, reads, transfers, cuts, pauses and restarts."""
    with_sleep, slept = run(seed)
    monkeypatch.setattr(Group, "is_idle", lambda _: False)
    without_sleep, _ = run(seed)

    assert slept == {True, False}
    assert with_sleep == without_sleep


def test_a_group_wakes_alone_when_a_peer_no_longer_has_it() -> None:
    """The exchanges of the other groups prove nothing for it."""
    cluster = Cluster(groups=(2, 3, 4))
    leader = cluster.elect(2)
    cluster.world.run_for(2)
    assert all(node.group(n).asleep is not None for node in cluster.nodes.values() for n in (2, 3, 4))

    leader.driver.retire_group(3)
    for node in cluster.others(leader):
        node.driver.retire_group(4)
    cluster.world.run_for(0.29)

    assert all(node.group(2).asleep is not None for node in cluster.nodes.values())
    assert leader.group(2).staleness_ms() < 100
    assert leader.group(4).staleness_ms() > 280
    assert all(node.group(3).staleness_ms() > 280 for node in cluster.others(leader))


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_leader_sleeps_while_a_minority_is_down_and_feeds_it_when_it_returns(nodes: int) -> None:
    """It has an entry that the minority lacks, and does not wake until they connect."""
    cluster = Cluster(nodes=nodes)
    leader = cluster.elect(GROUP)
    down = cluster.others(leader)[: nodes // 2]
    for node in down:
        node.kill()
    leader.group().propose(b"missed", None, leader.monotonic() + 1, lambda _: None)
    cluster.world.run_for(2)
    nap = leader.driver.idle_periods(0.1)[GROUP]
    cluster.world.run_for(2)
    assert leader.driver.idle_periods(0.1)[GROUP] is nap

    for node in down:
        node.start()
    cluster.world.run_for(2)

    assert {node.group().applied_index for node in down} == {nap.commit_index}


def test_a_sleeping_leader_steps_down_when_the_last_follower_of_its_majority_falls_silent() -> None:
    """Within the same time as a leader that is awake."""
    cluster = Cluster()
    leader = cluster.elect(GROUP)
    down, silent = cluster.others(leader)
    down.kill()
    cluster.world.run_for(2)
    assert leader.group().asleep is not None

    cluster.world.pause(silent.number)
    cluster.world.run_for(leader.driver.timing.timeout_max + 0.1)

    assert not leader.group().is_leader


class Reads(NamedTuple):
    """As the reads of a shard, which join a round without waking their group."""

    deadline: float
    done: Callable[[object], None]


@pytest.mark.parametrize("is_at_leader", [True, False])
def test_a_sleeping_group_proves_reads_without_waking(is_at_leader: bool) -> None:
    """With the index that it would give awake."""
    cluster, seen = Cluster(), []
    leader = cluster.elect(GROUP)
    cluster.world.run_for(2)
    node = leader if is_at_leader else cluster.others(leader)[0]
    naps = [each.driver.idle_periods(1)[GROUP] for each in cluster.nodes.values()]

    node.group().join_round(Reads(node.monotonic() + 1, seen.append))
    cluster.world.run_for(0.2)

    assert seen == [leader.group().commit_index]
    for each, nap in zip(cluster.nodes.values(), naps, strict=True):
        assert each.driver.idle_periods(1)[GROUP] is nap


@pytest.mark.parametrize("is_at_leader", [True, False])
@pytest.mark.parametrize(("seconds", "error"), [(0.05, DeadlinePassed), (5, NotLeader)])
def test_the_reads_of_a_sleeping_group_end_when_its_peers_fall_silent(
    is_at_leader: bool, seconds: float, error: type
) -> None:
    """At their deadline, or when the leadership ends."""
    cluster, seen = Cluster(), []
    leader = cluster.elect(GROUP)
    cluster.world.run_for(2)
    node = leader if is_at_leader else cluster.others(leader)[0]
    for silent in cluster.others(leader) if is_at_leader else [leader]:
        cluster.world.pause(silent.number)
    assert node.group().asleep is not None

    node.group().join_round(Reads(node.monotonic() + seconds, seen.append))
    cluster.world.run_for(seconds + 0.001)

    assert [type(outcome) for outcome in seen] == [error]
