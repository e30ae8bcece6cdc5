"""The message rules, without the core."""

from __future__ import annotations

import pytest
from holdfast_raft.consensus.guard import (
    Ballot,
    Broken,
    Extend,
    Mismatch,
    Present,
    check_append,
    committed_index,
    follower_commit,
    next_after_reply,
    snapshot_is_obsolete,
)
from holdfast_raft.transport.messages import Append, AppendReply
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.holdfast_raft.memory_wal import journal_of


def entries(*terms: int) -> tuple[tuple[int, bytes], ...]:
    return tuple((term, b"x") for term in terms)


def test_an_append_beyond_the_end_of_the_log_is_answered_with_that_end() -> None:
    """The leader must send the missing entries first."""
    assert check_append(journal_of(1, 1), 1, 1, Append(9, 1, 1, entries(1))) == Mismatch(3)


def test_the_hint_skips_all_entries_of_a_conflicting_term() -> None:
    """It never goes below the commit index."""
    log = journal_of(1, 2, 2, 2)

    assert check_append(log, 1, 3, Append(5, 3, 1, ())) == Mismatch(2)
    assert check_append(log, 4, 3, Append(5, 3, 1, ())) == Mismatch(4)


def test_a_mismatch_hint_is_always_before_the_append() -> None:
    """Every reply lowers where the leader tries next, so replies in flight cannot undo each other (D14)."""
    log = journal_of(1, 1, 2, 2)
    for prev_index in range(2, 12):
        verdict = check_append(log, 1, 3, Append(prev_index, 3, 1, ()))
        assert isinstance(verdict, Mismatch)
        assert verdict.resume_after < prev_index


def test_entries_below_the_base_count_as_present() -> None:
    """A snapshot covers only committed entries, and those are the same in every leader's log."""
    log = journal_of(3, base=(10, 2))

    assert check_append(log, 10, 3, Append(5, 1, 1, entries(1, 2))) == Present(10)
    assert check_append(log, 10, 3, Append(8, 1, 1, entries(2, 2, 3))) == Present(11)
    assert check_append(log, 10, 3, Append(8, 1, 1, entries(2, 2, 3, 3))) == Extend(11, 3, entries(3))


def test_an_append_wholly_below_the_base_confirms_up_to_the_commit_index() -> None:
    """An append that starts at the base confirms only its own entries."""
    log = journal_of(3, base=(10, 2))

    assert check_append(log, 11, 3, Append(5, 1, 1, entries(1, 2))) == Present(11)
    assert check_append(log, 11, 3, Append(8, 1, 1, entries(2, 2))) == Present(11)
    assert check_append(log, 11, 3, Append(10, 2, 1, ())) == Present(10)


def test_a_conflict_with_a_committed_entry_stops_the_replica() -> None:
    assert isinstance(check_append(journal_of(1, 1), 3, 2, Append(1, 0, 1, entries(1, 2))), Broken)


def test_an_append_at_the_end_of_the_log_reaches_the_core_unchanged() -> None:
    """The common case: all its entries are new."""
    log = journal_of(1, 2)

    assert check_append(log, 1, 3, Append(3, 2, 1, entries(2, 3))) == Extend(3, 2, entries(2, 3))
    assert check_append(log, 1, 3, Append(3, 2, 1, ())) == Present(3)


def test_uncommitted_entries_are_replaced_from_the_first_difference() -> None:
    """Matching entries are kept, also if the first entry of the append is the one that differs."""
    log = journal_of(1, 1, 1)

    assert check_append(log, 1, 2, Append(1, 0, 1, entries(2, 2))) == Extend(1, 0, entries(2, 2))
    assert check_append(log, 2, 2, Append(1, 0, 1, entries(1, 2))) == Extend(2, 1, entries(2))


def test_a_repeated_append_keeps_the_entries_behind_it() -> None:
    """D1: a message that is repeated after a later one was acknowledged truncates nothing."""
    assert check_append(journal_of(1, 1, 1), 1, 1, Append(1, 0, 1, entries(1, 1))) == Present(3)


@given(
    own=st.lists(st.integers(1, 3), max_size=8).map(sorted),
    theirs=st.lists(st.integers(1, 3), max_size=8).map(sorted),
    start=st.integers(0, 8),
    count=st.integers(0, 8),
)
def test_the_resulting_log_is_that_of_the_append_entries_rule(
    own: list[int], theirs: list[int], start: int, count: int
) -> None:
    start = min(start, len(theirs))
    sent = theirs[start : start + count]
    prev_term = ([0, *theirs])[start]
    log = journal_of(*own)

    verdict = check_append(log, 1, 3, Append(1 + start, prev_term, 1, entries(*sent)))

    matches = start <= len(own) and ([0, *own])[start] == prev_term
    if not matches:
        assert isinstance(verdict, Mismatch)
        return
    conflict = next((i for i, t in enumerate(sent) if own[start + i : start + i + 1] != [t]), None)
    expected = own if conflict is None else own[: start + conflict] + sent[conflict:]
    if isinstance(verdict, Present):
        got = own
        assert verdict.index == 1 + start + len(sent)
    else:
        assert isinstance(verdict, Extend)
        got = own[: verdict.prev_index - 1] + [t for t, _ in verdict.entries]
    assert expected == got


def test_a_followers_commit_index_never_decreases_or_exceeds_the_verified_index() -> None:
    """D3, D13."""
    assert follower_commit(5, 9, 7) == 7
    assert follower_commit(5, 9, 3) == 5
    assert follower_commit(5, 4, 9) == 5


def test_match_stays_below_next_after_any_reply() -> None:
    """D2: match never decreases, and a success never moves next back."""
    assert next_after_reply(5, 20, AppendReply(True, 9)) == (9, 20)
    assert next_after_reply(5, 20, AppendReply(True, 3)) == (5, 20)
    assert next_after_reply(5, 6, AppendReply(True, 9)) == (9, 10)
    assert next_after_reply(5, 20, AppendReply(False, 12)) == (5, 13)
    assert next_after_reply(5, 20, AppendReply(False, 2)) == (5, 6)
    assert next_after_reply(5, 8, AppendReply(False, 30)) == (5, 8)


@pytest.mark.parametrize(
    ("durable", "committed"), [([7], 7), ([7, 5], 5), ([7, 5, 3], 5), ([9, 1, 1, 8, 7], 7), ([4, 4, 0, 0], 0)]
)
def test_the_commit_index_is_durable_on_a_majority(durable: list[int], committed: int) -> None:
    """The highest such index, from the durable indexes of all members."""
    assert committed_index(durable) == committed


def test_a_snapshot_is_obsolete_if_its_position_is_committed_or_in_the_log() -> None:
    """D6."""
    log = journal_of(1, 2, 2)

    assert snapshot_is_obsolete(log, 2, 2, 9)
    assert snapshot_is_obsolete(log, 1, 3, 2)
    assert not snapshot_is_obsolete(log, 1, 3, 3)
    assert not snapshot_is_obsolete(log, 1, 9, 2)


def test_a_ballot_counts_each_member_once_in_its_term() -> None:
    """D8."""
    ballot = Ballot(4, frozenset({1, 2, 3}))

    assert ballot.grant(4, 1)
    assert not ballot.grant(4, 1)
    assert not ballot.grant(3, 2)
    assert not ballot.grant(4, 9)
    assert not ballot.has_majority()
    assert ballot.grant(4, 2)
    assert ballot.has_majority()
