"""The comparison with an earlier commit."""

from __future__ import annotations

import re
from array import array

import pytest

from bench import earlier
from bench.__main__ import options_of
from bench.driving import Run

pytestmark = pytest.mark.extended


def run(rate: int, node_us: float, client_us: float, errors: int = 0, *, is_sdk: bool = True) -> Run:
    cpu_us = {"leader": node_us, "node 2": node_us, "generator": client_us} if rate else {}
    said = {"errors": errors, "last_error": "BUSY"} | ({"sdk": "file"} if is_sdk else {})
    samples = array("d", [node_us / 1e4] if rate else [])
    return Run(rate, errors, 1.0, samples, cpu_us, [said], resident_bytes=int(client_us * 1e7))


def cells(lines: list[str], row: str) -> dict[str, str]:
    (line,) = (line for line in lines if line.startswith(f"{row}  "))
    return dict(zip(*(re.split(r"  +", text) for text in (lines[0], line)), strict=False))


def test_each_ratio_has_its_noise():
    """A slow minute meets both sides of a round, and adds none. Failures are shown."""
    now = [run(1010, 12, 9), run(99, 120, 90, errors=2), run(1000, 12, 9)]
    before = [run(1000, 10, 10), run(100, 100, 100), run(1000, 10, 10)]

    lines = earlier.table({"put-256": {"now": now, "before": before}})

    assert cells(lines, "put-256") == {
        "row": "put-256",
        "CPU per operation": "1.100 ± 0.0 %",
        "of the nodes": "1.200 ± 0.0 %",
        "of the client": "0.9000 ± 0.0 %",
        "rate": "1.000 ± 2.5 % ~",
        "p50": "1.200 ± 0.0 %",
        "p99": "1.200 ± 0.0 %",
        "nodes' memory": "0.9000 ± 0.0 %",
        "us now / before": "33 / 30",
        "MB now / before": "90 / 100",
    }
    assert lines[-1] == "put-256, now: 2 requests failed: BUSY"


def test_the_cpu_of_goload_does_not_dilute_that_of_the_nodes():
    """Also not in the line for all rows."""
    unary = {"now": [run(1, 20, 500, is_sdk=False)], "before": [run(1, 10, 500, is_sdk=False)]}
    sdk = {"now": [run(1, 10, 10)], "before": [run(1, 10, 10)]}

    lines = earlier.table({"standard-c1": unary, "lget-1": sdk})

    shown = [cells(lines, row)["CPU per operation"] for row in ("standard-c1", "all rows")]
    assert shown == ["2.000 ± ? ~", "1.414 ± ? ~"]


def test_a_row_without_a_success_is_not_shown():
    """Its CPU time per operation is unknown, not zero."""
    lines = earlier.table({"put-1": {"now": [run(0, 0, 0, errors=5)], "before": [run(1, 10, 10)]}})

    assert [line.partition(",")[0] for line in lines[2:]] == ["put-1: NOT SHOWN", "put-1"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--before nonsense", "does not have the commit nonsense"),
        ("--before HEAD --rows idle-64", "unknown row: idle-64"),
    ],
)
def test_what_cannot_be_compared_is_refused(arguments, message, capsys):
    """Before any cluster starts."""
    with pytest.raises(SystemExit):
        options_of(arguments.split())

    assert message in capsys.readouterr().err
