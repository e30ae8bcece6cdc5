"""When a replica starts an election, and which candidates it supports."""

from __future__ import annotations

import random

from holdfast_raft.consensus.election import Election, Timing

TIMING = Timing()


def election(now: float = 100.0, *, patience: float | None = None) -> Election:
    made = Election(frozenset({1, 2, 3}), 1, TIMING, random.Random(1))
    made.start(now, delay=patience)
    return made


def supports(made: Election, now: float, *, next_term: int = 6, candidate: tuple[int, int] = (5, 10)) -> bool:
    return made.supports(now, next_term=next_term, current_term=5, candidate_log=candidate, own_log=(5, 10))


def test_the_election_timeout_is_random_between_the_bounds() -> None:
    """It starts with each message of the leader."""
    made = election()
    for _ in range(100):
        made.heard_leader(200.0)
        assert 200.0 + TIMING.timeout_min <= made.due_at <= 200.0 + TIMING.timeout_max


def test_no_election_is_due_before_the_timer_was_started() -> None:
    """Then it is due after the given patience, or after a random timeout."""
    assert Election(frozenset({1}), 1, TIMING, random.Random(1)).due_at == float("inf")
    assert election(patience=2.0).due_at == 102.0
    assert 100.0 + TIMING.timeout_min <= election().due_at <= 100.0 + TIMING.timeout_max


def test_a_timeout_of_zero_makes_an_election_due_immediately() -> None:
    """The first member of a new group starts this way."""
    assert election(patience=0.0).due_at == 100.0


def test_no_candidate_is_supported_while_a_leader_is_heard() -> None:
    """Stickiness lasts for the shortest election timeout after a message of the leader."""
    made = election()
    made.heard_leader(200.0)

    assert not supports(made, 200.0 + TIMING.timeout_min - 0.01)
    assert supports(made, 200.0 + TIMING.timeout_min + 0.01)
    made.heard_leader(0.0)
    assert supports(made, TIMING.timeout_min)


def test_a_connection_closed_by_the_leader_ends_stickiness() -> None:
    """A killed leader is replaced without waiting for the timeout."""
    made = election()
    made.heard_leader(200.0)

    made.lost_leader(200.1)

    assert supports(made, 200.1)
    assert 200.1 <= made.due_at <= 200.1 + TIMING.lost_leader_jitter


def test_after_a_stall_of_the_loop_the_election_is_postponed() -> None:
    """The leader's messages may be received but unread."""
    made = election()
    made.heard_leader(200.0)

    made.postpone(203.0)

    assert made.due_at >= 203.0 + 2 * TIMING.heartbeat
    assert made.hears_leader(203.0)
    assert not made.hears_leader(203.0 + TIMING.timeout_min)


def test_a_stall_causes_no_stickiness_without_a_leader() -> None:
    """If no leader was heard, only this replica's own election is postponed."""
    made = election(patience=0.0)

    made.postpone(203.0)

    assert made.due_at >= 203.0 + 2 * TIMING.heartbeat
    assert not made.hears_leader(203.0)
    assert supports(made, 203.0)


def test_a_candidate_needs_a_newer_term_and_an_up_to_date_log() -> None:
    """Raft 5.4.1."""
    made = election()

    assert supports(made, 200.0, candidate=(5, 10))
    assert supports(made, 200.0, candidate=(6, 2))
    assert not supports(made, 200.0, candidate=(5, 9))
    assert not supports(made, 200.0, candidate=(4, 99))
    assert not supports(made, 200.0, next_term=5)


def test_pre_votes_complete_a_majority_once_and_only_for_the_requested_term() -> None:
    """Votes of non-members, repeated votes and those for other terms do not count."""
    made = election()

    assert not made.start_pre_vote(200.0, 6)
    assert not made.record_pre_vote(2, 5)
    assert not made.record_pre_vote(9, 6)
    assert not made.record_pre_vote(1, 6)
    assert made.record_pre_vote(2, 6)
    assert not made.record_pre_vote(3, 6)


def test_pre_votes_that_were_not_requested_do_not_count() -> None:
    """Neither before the first request nor after the campaign has started."""
    made = election()
    assert not made.record_pre_vote(2, 6)

    made.start_pre_vote(200.0, 6)
    made.campaigned(200.1)

    assert not made.record_pre_vote(2, 6)


def test_pre_votes_are_requested_again_after_a_timeout() -> None:
    """Missing replies neither block the next request nor cause one immediately."""
    made = election(patience=0.0)

    made.start_pre_vote(200.0, 6)

    assert 200.0 + TIMING.timeout_min <= made.due_at <= 200.0 + TIMING.timeout_max


def test_a_candidate_of_five_members_needs_two_others() -> None:
    """The support of the first one is kept until the second arrives."""
    made = Election(frozenset({1, 2, 3, 4, 5}), 1, TIMING, random.Random(1))
    made.start_pre_vote(200.0, 6)

    assert not made.record_pre_vote(2, 6)
    assert not made.record_pre_vote(2, 6)
    assert made.record_pre_vote(3, 6)
    assert not made.record_pre_vote(4, 6)


def test_a_message_of_a_leader_ends_the_pre_vote() -> None:
    """A pre-vote that arrives later starts no campaign."""
    made = election()
    made.start_pre_vote(200.0, 6)

    made.heard_leader(200.01)

    assert not made.record_pre_vote(2, 6)


def test_a_group_of_one_supports_itself() -> None:
    made = Election(frozenset({1}), 1, TIMING, random.Random(1))

    assert made.start_pre_vote(1.0, 1)


def test_a_campaign_has_a_timeout_before_the_next_pre_vote() -> None:
    made = election()

    made.campaigned(300.0)

    assert made.due_at >= 300.0 + TIMING.timeout_min
