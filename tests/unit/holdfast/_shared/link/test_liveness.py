"""What happens when a node that owes answers sends nothing."""

from __future__ import annotations

from holdfast._shared.link.liveness import (
    CHECK_INTERVAL_S,
    HEDGE_AFTER_S,
    IDLE_PONG_S,
    PING_AFTER_S,
    PONG_S,
    TIMEOUT_S_MAX,
    LivenessAction,
    PeerLiveness,
)


def owing() -> PeerLiveness:
    """A node that has owed an answer since second 0."""
    made = PeerLiveness()
    made.expect_answer(0.0)
    made.start_checks(0.0)
    return made


def looks(made: PeerLiveness, until: float, since: float = 0.0) -> list[tuple[float, LivenessAction]]:
    """Checks at the normal interval until second `until`, or until the connection is given up."""
    seen = []
    now = since
    while now < until:
        now += CHECK_INTERVAL_S
        seen.append((now, made.check(now)))
        if seen[-1][1].failure:
            break
    return seen


def test_reads_are_hedged_when_answers_are_missing():
    """Also if the node answers pings: perhaps only this node cannot answer."""
    made = owing()
    for now, look in looks(made, 0.5):
        assert look.hedge == (now > HEDGE_AFTER_S)
        if look.ping:
            made.record_message(now, is_answer=False)

    made.record_message(0.5, is_answer=True)
    assert not made.check(0.55).hedge


def test_an_unresponsive_node_is_pinged_once_and_then_given_up():
    """This takes less than half a second."""
    seen = looks(owing(), 2.0)

    asked = [now for now, look in seen if look.ping]
    assert len(asked) == 1
    assert PING_AFTER_S < asked[0] <= PING_AFTER_S + 2 * CHECK_INTERVAL_S
    assert seen[-1][1].failure
    assert seen[-1][0] < 0.5


def test_a_node_that_answers_pings_is_never_given_up():
    """However long its answers take."""
    made = owing()
    pings = 0
    now = 0.0
    while now < 30.0:
        now += CHECK_INTERVAL_S
        look = made.check(now)
        assert not look.failure
        if look.ping:
            pings += 1
            made.record_message(now, is_answer=False)
    assert pings > 20


def test_a_node_that_was_slow_gets_twice_that_time():
    """An overloaded node does not lose its clients too."""
    made = owing()
    made.record_message(0.4, is_answer=True)
    made.expect_answer(1.0)
    made.start_checks(1.0)

    seen = looks(made, 5.0, since=1.0)

    assert seen[-1][0] - 1.0 > 4 * 0.4
    made.record_message(seen[-1][0], is_answer=True)
    for n in range(100):
        made.record_message(seen[-1][0] + n * 0.01, is_answer=True)
    start = seen[-1][0] + 1.0
    made.expect_answer(start)
    made.start_checks(start)
    assert looks(made, start + 5.0, since=start)[-1][0] - start < 0.5  # it is quick again


def test_the_extra_time_for_a_slow_node_is_limited():
    """A node that once took a minute does not get two."""
    made = owing()
    made.record_message(60.0, is_answer=True)
    made.expect_answer(100.0)
    made.start_checks(100.0)

    assert looks(made, 120.0, since=100.0)[-1][0] - 100.0 < 2 * TIMEOUT_S_MAX + 4 * CHECK_INTERVAL_S


def test_a_node_gets_more_time_after_a_failure():
    """Until it sends a message: it may be slow to recover."""
    made = owing()
    made.slack = 4.0
    assert looks(made, 5.0)[-1][0] > PING_AFTER_S + 4 * PONG_S

    made = owing()
    made.slack = 4.0
    made.record_message(0.0, is_answer=True)
    assert looks(made, 5.0)[-1][0] < 0.5


def test_a_node_that_was_given_up_gets_more_time_on_the_next_connection():
    """Also after small answers: it may be busy with the same large one as before."""
    first, second = owing(), owing()
    given_up_at, _ = looks(first, 5.0)[-1]

    second.continue_after(first)
    for _ in range(3):
        second.record_message(0.0, is_answer=True)

    assert looks(second, 5.0)[-1][0] > 2 * given_up_at


def test_a_late_check_blames_no_node():
    """This process was suspended: the messages that arrived are read first."""
    made = owing()
    looks(made, 0.3)

    assert made.check(10.0) == LivenessAction()


def test_a_probed_node_is_given_up_without_a_pong():
    """Watches depend on it. It gets more time than a node that owes answers."""
    made = owing()
    made.start_probe(0.0)
    assert made.is_probed

    seen = looks(made, 3.0)

    assert seen[-1][1].failure
    assert IDLE_PONG_S < seen[-1][0] <= IDLE_PONG_S + 2 * CHECK_INTERVAL_S
    made.record_message(seen[-1][0], is_answer=False)
    assert not made.is_probed


def test_a_probe_is_repeated_after_this_process_was_suspended():
    """The pong may have arrived and is read first."""
    made = owing()
    made.start_probe(0.0)

    assert made.check(10.0) == LivenessAction()
    assert made.is_probed
    assert [look.ping for _, look in looks(made, 10.2, since=10.0)].count(True) == 1


def test_a_new_operation_ends_a_probe():
    """The longer time of a probe does not apply to a node that owes answers."""
    made = owing()
    made.start_probe(0.0)
    made.expect_answer(0.1)

    assert looks(made, 3.0, since=0.1)[-1][0] < 0.6
