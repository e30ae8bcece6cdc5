"""holdfast_cli.tools.bench.screen: a table on a terminal, otherwise lines."""

from __future__ import annotations

import pytest
from holdfast_cli.tools.bench.screen import Screen, table_of
from rich.console import Console

from tests.unit.holdfast_cli.benches import BUSY, counts, plan


def test_without_a_terminal_each_step_is_a_line(capsys: pytest.CaptureFixture[str]) -> None:
    """On stderr, with the number of the second. A last fraction of a second is not shown."""
    whole = counts(put=[1000])
    with Screen(plan(warmup_s=1.0, keys=2000)) as screen:
        screen.filled(1500)
        screen.begins()
        screen.second(counts(put=[1000]), whole)
        screen.second(counts(0.01, put=[1000]), whole)

    printed = capsys.readouterr()
    assert printed.out == ""
    assert printed.err.splitlines() == [
        "writing keys: 1,500 of 2,000",
        "warming up for 1 s",
        "1 s: 1/s, p50 1.00, p99 1.00 ms",
    ]


def test_the_table_has_a_row_for_each_kind() -> None:
    """Rate and latencies of the last second, maximum latency and errors so far."""
    whole = counts(put=[1000, 90_000], get=[500])
    whole.failed[BUSY] = 12
    console = Console(width=120)
    with console.capture() as captured:
        console.print(table_of("3 of 10 s", counts(put=[1000]), whole))

    lines = captured.get().splitlines()
    assert "3 of 10 s" in lines[0]
    assert lines[2].split() == ["put", "1", "1.00", "1.00", "90.00", "12"]
    assert lines[3].split() == ["get", "0", "-", "-", "0.50", "0"]
