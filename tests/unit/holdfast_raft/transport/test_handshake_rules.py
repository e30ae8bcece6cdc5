"""The decisions of the handshake that need no socket, and the interpretation of a broken connection."""

from __future__ import annotations

import pytest
from holdfast_raft.transport.handshake_codec import Hello
from holdfast_raft.transport.handshake_rules import (
    BACKOFF_SECONDS_MAX,
    BACKOFF_SECONDS_MIN,
    Backoff,
    HandshakeRules,
)
from holdfast_raft.transport.link import link_end_of

from tests.unit.holdfast_raft.peers import Members


class At:
    """A clock that does not advance."""

    def __init__(self, wall_ms: int) -> None:
        self._wall_ms = wall_ms

    def monotonic(self) -> float:
        return 0.0

    def wall_ms(self) -> int:
        return self._wall_ms


def rules(wall_ms: int = 0) -> HandshakeRules:
    return HandshakeRules(Hello("blue", 2, 2000, "", "", 1, ""), {1: ""}, Members(), At(wall_ms))


def test_attempts_at_a_dead_address_back_off_to_the_maximum():
    """The pauses double from the minimum to the maximum. Jitter removes at most half."""
    backoff = Backoff()
    pauses = [backoff.pause(0.0, refused=False, jitter=1.0) for _ in range(8)]
    assert pauses[:3] == pytest.approx(
        [BACKOFF_SECONDS_MIN, 2 * BACKOFF_SECONDS_MIN, 4 * BACKOFF_SECONDS_MIN]
    )
    assert pauses[-1] == BACKOFF_SECONDS_MAX
    assert backoff.pause(0.0, refused=False, jitter=0.0) == BACKOFF_SECONDS_MAX / 2


def test_after_a_long_connection_the_next_pause_is_short():
    """Even if many attempts had failed before it."""
    backoff = Backoff()
    for _ in range(8):
        backoff.pause(0.0, refused=False, jitter=1.0)
    assert backoff.pause(60.0, refused=False, jitter=1.0) == BACKOFF_SECONDS_MIN


def test_a_refusal_waits_at_least_the_maximum():
    """A quick retry would not help."""
    assert Backoff().pause(0.0, refused=True, jitter=0.0) >= BACKOFF_SECONDS_MAX


def test_epochs_grow_with_each_attempt_and_after_restarts():
    """Also if the earlier process made a million attempts and started only a millisecond before."""
    first = rules(wall_ms=1000)
    last = 0
    for _ in range(3):
        last, before = first.next_epoch(last), last
        assert last > before
    assert rules(wall_ms=1001).next_epoch(0) > last
    assert rules(wall_ms=5).next_epoch(last) == last + 1


@pytest.mark.parametrize(
    ("error", "by_peer"),
    [
        (None, True),
        (ConnectionResetError(104, "Connection reset by peer"), True),
        (BrokenPipeError(32, "Broken pipe"), True),
        (TimeoutError(110, "Connection timed out"), False),
        (OSError(113, "No route to host"), False),
    ],
)
def test_only_a_process_that_closed_counts_as_closed_by_the_peer(error, by_peer):
    """If the network fails, the other process may still be alive."""
    assert link_end_of(error).by_peer is by_peer


def test_each_reason_for_a_refusal_is_logged_once(caplog):
    """A node of another cluster may try for a week. After a success the next refusal is logged again."""
    own = rules()
    for why in ("a", "a", "b", "b"):
        own.log_refusal("node 9", why)
    own.forget_refusal("node 9")
    own.log_refusal("node 9", "b")
    assert [record.message for record in caplog.records] == [
        "peer.refused node 9: a",
        "peer.refused node 9: b",
        "peer.refused node 9: b",
    ]


@pytest.mark.parametrize(
    ("met", "hello", "is_other"),
    [
        (1000, {"incarnation": 1001}, True),
        (1000, {"node": 9, "incarnation": 1001}, True),
        (0, {"met_node": 2, "met": 2001}, True),
        (0, {"cluster_incarnation": 8}, True),
        (0, {"met_node": 3, "met": 3000}, False),
        (0, {"cluster_incarnation": 0}, False),
        (1000, {"cluster_incarnation": 8, "met_node": 2, "met": 2000}, False),
        (1000, {"cluster_id": "green", "incarnation": 1001}, False),
    ],
    ids=[
        "has a member's id", "has a removed node's id", "knows another node by this id", "restored",
        "expects the former node at this address", "starts late", "survivor of a recovery", "other name",
    ],
)  # fmt: skip
def test_which_peers_belong_to_another_cluster_of_this_name(met, hello, is_other):
    """They are refused and reported. met: the incarnation under which this node has met the sender's id."""
    members, reported = Members(), []
    members.active_level, members.cluster_incarnation, members.incarnation_of = 1, 7, lambda _: met
    own = HandshakeRules(rules().hello, {1: ""}, members, At(0), None, lambda at, *_: reported.append(at))
    sent = Hello("blue", 1, 1000, "", "", 1, "", address="a:1", program_level=1, cluster_incarnation=7)
    objection = own.objection(sent._replace(**hello))
    assert reported == ["a:1"] * is_other
    assert bool(objection) == (is_other or "cluster_id" in hello)


@pytest.mark.parametrize(
    ("active", "needed", "program", "says"),
    [
        (8, 8, 8, None),
        (8, 8, 7, "does not know the cluster's feature level 8: install version"),
        (7, 9, 9, None),
        (7, 9, 8, "node 2 is migrating its data: if that lasts, install version"),
    ],
)
def test_a_peer_must_know_the_level_that_this_node_asks_for(active, needed, program, says):
    """While it migrates, it asks for more than the active level."""
    members = Members()
    members.active_level, members.program_level_min = active, needed
    members.cluster_incarnation = 7
    own = HandshakeRules(rules().hello, {1: ""}, members, At(0))

    objection = own.objection(Hello("blue", 1, 1000, "", "", 1, "", program_level=program))

    assert says in objection if says else not objection
