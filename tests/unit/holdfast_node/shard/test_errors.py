"""The errors that clients receive for failures of a shard's group."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.types import Outcome
from holdfast_node.shard.errors import CircuitBreaker, from_raft
from holdfast_raft import errors
from holdfast_raft.consensus.election import Timing

from tests.unit.holdfast_node.scripted import ENTRY, Clock, Driver, Group

FAILURES = [
    (errors.NotLeader(2), Reason.NOT_LEADER),
    (errors.NoQuorum("x"), Reason.NO_QUORUM),
    (errors.Busy("x", 30), Reason.BUSY),
    (errors.DiskFull("x"), Reason.DISK_FULL),
    (errors.TooLarge("x"), Reason.INVALID),
    (errors.Superseded("x"), Reason.LEADERSHIP_LOST),
    (errors.Stopped("x"), Reason.STOPPED),
    (errors.LeadershipLost("x"), Reason.LEADERSHIP_LOST),
    (errors.DeadlinePassed("x"), Reason.DEADLINE),
    (errors.StoppedMidway("x"), Reason.STOPPED),
]


@pytest.mark.parametrize(("failure", "reason"), FAILURES)
def test_the_outcome_is_that_of_the_group(failure: errors.RaftError, reason: Reason) -> None:
    """Refused stays refused, and unknown stays unknown. A read is always refused."""
    outcome = Outcome.UNKNOWN if isinstance(failure, errors.Unknown) else Outcome.REFUSED

    assert from_raft(failure, ENTRY).reason is reason
    assert from_raft(failure, ENTRY).outcome is outcome
    assert from_raft(failure, ENTRY, read=True).outcome is Outcome.REFUSED


def test_every_error_of_the_group_has_a_reason() -> None:
    """A new kind of failure needs an entry in the table."""
    leaves = {kind for base in (errors.Refused, errors.Unknown) for kind in base.__subclasses__()}

    assert leaves == {type(failure) for failure, _ in FAILURES}


def test_hints_reach_the_client() -> None:
    """The error has the leader's address and the retry-after."""
    assert from_raft(errors.NotLeader(2), ENTRY).leader == "127.0.0.1:7401"
    assert from_raft(errors.NotLeader(None), ENTRY).leader == ""
    assert from_raft(errors.NotLeader(9), ENTRY).leader == ""
    assert from_raft(errors.Busy("x", 30), ENTRY).retry_after_ms == 30


def test_another_leader_starts_a_new_loss_of_the_quorum() -> None:
    """NO_QUORUM counts from the latest loss, even if no operation was refused between two losses."""
    clock = Clock()
    group = Group(None, clock, leading=False)
    group.quorum, group.leader = False, None
    circuit = CircuitBreaker(group, Driver(clock), ENTRY, clock)
    circuit.refusal()
    clock.now += 60
    assert circuit.refusal().reason is Reason.NO_QUORUM

    group.leader_changes += 1

    assert circuit.refusal().reason is Reason.NOT_LEADER


@pytest.mark.parametrize(("timeout_s", "reason"), [(0.6, Reason.NO_QUORUM), (6, Reason.NOT_LEADER)])
def test_a_long_election_is_no_loss_of_the_quorum(timeout_s, reason) -> None:
    clock = Clock()
    group, driver = Group(None, clock, leading=False), Driver(clock)
    group.quorum, group.leader = False, None
    driver.timing = Timing(timeout_s / 2, timeout_s)
    circuit = CircuitBreaker(group, driver, ENTRY, clock)
    circuit.refusal()

    clock.now += 5

    assert circuit.refusal().reason is reason
