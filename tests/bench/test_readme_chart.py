"""The chart of the README shows the measured figures."""

from __future__ import annotations

import json
import re
from array import array

import pytest

from bench import evidence, readme_chart, unary_rows
from bench.driving import Run
from bench.readme_chart import DOCS, Bar, bars


def results(tmp_path, monkeypatch):
    """In every row Holdfast has three times the rate and twice the latency."""
    monkeypatch.setattr(unary_rows.machine, "etcd", lambda: "etcd 9.8.7")
    ours, theirs = (
        Run(n, 0, 1.0, array("d", [s]), {"leader": 5.0}, []) for n, s in ((300, 0.002), (100, 0.001))
    )
    latest = evidence.Latest({}, tmp_path)
    for row in unary_rows.PAIRED:
        latest.keep([unary_rows.paired(row, [ours], [theirs])])
    return json.loads((tmp_path / "latest.json").read_text())["rows"]


def test_the_chart_has_the_figures_of_the_measurements():
    """Otherwise run `python -m bench.readme_chart`."""
    peer, rows = bars((DOCS / "measurements.md").read_text())
    drawn = re.findall(
        r">([^<]*(?:/s| ms)|etcd [\d.]+)</text>", (DOCS / "images/beside-etcd.svg").read_text()
    )

    assert [text for text in drawn if "," not in text] == [peer, *(text for bar in rows for text in bar[1:3])]


def test_every_row_gets_a_bar_also_one_that_is_lost(tmp_path, monkeypatch):
    """More latency is less speed. A row with two targets has two bars."""
    peer, rows = bars(readme_chart.table(results(tmp_path, monkeypatch)))

    assert (peer, len(rows)) == ("etcd 9.8.7", len(unary_rows.PAIRED) + 1)
    assert Bar("one caller, put at the leader, p50", "2 ms", "1 ms", 0.5) in rows
    assert Bar("256 callers, gets at all nodes, 48 shards, leases", "300/s", "100/s", 3) in rows


def test_results_without_some_row_are_not_published(tmp_path, monkeypatch):
    """The chart would hide it."""
    with pytest.raises(ValueError, match="lack unary-get-1:"):
        readme_chart.table(results(tmp_path, monkeypatch)[1:])
