"""The command line, and which results may be published."""

from __future__ import annotations

import pytest

from bench.__main__ import ROWS, SINGLE, attempted, bench_of, is_complete, options_of
from bench.result import RowResult

pytestmark = pytest.mark.extended


def shown(rows):
    return [RowResult(row, []) for row in rows]


def test_the_device_rows_come_first_and_then_the_standard_load_on_keys():
    assert options_of([]).rows[:13] == options_of(["--rows", "devices,standard"]).rows


def test_only_a_complete_run_is_published():
    """All rows with their peers, and nothing scaled down."""
    whole = options_of([])
    absent = [*shown(ROWS[:-1]), RowResult(ROWS[-1], [], skipped="etcd is not installed")]

    assert is_complete(whole, shown(ROWS))
    assert not is_complete(whole, shown(ROWS[1:]))
    assert not is_complete(whole, absent)
    assert not is_complete(options_of(["--scale", "0.5"]), shown(ROWS))
    assert not is_complete(options_of(["--smoke"]), shown(ROWS))


def test_a_smoke_run_is_never_published():
    """Its figures mean nothing."""
    with pytest.raises(SystemExit):
        options_of(["--smoke", "--evidence"])


def test_an_unknown_row_is_refused():
    """A typo must not look like a success."""
    with pytest.raises(SystemExit):
        options_of(["--rows", "put-257"])


def test_the_start_of_a_name_selects_its_rows():
    """Up to a hyphen. A whole name selects only its row."""
    assert options_of(["--rows", "leases,put-1"]).rows == ["leases-c1", "leases-c256g", "put-1"]
    assert options_of(["--rows", "standard-c256"]).rows == ["standard-c256"]


def test_a_failed_row_does_not_stop_the_others(tmp_path, monkeypatch):
    """Its result has the error."""

    def fails(_):
        raise RuntimeError("no leader")

    monkeypatch.setitem(SINGLE, "idle-64", fails)

    (result,) = attempted(bench_of(options_of([]), tmp_path), ["idle-64"])

    assert result.verdict == "NOT SHOWN: it failed: no leader"
