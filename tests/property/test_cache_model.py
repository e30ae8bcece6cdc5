"""The state machine compared with a simple model and with its own restores, and given damaged entries."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast.types import EventKind
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.commands import Run, UnknownEntryError
from holdfast_node.cache.encoding.snapshot import CorruptImageError
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.state import State
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.entries import copy_of, operation
from tests.property.cache_model import Model, bare
from tests.property.generated_logs import (
    POLICIES,
    entries,
)

pytestmark = pytest.mark.slow


def events_of(state: State) -> list[tuple[Any, ...]]:
    return [
        (EventKind(event.kind).name, event.key, event.revision, event.value, event.deadline_ms)
        for event in state.events_after(0)
    ]


@given(POLICIES, entries())
@settings(suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
def test_the_state_does_what_the_model_does(policy: Policy, log: list[bytes]) -> None:
    """After every entry the results, keys, counts, revisions, events and the eviction hand are equal."""
    state, model = State(policy), Model(policy)
    for entry in log:
        got = [[bare(result) for result in run] for run in state.apply(entry)]
        assert got == [[bare(result) for result in run] for run in model.apply(entry)]
        page = state.scan()
        held = {item.key: (item.value, item.revision) for item in page.items}
        assert held == {key: (value.value, value.revision) for key, value in model.keys.items()}
        assert [item.key for item in page.items] == sorted(model.keys)
        assert (state.revision, state.stamp_ms, state.byte_count) == (
            model.revision,
            model.stamp,
            model.bytes(),
        )
        assert state.next_deadline() == min(
            (h.deadline for h in model.keys.values() if h.deadline), default=None
        )
        assert events_of(state) == model.events


@given(POLICIES, entries(), st.sets(st.integers(0, 13)))
@settings(suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
def test_a_restored_state_behaves_like_a_live_one(
    policy: Policy, log: list[bytes], moments: set[int]
) -> None:
    """Restored at random moments, it gives the same results, events, evictions and digest from then on."""
    policy = policy._replace(history_events=6)
    lived, twin = State(policy), State(policy)
    for index, entry in enumerate(log):
        if index in moments:
            twin = copy_of(twin)
        assert lived.apply(entry) == twin.apply(entry)
        assert lived.digest() == twin.digest()
        assert lived.oldest_revision == twin.oldest_revision
        oldest = lived.oldest_revision
        assert list(lived.events_after(oldest)) == list(twin.events_after(oldest))
        assert lived.stats() | {"evicted_total": 0, "expired_total": 0} == twin.stats() | {
            "evicted_total": 0,
            "expired_total": 0,
        }


@given(POLICIES, entries(), st.integers(0, 13))
@settings(suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
def test_an_image_shows_the_moment_of_its_freeze(policy: Policy, log: list[bytes], moment: int) -> None:
    state = State(policy)
    for entry in log[:moment]:
        state.apply(entry)
    digest, image, builder = state.digest(), state.freeze(), state.builder()
    for chunk, entry in zip(image.chunks(), log[moment:] + [None] * 100, strict=False):
        builder.feed(chunk)
        if entry is not None:
            state.apply(entry)
    image.release()
    assert State.restored(builder).digest() == digest


@given(st.permutations([b"k%03d" % i for i in range(30)]), st.randoms(use_true_random=False))
def test_the_order_in_which_keys_came_does_not_matter(keys: list[bytes], random: Any) -> None:
    """States with the same records evict the same keys, whatever the order of writes and the buckets."""
    policy = Policy(30 * 68 + 1000)
    ordered, shuffled = State(policy), State(policy)
    numbered = {key: operation("put", key, value=b"") for key in sorted(keys)}
    # One transaction each: the same revision for all keys, in two orders.
    for state, order in ((ordered, sorted(keys)), (shuffled, keys)):
        txn = [pb.TxnOperation(key=key, put=pb.Put(value=numbered[key][:0])) for key in order]
        state.apply(commands.encode_batch(1_000_000, [Run(b"", 0, [operation("txn", then=txn)])]))
    rest = [commands.encode_policy(1_000_000, Policy(15 * 68)), commands.encode_evict(1_000_000)]
    rest.insert(1, commands.encode_touch(1_000_000, random.sample(keys, 5)))
    for entry in rest:
        ordered.apply(entry)
        shuffled.apply(entry)
    assert ordered.digest() == shuffled.digest()
    assert ordered.key_count == 15


@given(entries(), st.data())
def test_a_damaged_entry_raises_nothing_but_unknown_entry(log: list[bytes], data: st.DataObject) -> None:
    """Any bytes are either applied or refused as an unknown entry."""
    state = State(Policy(700))
    for entry in log:
        damaged = bytearray(entry)
        for _ in range(data.draw(st.integers(0, 3))):
            damaged[data.draw(st.integers(0, len(damaged) - 1))] = data.draw(st.integers(0, 255))
        before = state.digest()
        try:
            state.apply(bytes(damaged))
        except UnknownEntryError:
            assert state.digest() == before
    assert copy_of(state).digest() == state.digest()


@given(entries(), st.data())
def test_a_damaged_chunk_is_refused(log: list[bytes], data: st.DataObject) -> None:
    """A snapshot with a changed byte, or with a missing, repeated or moved chunk, never becomes a state."""
    state = State(Policy())
    for entry in log:
        state.apply(entry)
    image = state.freeze()
    chunks = list(image.chunks())
    image.release()
    act = data.draw(st.sampled_from(["flip", "drop", "double", "swap"]))
    at = data.draw(st.integers(0, len(chunks) - 1))
    if act == "flip":
        byte = data.draw(st.integers(0, len(chunks[at]) - 1))
        changed = bytearray(chunks[at])
        changed[byte] ^= data.draw(st.integers(1, 255))
        chunks[at] = bytes(changed)
    elif act == "drop":
        del chunks[at]
    elif act == "double":
        chunks.insert(at, chunks[at])
    else:
        other = (at + 1) % len(chunks)
        chunks[at], chunks[other] = chunks[other], chunks[at]
    builder = state.builder()
    try:
        for chunk in chunks:
            builder.feed(chunk)
        builder.finish()
    except CorruptImageError:
        return
    # The tail does not cover itself: only a change there that leaves it saying the same may pass.
    assert act == "flip"
    assert at == len(chunks) - 1
    assert State.restored(builder).digest() == state.digest()
