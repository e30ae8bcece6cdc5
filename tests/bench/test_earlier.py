"""The comparison with an earlier commit."""

from __future__ import annotations

import re
from array import array

import pytest

from bench import earlier
from bench.__main__ import options_of
from bench.driving import Run
from bench.earlier import Pair


def run(rate: int, node_us: float, sdk_us: float, errors: int = 0) -> Run:
    cpu_us = {"leader": node_us, "node 2": node_us, "generator": sdk_us}
    return Run(rate, errors, 1.0, array("d"), cpu_us, [])


def test_ratios_are_medians_of_the_pairs():
    """Not ratios of medians: a slow minute meets both sides of a pair. Failures of both sides are shown."""
    pairs = [
        Pair(now=run(900, 12, 9), before=run(1000, 10, 10)),
        Pair(now=run(90, 120, 90, errors=2), before=run(100, 100, 100, errors=1)),
        Pair(now=run(500, 20, 20), before=run(1000, 10, 10)),
    ]

    head, line = (re.split(r"  +", text) for text in earlier.table({"put-256": pairs}))

    assert dict(zip(head, line, strict=True)) == {
        "row": "put-256",
        "CPU per operation": "1.100 (1.10..2.00)",
        "of the nodes": "1.200 (1.20..2.00)",
        "of the SDK": "0.900 (0.90..2.00)",
        "rate": "0.900 (0.50..0.90)",
        "us now / before": "60 / 30",
        "failed": "3",
    }


@pytest.mark.parametrize(
    ("arguments", "message"),
    [("--before nonsense", "no commit nonsense"), ("--before HEAD --rows idle-64", "unknown row: idle-64")],
)
def test_what_cannot_be_compared_is_refused(arguments, message, capsys):
    """Before any cluster starts."""
    with pytest.raises(SystemExit):
        options_of(arguments.split())

    assert message in capsys.readouterr().err
