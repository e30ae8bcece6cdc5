"""holdfast_cli.tools.bench.summary: the result of a bench as JSON and as tables."""

from __future__ import annotations

import json

from holdfast.types import Level
from holdfast_cli.tools.bench import summary
from holdfast_cli.tools.bench.timeline import Timeline

from tests.unit.holdfast_cli.benches import BUSY, LOST, counts, plan


def timeline() -> Timeline:
    made = Timeline(1)
    first = counts(1.0, put=[1000] * 99 + [50_000], get=[500] * 100)
    first.served[(1, int(Level.SESSION))] += 75
    first.served[(3, int(Level.LINEARIZABLE))] += 25
    first.found = 90
    second = counts(1.0, put=[2000])
    second.failed.update({BUSY: 2, LOST: 1})
    for reported in (first, second):
        made.add(0, reported)
    return made


def test_fields_have_their_units_in_their_names() -> None:
    """Rates per second and latencies in ms, for each kind of operation and for all."""
    fields = summary.summary_fields(timeline())

    assert (fields["seconds"], fields["operations"], fields["operations_per_s"]) == (2.0, 201, 100.5)
    assert (fields["errors"], fields["error_percent"], fields["not_begun"]) == (3, 1.471, 0)
    put, get = fields["by_operation"]
    assert (put["operation"], put["operations"], put["errors"], put["max_ms"]) == ("put", 101, 3, 50.0)
    assert (get["operation"], get["operations"], get["errors"]) == ("get", 100, 0)
    assert 1.0 <= put["p50_ms"] <= 1.008
    assert {name for name in fields if name.endswith("_ms")} == {
        "mean_ms", "p50_ms", "p90_ms", "p99_ms", "p999_ms", "max_ms",
    }  # fmt: skip
    json.dumps(fields)


def test_errors_and_reads_are_broken_down() -> None:
    """Errors by operation, reason and outcome; reads by node and level."""
    fields = summary.summary_fields(timeline())

    assert fields["errors_by_reason"] == [
        {"operation": "put", "reason": "BUSY", "outcome": "refused", "count": 2},
        {"operation": "put", "reason": "DEADLINE", "outcome": "unknown", "count": 1},
    ]
    assert fields["reads_by_node"] == [
        {"node": 1, "level": "SESSION", "count": 75},
        {"node": 3, "level": "LINEARIZABLE", "count": 25},
    ]
    assert fields["reads_found"] == 90
    assert [(row["second"], row["operations"], row["errors"]) for row in fields["by_second"]] == [
        (1, 200, 0), (2, 1, 3),
    ]  # fmt: skip


def test_the_table_has_a_row_for_each_kind_and_one_for_all() -> None:
    """Tables of errors and nodes follow if there are any. A single kind needs no row for all."""
    operations, errors, served = summary.tables(timeline().whole)

    assert [row[0] for row in operations.rows] == ["put", "get", "all"]
    assert all(len(row) == len(operations.columns) for row in operations.rows)
    assert errors.rows[0] == ("put", "BUSY", "refused", 2)
    assert served.rows == [
        ("node 1", "SESSION", "75", "75.0 %"), ("node 3", "LINEARIZABLE", "25", "25.0 %"),
    ]  # fmt: skip
    (single,) = summary.tables(counts(put=[1]))
    assert [row[0] for row in single.rows] == ["put"]


def test_a_kind_with_only_errors_has_a_row() -> None:
    """It has no latencies."""
    made = counts()
    made.failed[LOST] = 4
    (row,) = next(iter(summary.tables(made))).rows

    assert (row[0], row[1], row[4], row[-1]) == ("put", "0", "-", "4")


def test_operations_that_never_started_count_as_missed() -> None:
    """The error percentage is of started operations, the missed percentage of due ones."""
    made = counts(put=[1] * 6)
    made.failed[BUSY] = 2
    made.not_begun = 2

    assert (summary.error_percent(made), summary.missed_percent(made)) == (25.0, 40.0)
    assert summary.missed_percent(counts()) == 0


def test_remarks_warn_about_misleading_figures() -> None:
    """Reads that found no key, and a rate that the cluster did not reach."""
    made = timeline().whole
    made.not_begun = 1234

    missing, behind = summary.remarks(plan(rate=100.0), made)

    assert "10 of 100 reads found no key" in missing
    assert "1,234 operations were due but never started" in behind
    assert list(summary.remarks(plan(), counts(put=[1]))) == []


def test_a_second_is_one_line() -> None:
    """Rate, percentiles, errors by reason."""
    made = counts(put=[1000] * 2000)
    assert summary.second_text(3, made) == "3 s: 2,000/s, p50 1.00, p99 1.00 ms"
    made.failed.update({BUSY: 2, LOST: 1})
    assert summary.second_text(3, made).endswith(", errors: BUSY 2 DEADLINE 1")
    assert summary.second_text(4, counts()) == "4 s: 0/s, p50 -, p99 - ms"


def test_the_settings_allow_to_repeat_a_bench() -> None:
    """They include the effective read level and the seed."""
    fields = summary.setting_fields(plan(bound_ms=500, seed=9), 2, "uvloop")

    assert (fields["level"], fields["bound_ms"], fields["seed"], fields["processes"]) == (
        "BOUNDED",
        500,
        9,
        2,
    )
    assert summary.setting_fields(plan(), 1, "")["level"] == "LINEARIZABLE"
    assert summary.setting_fields(plan(weights={"put": 1}), 1, "")["level"] is None
