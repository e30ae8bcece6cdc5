"""Leases of readers, repairs in a full queue, and what a queue remembers of discarded changes."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE
from holdfast_node.cache import handover
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.op import TAKE, Op, Take
from holdfast_node.cache.policy import Consumer, Policy
from holdfast_node.cache.queues import change_queue, lost
from holdfast_node.cache.queues.leases import LEASES_MAX
from holdfast_node.cache.state import State

from tests.entries import STAMP, apply, copy_of, operation, put

JOB = Consumer(1, "write-behind.items", stores=True, copies=False, bytes_max=4000)


@pytest.fixture
def state() -> State:
    state = State(Policy(consumers=(JOB,)))
    state.apply(commands.encode_level(STAMP, 5))
    return state


def confirm(state, stamp=STAMP, **fields):
    return apply(state, operation("confirm", consumer=JOB.id, **fields), stamp=stamp)[0]


def refuse(state, *keys):
    confirm(state, revision=state.revision, refusals=[{"key": key, "reason": "bad"} for key in keys])


def take(state, span=EVERYWHERE, **fields):
    return state.read(Op(0, TAKE, b"", range=span, limit=10, feature=Take(JOB.id, **fields)))


def test_only_the_holder_of_a_lease_takes_and_confirms(state):
    """Also after a snapshot. Anybody may look, and list the refused changes."""
    confirm(state, reader="a", lease_ms=100)
    state = copy_of(state)

    for reader in ("", "b"):
        assert take(state, reader=reader, lease_ms=100).field == "reader"
        assert confirm(state, reader=reader, revision=state.revision).field == "reader"
    assert confirm(state, reader="b", lease_ms=100).field == "reader"
    for allowed in ({"reader": "a", "lease_ms": 100}, {"peeks": True}, {"is_set_aside": True}):
        assert not take(state, **allowed).error


@pytest.mark.parametrize("rival", [None, {"reader": "b", "lease_ms": 10}, {"revision": 1}])
def test_a_page_is_lost_only_if_another_reader_came_between(state, rival):
    """Even if its reader has the lease again."""
    page = confirm(state, reader="a", lease_ms=100).revision
    assert not (rival and confirm(state, STAMP + 100, **rival).error)
    assert not confirm(state, STAMP + 200, reader="a", lease_ms=100).error

    assert bool(confirm(state, STAMP + 200, reader="a", revision=page).error) == bool(rival)


def test_an_idle_range_needs_no_lease_unless_it_is_the_first(state):
    """So a reader adds no entries to idle shards."""
    later, reader = KeyRange(b"k", b""), {"reader": "a", "lease_ms": 100}
    assert (take(state, later, **reader).field, take(state, **reader).field) == ("", "lease_ms")
    put(state, b"k", b"1")
    assert take(state, later, **reader).field == "lease_ms"


def test_leases_are_bounded(state):
    """Expired ones make room."""
    places = [{"start": b"%03d" % n, "end": b"%03d." % n} for n in range(LEASES_MAX + 1)]
    errors = [confirm(state, reader="a", lease_ms=100, places=each).error for each in places]
    assert errors == [0] * LEASES_MAX + [Reason.TOO_MANY_KEYS]
    assert not confirm(state, STAMP + 100, reader="a", lease_ms=100, places=places[-1]).error
    assert len(state.queues[JOB.id].leases) == 1


def test_a_queue_full_of_refused_changes_takes_their_repairs_and_parents(state):
    """Within bounds, and then its error names the way out."""
    put(state, b"bad", bytes(4000))
    refuse(state, b"bad")
    assert not put(state, b"parent", bytes(2000)).error
    refuse(state, b"parent")
    full = put(state, b"other", b"1")
    assert full.error == Reason.OUT_OF_SPACE
    assert "write-behind refused" in full.message
    assert "caught up" not in full.message

    assert not put(state, b"bad", bytes(6000)).error
    assert put(state, b"parent", bytes(2001)).error == Reason.OUT_OF_SPACE
    assert not put(state, b"parent", bytes(2000)).error


@pytest.mark.parametrize("discard", [False, True])
def test_a_page_of_refused_changes_ends_its_marks_unless_it_is_discarded(state, discard):
    """The key has changed since the page."""
    apply(state, operation("increment", b"n", by=1))
    refuse(state, b"n")
    page = state.revision
    apply(state, operation("increment", b"n", by=1))
    confirm(state, revision=page, refused=True, discard=discard)

    assert [each.marks for each in take(state).changes.changes] == [
        (0, 0, 1, False, 0, 0) if discard else None
    ]


def test_discarded_keys_that_are_forgotten_count_as_unknown(state, monkeypatch):
    """Not as stored, also after a snapshot."""
    monkeypatch.setattr(change_queue, "DISCARDED_KEYS_MAX", 1)
    for key in (b"a", b"b"):
        revision = put(state, key, b"5").revision
        refuse(state, key)
        confirm(state, revision=state.revision, refused=True, discard=True)
        state = copy_of(state)

    assert not state.queues[JOB.id].discarded.key_count
    assert state.has_missed(JOB.name, b"b", revision)
    apply(state, operation("increment", b"a", by=1))
    assert take(state).changes.changes[0].marks == (0, 5, state.revision, False, 0, 0)
    assert state.has_missed(JOB.name, b"absent", 0)


@pytest.mark.parametrize(("ttl_ms", "is_copied"), [(9000, False), (9000, True), (0, True), (0, False)])
def test_an_increment_trusts_no_key_that_is_older_than_the_queue(ttl_ms, is_copied):
    """A copy replaces no row by a key with a time to live, and it may skip others."""
    state = State(Policy())
    state.apply(commands.encode_level(STAMP, 5))
    apply(state, operation("increment", b"n", by=3, ttl_ms=ttl_ms))
    state._space.set_policy(Policy(consumers=(JOB._replace(copies=True),)))
    if is_copied:
        confirm(state, revision=state.revision)
    apply(state, operation("increment", b"n", by=1))

    assert take(state).changes.changes[0].marks == (0, 3, state.revision, False, 0, 0)


def test_an_increment_trusts_no_change_from_before_a_recovery(state):
    """A later one may have been stored, and lost."""
    state.queues[JOB.id].first_revision = put(state, b"n", b"3").revision
    apply(state, operation("increment", b"n", by=1))

    assert take(state).changes.changes[0].marks == (0, 3, state.revision, False, 0, 0)


@pytest.mark.parametrize(
    ("level", "reason", "is_marked"), [(6, "bad", True), (6, "not yet: locked", False), (5, "bad", False)]
)
def test_an_increment_trusts_no_refused_write(state, level, reason, is_marked):
    """The row has never had that number. Replicas of level 5 set no mark, so none may."""
    state.apply(commands.encode_level(STAMP, level))
    put(state, b"n", b"3")
    confirm(state, revision=state.revision, refusals=[{"key": b"n", "reason": reason}])
    apply(state, operation("increment", b"n", by=1))

    assert take(state).changes.changes[0].marks == (
        (0, 3, state.revision, False, 0, 0) if is_marked else None
    )


def test_a_merge_makes_no_older_key_trusted():
    """The queue of the other source began at a lower revision."""
    low, high = State(Policy()), State(Policy())
    put(high, b"n", b"3")
    for each in (low, high):
        each._space.set_policy(Policy(consumers=(JOB,)))
    whole, _ = handover.joined(
        [low._space, high._space], [low._sessions, high._sessions], [0, 0], [1, 2], low.policy
    )

    assert whole.queues[JOB.id].row_may_differ(b"n", whole.pages.get(b"n"))


@pytest.mark.parametrize("hides", [False, True])
def test_a_removal_says_whether_it_has_replaced_a_write(state, hides):
    """An earlier page does not end that, and the next write inherits it."""
    if hides:
        put(state, b"k", b"1")
    removed_at = apply(state, operation("delete", b"k", removes=True))[0].revision
    confirm(state, revision=removed_at - 1)
    put(state := copy_of(state), b"k", b"2")

    assert take(state).changes.changes[0].marks == (removed_at, 0, 0, hides, 0, 0)


def with_consumers(state, *consumers):
    state._space.set_policy(Policy(consumers=consumers))
    return copy_of(state)


def test_a_merge_keeps_where_the_queue_began_in_each_range():
    """The same revision is older than the queue in one, and newer in the other."""
    spans, sources = [KeyRange(b"", b"m"), KeyRange(b"m", b"")], [State(Policy()), State(Policy())]
    for each in sources:
        each.apply(commands.encode_level(STAMP, 5))
    early = put(sources[1], b"z", b"1").revision
    sources = [with_consumers(each, JOB) for each in sources]
    assert put(sources[0], b"a", b"1").revision == early
    whole = State()
    spaces, tables = [it._space for it in sources], [it._sessions for it in sources]
    whole._space, _ = handover.joined(spaces, tables, [0, 0], [1, 2], sources[0].policy, spans)
    whole._space = handover.cut(copy_of(whole)._space, b"a", b"", 3)

    assert [whole.has_missed(JOB.name, key, early) for key in (b"a", b"z")] == [False, True]


@pytest.mark.parametrize(("ttl_ms", "is_touched"), [(0, False), (0, True), (9000, False), (9000, True)])
def test_a_copy_vouches_for_no_key_that_has_had_a_deadline(state, ttl_ms, is_touched):
    """It keeps the row of such a key."""
    state = with_consumers(state)
    apply(state, operation("put", b"k", value=b"1", ttl_ms=ttl_ms))
    state = with_consumers(state, JOB._replace(copies=True))
    confirm(state, revision=state.revision)
    if is_touched:
        assert not apply(state, operation("touch", b"k"))[0].error

    assert copy_of(state).has_missed(JOB.name, b"k", 0) == bool(ttl_ms)


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_new_queue_knows_the_writes_that_a_dropped_one_has_lost(state, is_refused):
    """Also when their keys are gone or loaded again; until a copy or a later change brings them."""
    keys = b"stored", b"gone", b"loaded", b"copied", b"written", b"removed"
    confirm(state, revision=put(state, keys[0], b"1").revision)
    for key in keys[1:]:
        put(state, key, b"1")
    if is_refused:
        refuse(state, *keys[1:])
    for key in {*keys} - {b"copied"}:
        apply(state, operation("delete", key))
    state = with_consumers(with_consumers(state), JOB._replace(id=2, copies=True))
    apply(state, operation("put", b"loaded", value=b"0", cached=True))
    put(state, b"written", b"2")
    apply(state, operation("delete", b"removed", removes=True))

    assert [key for key in keys if state.has_missed(JOB.name, key, 0)] == [b"gone", b"loaded"]


def test_after_too_many_lost_writes_an_absent_key_needs_a_revision(state, monkeypatch):
    """The shard cannot name them all."""
    monkeypatch.setattr(lost, "KEYS_MAX", 1)
    for key in (b"a", b"b"):
        put(state, key, b"1")
        apply(state, operation("delete", key))
    state = with_consumers(with_consumers(state), JOB._replace(id=2))
    removed_at = apply(state, operation("delete", b"c", removes=True))[0].revision

    assert state.has_missed(JOB.name, b"b", 0)
    apply(state, operation("put", b"b", value=b"loaded", cached=True, ttl_ms=9000))
    assert state.has_missed(JOB.name, b"b", 0)
    assert not state.has_missed(JOB.name, b"c", removed_at)
