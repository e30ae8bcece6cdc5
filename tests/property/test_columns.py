"""Columns are only another form: a shard does with their rows what it does with single operations."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.encoding.commands import encode_policy
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.policy import Eviction, Policy
from holdfast_node.cache.state import State
from hypothesis import given
from hypothesis import strategies as st

from tests.entries import SESSION, STAMP, apply, copy_of, operation

pytestmark = pytest.mark.slow

KEYS = [b"k/%d" % number for number in range(30)]
UNITS = st.sampled_from([None, Units(2, b"/", hashed=True)])
rows = st.tuples(
    st.sampled_from(KEYS),
    st.binary(max_size=200),
    st.sampled_from([STAMP + 60_000] * 9 + [STAMP + 5]),
    st.sampled_from([0] * 9 + [15]),
)


def put_many(puts, first=1, **changes):
    keys, values, not_afters, ttls = zip(*puts, strict=True)
    columns = {
        "keys": keys,
        "values": values,
        "not_after_ms": not_afters,
        "ttl_ms": ttls if any(ttls) else (),
    }
    columns |= {"sequences": range(first, first + len(keys)), **changes}
    return pb.Operation(sequence=10**6, put_many=pb.PutMany(**columns)).SerializeToString()


def singles(puts, first=1):
    return [
        operation("put", key, sequence, not_after, value=value, ttl_ms=ttl)
        for sequence, (key, value, not_after, ttl) in enumerate(puts, first)
    ]


@given(
    st.lists(st.lists(rows, min_size=1, max_size=8), max_size=8),
    UNITS,
    st.sampled_from([900, 1 << 30]),
    st.sampled_from(Eviction),
)
def test_rows_have_the_results_and_events_of_single_operations(entries, units, budget, eviction):
    """Also if they are late, expire, or meet the budget."""
    by_columns, one_by_one = State(), State()
    for state in (by_columns, one_by_one):
        state.apply(encode_policy(STAMP, Policy(budget_bytes=budget, eviction=eviction)))
    for at, puts in enumerate(entries):
        how = {"stamp": STAMP + 10 * at, "session": SESSION, "units": units}
        (result,) = apply(by_columns, put_many(puts, 1 + 10 * at), **how)
        expected = apply(one_by_one, *singles(puts, 1 + 10 * at), **how)
        assert list(result.many.revisions) == [each.revision for each in expected]
    assert list(by_columns.events_after(0)) == list(one_by_one.events_after(0))
    assert by_columns.stats() == one_by_one.stats()
    asked = pb.Operation(sequence=1, get_many=pb.GetMany(keys=KEYS)).SerializeToString()
    for hidden in (0, STAMP + 40):
        found = by_columns.read(decode_operation(asked, units), hidden).many
        gets = [one_by_one.read(decode_operation(operation("get", key), units), hidden) for key in KEYS]
        assert list(zip(*found[:3], strict=True)) == [
            (get.revision, get.value or b"", get.ttl_ms) for get in gets
        ]


@given(st.lists(rows, min_size=1, max_size=8), UNITS)
def test_a_row_takes_effect_once_in_whichever_form_it_is_retried(puts, units):
    """Also after a snapshot. Another value under its sequence is refused."""
    state, how = State(), {"session": SESSION, "units": units}
    revisions = list(apply(state, put_many(puts), **how)[0].many.revisions)
    state = copy_of(state)

    assert list(apply(state, put_many(puts), **how)[0].many.revisions) == revisions
    assert [result.revision for result in apply(state, *singles(puts), **how)] == revisions
    (other,) = apply(state, operation("put", puts[0][0], value=puts[0][1] + b"!"), **how)
    assert (other.error, state.revision) == (Reason.SEQUENCE_REUSED, len(puts))


@pytest.mark.parametrize(
    "column",
    [
        {"keys": []}, {"keys": [b""]}, {"keys": [b"k" * 1025]}, {"keys": [b"k"] * 1001}, {"values": []},
        {"values": [bytes(2**20 + 1)]}, {"sequences": [0]}, {"not_after_ms": [2**63]}, {"ttl_ms": [1]},
        {"ttl_ms": [10, 10]},
    ],
)  # fmt: skip
def test_a_column_out_of_bounds_is_refused(column):
    """So every replica can apply what was accepted."""
    with pytest.raises(DecodeError, match="put_many"):
        decode_operation(put_many([(b"k", b"v", STAMP, 0)], **column))
