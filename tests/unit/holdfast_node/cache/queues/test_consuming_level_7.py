"""Writes to keys that are not cached but may have rows, and the marks of device documents."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast._shared.documents.document import PLAIN
from holdfast.errors import Reason
from holdfast.units import EVERYWHERE
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.op import TAKE, Op, Take
from holdfast_node.cache.policy import Consumer, Policy
from holdfast_node.cache.queues.marks import ALL_FIELDS, Marks
from holdfast_node.cache.results import ANY_NUMBER, NO_ROW, SAME_NUMBER, OpResult
from holdfast_node.cache.state import State

from tests.entries import STAMP, apply, copy_of, operation, put

IF_ABSENT = [{"key": b"k", "exists": False}]
INSERTS = [
    operation("put", b"k", value=b"1", if_absent=True),
    operation("put", b"k", value=b"1", if_revision=0),
    operation("compare_and_set", b"k", value=b"1", revision=0),
    operation("txn", compares=IF_ABSENT, then=[{"key": b"k", "put": {"value": b"1"}}]),
]
UNDECIDABLE = [
    operation("delete", b"k", removes=True, if_revision=0),
    operation("txn", compares=IF_ABSENT, then=[{"key": b"other", "put": {"value": b"1"}}]),
]


def shard(level: int = 7, *, copies: bool = False) -> State:
    state = State(Policy(consumers=(Consumer(1, "rows", stores=True, copies=copies),)))
    state.apply(commands.encode_level(STAMP, level))
    return state


def run(state: State, kind: str, **fields: Any) -> OpResult:
    return apply(state, operation(kind, b"k", **fields))[0]


def confirm(state: State, revision: int, *, refuses: bool = False) -> None:
    refusals = [{"key": b"k", "reason": "bad"}] * refuses
    assert not apply(state, operation("confirm", consumer=1, revision=revision, refusals=refusals))[0].error


def marks(state: State) -> Marks:
    """After a snapshot."""
    return Marks.of_change(copy_of(state).queues[1].change_of(b"k"))


@pytest.mark.parametrize("insert", INSERTS)
def test_a_write_that_needs_an_absent_key_is_an_insert_until_a_plain_put(insert: bytes) -> None:
    state, old = shard(), shard(6)
    apply(old, insert)
    expected = Marks(counted_at=apply(state, insert)[0].revision, premise=NO_ROW)
    revision = run(state, "increment", by=1).revision
    confirm(state, revision, refuses=True)
    assert (marks(state), marks(old)) == (expected, Marks())
    assert not run(state, "compare_and_set", revision=revision, value=b"5").error
    assert marks(state) == expected
    put(state, b"k")
    assert marks(state) == Marks()


@pytest.mark.parametrize("write", INSERTS + UNDECIDABLE)
def test_a_queued_change_shows_whether_there_is_a_row(write: bytes) -> None:
    state = shard()
    put(state, b"k")
    run(state, "delete")
    assert apply(state, write)[0].error in (Reason.CONDITION_FAILED, Reason.BUSY)
    run(state, "delete", removes=True)
    assert not apply(state, write)[0].error


@pytest.mark.parametrize("write", UNDECIDABLE)
def test_a_condition_that_the_database_cannot_check_is_refused(write: bytes) -> None:
    assert [apply(shard(level), write)[0].error for level in (6, 7)] == [0, Reason.CONDITION_FAILED]


@pytest.mark.parametrize(("bound", "premise"), [({"maximum": 9}, SAME_NUMBER), ({"minimum": 0}, ANY_NUMBER)])
def test_increments_towards_a_bound_are_not_added_to_the_row(bound: dict[str, int], premise: int) -> None:
    state = shard()
    for fields in ({}, bound, {}):
        run(state, "increment", by=1, **fields)
    assert marks(state).premise == premise


def test_the_number_of_a_row_is_added_once() -> None:
    state = shard()
    first = run(state, "increment", by=1).revision
    run(state, "increment", by=1)
    assert (run(state, "increment", by=100, settles=first).number, marks(state)) == (102, Marks())
    assert run(state, "increment", by=100, settles=first).error == Reason.CONDITION_FAILED


def test_a_document_is_marked_with_its_first_write_that_is_not_stored() -> None:
    state = shard()
    first, second, third = (put(state, b"k", PLAIN).revision for _ in range(3))
    assert marks(state).changed_at == first
    confirm(state, first)
    confirm(state, third, refuses=True)
    without_key = state.revision
    put(state, b"k", PLAIN)
    confirm(state, without_key)
    assert marks(state).changed_at == second


def test_a_copy_has_all_fields_of_a_document_even_if_it_is_postponed() -> None:
    state = shard(copies=True)
    put(state, b"other")
    put(state, b"k", PLAIN)
    page = state.read(Op(0, TAKE, b"", range=EVERYWHERE, limit=9, feature=Take(1))).changes
    confirm(state, page.revision, refuses=True)
    assert (page.changes[0].marks, marks(state).changed_at) == (None, ALL_FIELDS)


@pytest.mark.parametrize("way", ["compare_and_set", "put", "txn", "the consumer's txn"])
def test_a_write_that_builds_on_a_restarted_count_is_checked_against_the_row(way: str) -> None:
    state = shard()
    first = run(state, "increment", by=1, initial=4).revision
    compares, step = [{"key": b"k", "revision": first}], {"key": b"k", "put": {"value": b"10"}}
    writes = {
        "compare_and_set": operation("compare_and_set", b"k", revision=first, value=b"10"),
        "put": operation("put", b"k", if_revision=first, value=b"10"),
        "txn": operation("txn", compares=compares, then=[step, step | {"key": b"other"}]),
        "the consumer's txn": operation("txn", compares=compares, then=[step]),
    }

    assert not apply(state, writes[way])[0].error

    checked = Marks(counted_from=4, counted_at=first, premise=SAME_NUMBER)
    assert marks(state) == (Marks() if way == "the consumer's txn" else checked)
