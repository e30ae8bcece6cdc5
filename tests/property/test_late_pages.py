"""The pages of frozen workers do no harm. mirror_runs.py and write_behind_runs.py describe the checks."""

from __future__ import annotations

from collections import Counter

from tests.property import mirror_runs, write_behind_runs


def test_a_mirror_follows_its_source_and_is_promoted() -> None:
    """The runs must have pages that come after newer ones, and after the promotion."""
    counts = sum(map(mirror_runs.run, range(mirror_runs.SEEDS)), Counter())

    assert counts["late pages"] > 0
    assert counts["pages refused"] > 0


def test_two_workers_leave_the_last_write_of_each_key_in_a_table() -> None:
    """The runs must have workers that go on after another has claimed the table."""
    counts = sum(map(write_behind_runs.run, range(write_behind_runs.SEEDS)), Counter())

    assert counts["workers fenced"] > 0
