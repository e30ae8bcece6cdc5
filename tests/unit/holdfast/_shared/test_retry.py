"""What follows a failed attempt."""

import pytest
from holdfast._shared.retry import (
    BACKOFF_MS_MAX,
    DEVICE,
    FREE_REDIRECTS,
    NEW_GROUP_WAIT_MS,
    Attempts,
    FailedAttempt,
    GiveUp,
    Policy,
    RetryBudget,
    RetryOtherNode,
    RetrySameNode,
    RetryWithNewMap,
    backoff_ms,
    decide,
)
from holdfast.errors import NoQuorumError, Reason, UnknownOutcomeError, error
from holdfast.types import Outcome


def judge(reason, outcome=Outcome.REFUSED, *, attempt=1, elapsed=0.0, remaining=5000.0, budget=None, **facts):
    return decide(
        FailedAttempt(reason, outcome, **facts),
        attempt=attempt,
        elapsed_ms=elapsed,
        remaining_ms=remaining,
        jitter=0.0,
        budget=budget or RetryBudget(),
    )


FINAL = [
    Reason.INVALID,
    Reason.CONDITION_FAILED,
    Reason.TOO_LATE,
    Reason.SEQUENCE_REUSED,
    Reason.PREVIOUS_NOT_KEPT,
    Reason.OUT_OF_SPACE,
    Reason.CROSS_SHARD,
    Reason.BAD_TOKEN,
    Reason.WRONG_TYPE,
    Reason.TOO_MANY_KEYS,
    Reason.COMPACTED,
    Reason.UNKNOWN_CONSUMER,
    Reason.NOT_STORED,
    Reason.READ_ONLY,
    Reason.UNAUTHENTICATED,
    Reason.PERMISSION_DENIED,
]


@pytest.mark.parametrize("reason", FINAL)
def test_final_answers_are_not_retried(reason):
    """Invalid arguments and conditions that did not hold go to the caller."""
    assert GiveUp() == judge(reason)


@pytest.mark.parametrize("reason", sorted(set(Reason) - set(FINAL) - {Reason.INTERNAL}))
def test_all_other_reasons_are_retried(reason):
    """As long as there is time."""
    assert not isinstance(judge(reason), GiveUp)


def test_a_leader_hint_is_followed_without_pause():
    """Unless nodes keep naming each other."""
    assert RetryOtherNode(0.0) == judge(Reason.NOT_LEADER, has_hint=True)
    assert RetryOtherNode(0.0) == judge(Reason.NOT_LEADER, has_hint=True, attempt=20, redirects=1)
    assert judge(Reason.NOT_LEADER, has_hint=True, redirects=FREE_REDIRECTS + 1).after_ms > 0


def test_a_retry_without_hint_waits():
    assert judge(Reason.NOT_LEADER).after_ms > 0


def test_a_wrong_shard_without_entries_fetches_the_map():
    """With entries, the operation is sent to the named shard."""
    assert RetryOtherNode(0.0) == judge(Reason.WRONG_SHARD, has_hint=True)
    assert isinstance(judge(Reason.WRONG_SHARD), RetryWithNewMap)


def test_a_lagging_replica_is_replaced_by_an_untried_one():
    """Without a pause, unless all replicas were asked."""
    assert RetryOtherNode(0.0) == judge(Reason.LAGGING, has_untried=True)
    assert judge(Reason.LAGGING).after_ms > 0


def test_no_retry_begins_after_the_deadline():
    """If the pause would reach the deadline, the caller receives the failure now."""
    assert GiveUp() == judge(Reason.NOT_LEADER, remaining=1.0)


def test_a_busy_node_is_given_the_time_it_asks_for():
    """BUSY waits at least retry_after_ms, on the same node."""
    decision = judge(Reason.BUSY, retry_after_ms=70)

    assert isinstance(decision, RetrySameNode)
    assert decision.after_ms >= 70


def test_an_overloaded_cluster_is_asked_again_only_within_the_budget():
    """Without budget BUSY goes to the caller; successes earn new budget."""
    budget = RetryBudget(capacity=1, per_success=0.5)

    assert isinstance(judge(Reason.BUSY, budget=budget), RetrySameNode)
    assert GiveUp() == judge(Reason.BUSY, budget=budget)
    budget.succeeded(2)
    assert isinstance(judge(Reason.BUSY, budget=budget), RetrySameNode)


def test_waiting_for_a_limit_costs_no_budget():
    """So a client with thousands of callers runs at the limit of its namespace."""
    decision = judge(Reason.BUSY, budget=RetryBudget(capacity=0), is_rate_limited=True, retry_after_ms=100)

    assert decision == RetrySameNode(100)


def test_following_hints_costs_no_budget():
    """What repairs the cause is free: a failover is not throttled."""
    budget = RetryBudget(capacity=0)

    assert isinstance(judge(Reason.NOT_LEADER, has_hint=True, budget=budget), RetryOtherNode)
    assert isinstance(judge(Reason.STOPPED, Outcome.UNKNOWN, is_write=True, budget=budget), RetryOtherNode)


def test_a_lost_quorum_is_reported_after_an_election_time():
    """NO_QUORUM is retried for as long as an election takes."""
    assert isinstance(judge(Reason.NO_QUORUM), RetryOtherNode)
    assert GiveUp() == judge(Reason.NO_QUORUM, elapsed=2500.0)


def test_a_write_in_doubt_is_retried_until_its_deadline():
    """Only an answer resolves the unknown outcome."""
    assert isinstance(judge(Reason.NO_QUORUM, Outcome.UNKNOWN, elapsed=4000.0, is_write=True), RetryOtherNode)
    assert isinstance(judge(Reason.INTERNAL, Outcome.UNKNOWN, is_write=True), RetrySameNode)


def test_a_refused_internal_error_is_not_retried():
    """INTERNAL that was refused would fail again."""
    assert GiveUp() == judge(Reason.INTERNAL)


def test_waits_double_up_to_a_bound_and_are_spread():
    """Backoff doubles, ends at its bound, and jitter spreads it over its upper half."""
    waits = [backoff_ms(attempt, 0.999) for attempt in range(1, 12)]

    assert waits == sorted(waits)
    assert BACKOFF_MS_MAX >= waits[-1] > 0.9 * BACKOFF_MS_MAX
    assert backoff_ms(1, 0.0) == pytest.approx(backoff_ms(1, 0.999) / 2, rel=0.01)


def test_a_new_group_is_retried_soon():
    """Pauses are short while it elects its first leader. An untried replica is asked without a pause."""
    for reason in (Reason.NOT_LEADER, Reason.WRONG_SHARD, Reason.NO_QUORUM):
        assert judge(reason, attempt=9, is_new_group=True).after_ms <= NEW_GROUP_WAIT_MS
        assert judge(reason, attempt=9).after_ms > NEW_GROUP_WAIT_MS
    for reason in (Reason.NOT_LEADER, Reason.WRONG_SHARD):
        assert judge(reason, is_new_group=True, has_untried=True).after_ms == 0
        assert judge(reason, has_untried=True).after_ms > 0


def test_a_later_group_is_followed_without_pause():
    """Group ids only grow over the life of a key, so following WRONG_SHARD ends."""
    assert RetryOtherNode(0.0) == judge(Reason.WRONG_SHARD, has_hint=True, attempt=20, redirects=20)


def test_the_pause_of_a_merge_costs_no_budget():
    """BUSY because of a merge is no overload. The pause is hardly longer than the node asks for."""
    decision = judge(
        Reason.BUSY, attempt=20, budget=RetryBudget(capacity=0), is_changing=True, retry_after_ms=20
    )

    assert isinstance(decision, RetrySameNode)
    assert 20 <= decision.after_ms <= 30


def test_cross_shard_from_an_outdated_node_is_retried():
    """The node will receive the later map."""
    assert isinstance(judge(Reason.CROSS_SHARD, node_is_behind=True), RetryOtherNode)


def attempts_of(policy=None, *, is_write=True):
    return Attempts(policy or Policy(), began=0.0, deadline=60.0, is_write=is_write)


@pytest.mark.parametrize(
    ("reasons", "reported"),
    [
        ("NO_QUORUM NOT_LEADER STOPPED", "NO_QUORUM"),
        ("DISK_FULL NOT_LEADER DEADLINE", "DISK_FULL"),
        ("STOPPED BUSY NOT_LEADER", "BUSY"),
        ("NOT_LEADER STOPPED DEADLINE", "NOT_LEADER"),
        ("STOPPED DEADLINE", "DEADLINE"),
        ("NO_QUORUM CONDITION_FAILED", "CONDITION_FAILED"),
        ("UNKNOWN_NAMESPACE STOPPED", "STOPPED"),
    ],
)
def test_the_most_informative_failure_is_reported(reasons, reported):
    """The message names the last failure too."""
    attempts = attempts_of()
    for name in reasons.split():
        attempts.failed(error(Reason[name], f"text of {name}"), 0.0, 0.0)
    found = attempts.error()
    assert (Reason[reported], Outcome.REFUSED) == (found.reason, found.outcome)
    assert f"text of {reasons.split()[-1]}" in found.message


@pytest.mark.parametrize(("is_write", "kind"), [(True, UnknownOutcomeError), (False, NoQuorumError)])
def test_a_write_is_refused_only_if_every_attempt_was(is_write, kind):
    """A read is always refused."""
    attempts = attempts_of(is_write=is_write)
    attempts.failed(error(Reason.STOPPED, "lost", outcome=Outcome.UNKNOWN), 0.0, 0.0)
    attempts.failed(error(Reason.NO_QUORUM, "alone"), 0.0, 0.0)
    assert (kind, is_write) == (type(attempts.error()), attempts.in_doubt)


def test_a_change_that_must_not_be_repeated_ends_with_its_attempt_in_doubt():
    """Refused attempts before it are retried."""
    attempts = attempts_of(Policy(repeats_unknown=False))
    assert GiveUp() != attempts.failed(error(Reason.NO_QUORUM, "alone"), 0.0, 0.0)
    lost = error(Reason.DEADLINE, "late", outcome=Outcome.UNKNOWN)
    assert GiveUp() == attempts.failed(lost, 0.0, 0.0)
    assert lost is attempts.error()


def test_a_node_that_forwards_hands_overload_to_its_caller():
    """It still waits for a merge."""
    policy, busy = Policy(waits_out_busy=False), error(Reason.BUSY, "full")
    assert GiveUp() == attempts_of(policy).failed(busy, 0.0, 0.0, has_untried=True)
    assert GiveUp() != attempts_of(policy).failed(busy, 0.0, 0.0, is_changing=True)


@pytest.mark.parametrize(
    ("reason", "field"),
    [
        (Reason.NO_QUORUM, "no_quorum_timeout_ms"),
        (Reason.DISK_FULL, "disk_full_timeout_ms"),
        (Reason.LAGGING, "lagging_timeout_ms"),
        (Reason.NOT_LEADER, "election_wait_ms"),
        (Reason.STOPPED, "silence_timeout_ms"),
    ],
)
def test_with_a_zero_retry_timeout_each_node_is_tried_once(reason, field):
    """Untried nodes of a later round do not prolong the call."""
    attempts, failure = attempts_of(Policy(**{field: 0.0})), error(reason, "no")
    assert GiveUp() != attempts.failed(failure, 0.0, 0.0, has_untried=True)
    assert GiveUp() != attempts.failed(error(Reason.LEADERSHIP_LOST, "ends the round"), 0.0, 0.0)
    assert GiveUp() == attempts.failed(failure, 0.0, 0.0, has_untried=True)


def test_a_long_silence_of_all_nodes_is_a_lost_majority():
    """It is counted from the first unanswered attempt."""
    attempts, lost = attempts_of(Policy(silence_timeout_ms=2000.0)), error(Reason.STOPPED, "refused")
    assert GiveUp() != attempts.failed(lost, 5.0, 0.0)
    assert GiveUp() == attempts.failed(lost, 7.0, 0.0)
    assert Reason.NO_QUORUM is attempts.error().reason


def test_the_policy_sets_the_longest_pause():
    """Watches wait longer than operations."""
    attempts = attempts_of(Policy(pause_ms_max=5000.0))
    pauses = [attempts.failed(error(Reason.STOPPED, "lost"), 0.0, 1.0).after_ms for _ in range(15)]
    assert max(pauses) == 5000.0


def test_a_redirect_that_was_followed_does_not_explain_a_later_deadline():
    """The leader was found, and it is slow."""
    attempts = attempts_of(is_write=False)
    attempts.failed(error(Reason.NOT_LEADER, "ask b", leader="b"), 0.0, 0.0, has_hint=True)
    attempts.record(error(Reason.DEADLINE, "late"))
    assert Reason.DEADLINE is attempts.error().reason


def test_a_busy_write_is_not_sent_again_just_before_its_deadline():
    """Without an answer in time, its refusal would become an unknown outcome."""
    assert GiveUp() == judge(Reason.BUSY, elapsed=4700.0, remaining=300.0, is_write=True)
    assert GiveUp() != judge(Reason.BUSY, elapsed=4000.0, remaining=1000.0, is_write=True)
    assert GiveUp() != judge(Reason.BUSY, elapsed=4700.0, remaining=300.0)


def test_a_device_never_retries_at_once_and_keeps_to_the_time_it_was_given():
    """Nodes spread a fleet by giving each device a time of its own."""
    assert attempts_of(DEVICE).failed(error(Reason.STOPPED, "lost"), 0.0, 0.9).after_ms > 0
    assert (
        attempts_of(DEVICE).failed(error(Reason.BUSY, "full", retry_after_ms=900), 0.0, 0.9).after_ms == 900
    )


@pytest.mark.parametrize("stall_s", [0, 1.9, 12])
def test_a_missing_majority_is_retried_for_two_seconds_from_the_first_refusal(stall_s):
    attempts, refusal = attempts_of(is_write=False), error(Reason.NO_QUORUM, "no leader")

    decisions = [attempts.failed(refusal, stall_s + later_s, 0.0) for later_s in (0, 1.9, 2.1)]

    assert [type(decision) for decision in decisions] == [RetryOtherNode, RetryOtherNode, GiveUp]


def test_a_call_does_not_wait_long_for_an_upgrade_to_be_finalized():
    attempts = Attempts(Policy(), began=0.0, deadline=600.0, is_write=True)
    refusal = error(Reason.BUSY, "not finalized", field="upgrade", retry_after_ms=500)

    assert attempts.failed(refusal, now=4.0, jitter=0.0) == RetrySameNode(500)
    assert attempts.failed(refusal, now=5.0, jitter=0.0) == GiveUp()
