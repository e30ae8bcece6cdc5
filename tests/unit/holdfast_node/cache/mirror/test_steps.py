"""Single rules of a mirror's shard. tests/property/mirror_runs.py has whole runs."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.types import Level
from holdfast.units import EVERYWHERE
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.keyspace.history import CompactedError
from holdfast_node.cache.policy import Eviction, Mirror, Policy, Role
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State

from tests.entries import SESSION, STAMP, apply, keys_of, operation, put

FOLLOWING = Mirror(Role.FOLLOWING, "eu", 1, 2)


def learn(state, mirror, epoch, budget_bytes=10**6):
    policy = Policy(budget_bytes, Eviction.NOEVICT, epoch=epoch, mirror=mirror)
    state.apply(commands.encode_policy(STAMP, policy))
    return state


def copy(state, values, mirror=FOLLOWING, **fields):
    """Applies a page of a copy."""
    changes = [{"kind": "KIND_PUT", "key": key, "value": value} for key, value in values.items()]
    page = {"action": "ACTION_APPLY", "is_copy": True, "revision": 1, "asked_ms": STAMP} | fields
    step = pb.MirrorStep(mirror=mirror.message(), changes=changes, **page)
    (result,) = apply(
        state, pb.Operation(sequence=1, not_after_ms=STAMP, mirror_step=step).SerializeToString()
    )
    return result


def test_a_full_mirror_refuses_a_page_whole_and_takes_one_that_shrinks_it():
    """It evicts nothing, and does not count the refused page as applied."""
    state = learn(State(), FOLLOWING, 1, budget_bytes=200)
    assert copy(state, {b"a": b"", b"b": bytes(200)}).error == Reason.OUT_OF_SPACE
    assert (state.key_count, state.mirrored.ranges) == (0, ())
    assert not copy(state, {b"a": b""}).error
    learn(state, FOLLOWING, 1, budget_bytes=1)
    assert (copy(state, {}, revision=2).error, state.key_count) == (0, 0)


def test_the_age_is_that_of_the_oldest_range_by_the_mirrors_own_clock():
    """The source's clock is an hour ahead here. While a range is missing, no read is served."""
    state = learn(State(), FOLLOWING, 1)
    copy(state, {}, places={"end": b"m"}, complete_ms=STAMP + 3_600_000, asked_ms=STAMP - 700)
    assert state.served_as(EVERYWHERE, STAMP, Level.ANY, 0).reason is Reason.LAGGING
    copy(state, {}, places={"start": b"m"}, complete_ms=STAMP + 3_600_000)
    assert state.served_as(EVERYWHERE, STAMP + 50, Level.LINEARIZABLE, 0) == (Level.BOUNDED, 750)
    assert state.served_as(EVERYWHERE, STAMP + 50, Level.BOUNDED, 749).reason is Reason.LAGGING


def test_a_comparison_changes_nothing_and_ends_when_its_list_is_full():
    """It lists keys that differ or are missing from the page, but not those that are equal."""
    state = State()
    for key in (b"a", b"b", b"c", b"d"):
        put(state, key, bytes(600_000))
    learn(state, FOLLOWING, 1, budget_bytes=10**7)
    answer = copy(state, {b"a": bytes(600_000), b"b": b"other"}, action="ACTION_COMPARE")
    result = pb.MirrorStepResult.FromString(answer.value)
    assert ([each.key for each in result.replaced], result.next) == ([b"b", b"c"], b"d")
    assert (result.overwritten, result.deleted, state.key_count, state.mirrored.ranges) == (1, 1, 4, ())


def test_another_source_starts_without_the_revisions_of_the_last():
    """Its revisions may be lower. A recovery keeps how far the keys have come."""
    state = learn(State(), FOLLOWING, 1)
    copy(state, {b"first": b""}, revision=100)
    recovered, steps = state.recovered(b"", b"", 1000)
    list(steps)
    assert recovered.mirrored == state.mirrored
    learn(state, other := FOLLOWING._replace(incarnation=2), 2)
    assert state.mirrored.least(EVERYWHERE) is None
    copy(state, {b"second": b""}, other)
    assert keys_of(state) == [b"second"]


def test_a_merge_ends_the_watches_of_a_shard_that_has_missed_the_promotion():
    """Their receivers would keep the revisions from before."""
    promoting, promoted = (FOLLOWING._replace(role=role) for role in (Role.PROMOTING, Role.PROMOTED))
    sources = [learn(State(), promoting, 2), learn(State(), promoted, 3)]
    for state in sources:
        state.apply(commands.encode_seal(STAMP, Seal(1, True, (Target(9, b"", b"", (1,)),))))
    whole = State.joined(sources, [7, 8], sources[0].policy)
    assert not put(whole, b"a").error
    with pytest.raises(CompactedError):
        whole.resume(7, sources[0].revision, own_group=9)


def test_a_write_that_took_effect_before_the_successor_is_not_refused_when_repeated():
    """READ_ONLY would tell its client that it had no effect."""
    state, first, second = State(), operation("put", b"a"), operation("put", b"a", sequence=2)
    (result,) = apply(state, first, session=SESSION)
    learn(state, Mirror(Role.SUPERSEDED, "us"), 1)
    assert apply(state, first, session=SESSION) == [result]
    assert apply(state, second, session=SESSION)[0].error == Reason.READ_ONLY


@pytest.mark.parametrize(
    "fields",
    [
        {"places": {"start": b"b"}},
        {"places": {"start": b"z", "end": b"a"}},
        {"revision": 2**63},
        {"action": 9},
    ],
)
def test_a_page_that_no_take_returns_is_refused(fields):
    """Applying an entry never fails."""
    assert copy(learn(State(), FOLLOWING, 1), {b"a": b""}, **fields).error == Reason.INVALID
