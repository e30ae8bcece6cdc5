"""Parsing the output of other programs, and writing results."""

from __future__ import annotations

import json
import xml.etree.ElementTree as ET

import pytest

from bench import charts, evidence, exposition, plots, spread
from bench.machine import etcd_version, first_version
from bench.result import RowResult, measure

pytestmark = pytest.mark.extended

FACTS = {
    "commit": "abc",
    "versions": {"python": "3.11", "grpcio": "1", "etcd": "3.4.23", "redis": ""},
    "machine": {"cores": 2, "processor": "x & y", "filesystem": "ext4", "kernel": "6", "load_before": 0.1},
    "how": {"rounds": 3, "turns": 2, "seconds": 1.0, "warmup": 1.0, "generators": 1, "load_after": 2.0},
}
LATENCY = {"Holdfast": {"p50": 1.0, "p99": 4.0, "max": 9.0}, "etcd": {"p50": 9.0, "p99": 30.0, "max": 50.0}}


def results() -> list[RowResult]:
    return [
        RowResult(
            "put-256",
            [
                measure("rate", "operations/s", [64.0, 66.0], [10.0, 10.0], "etcd"),
                measure("p99", "ms", [4.0], [9.0], "etcd"),
            ],
            latency=LATENCY,
            cpu={"leader": 12.0},
        ),
        RowResult("idle-64", [measure("CPU of a node", "% of a core", [2.0])]),
        RowResult("lget-256", [], skipped="etcd is not installed"),
        RowResult("lget-1", [measure("p50", "ms", [2.0])], skipped="etcd is not installed"),
    ]


def test_metrics_are_parsed():
    """By name and labels."""
    page = '# HELP x y\nx{shard="2"} 3.0\nx{shard="3"} 4.0\ny_total 1e3\n'

    assert exposition.parsed(page) == {"x": {'shard="2"': 3.0, 'shard="3"': 4.0}, "y_total": {"": 1000.0}}
    assert exposition.total(exposition.parsed(page), "x") == 7.0
    assert exposition.total({}, "x") == 0.0


def test_versions_are_found():
    """Each program prints them differently."""
    assert first_version("etcd Version: 3.4.23\nGit SHA: x") == "3.4.23"
    assert first_version("go version go1.19.8 linux/amd64") == "1.19.8"
    assert first_version("") == ""
    assert etcd_version().startswith("3.")


def test_the_three_files_agree(tmp_path):
    """JSON, a page and a chart. A row without its peer is marked as not shown."""
    evidence.written(FACTS, results(), tmp_path)
    document = json.loads((tmp_path / "bench.json").read_text())
    page = (tmp_path / "bench.md").read_text()
    picture = (tmp_path / "bench.svg").read_text()

    assert [row["row"] for row in document["rows"]] == ["put-256", "idle-64", "lget-256", "lget-1"]
    assert "| put-256 | rate | 65 (64..66) operations/s | etcd: 10 | 6.499 ± 21.6 % |  |" in page
    assert "**NOT SHOWN: etcd is not installed**" in page
    assert "| lget-1 | p50 | 2 ms |  |  | **not shown** |" in page
    ET.fromstring(picture)
    assert "put-256: rate" in picture
    assert "65 / 10 operations/s" in picture


def test_bars_show_how_many_times_better_we_are():
    """Rates are ours / theirs, and latencies theirs / ours. A row without a peer has no bar."""
    latency = RowResult("put-1", [measure("p50", "ms", [4.0], [9.0], "etcd")])

    bars = {bar.label: bar for bar in charts.ratio_bars([*results(), latency])}

    assert {label: bar.ratio for label, bar in bars.items()} == {
        "put-256: rate": pytest.approx(6.499, abs=0.001),
        "put-1: p50": 9 / 4,
    }
    assert bars["put-256: rate"][2:4] == pytest.approx((6.499 / 1.216, 6.499 * 1.216), abs=0.01)


@pytest.mark.parametrize("ours", [0.001, 1000.0])
def test_the_axis_covers_every_bar(ours):
    """Bars never leave the chart."""
    result = RowResult("put-256", [measure("rate", "operations/s", [ours], [1.0], "etcd")])

    low, high = charts.drawn([result], "").axes[0].get_xlim()

    assert low < ours < high


def test_the_same_results_give_the_same_picture():
    """It has no date and no random names."""
    first, second = (plots.as_svg(charts.drawn(results(), "")) for _ in range(2))

    assert first == second


def test_amounts_are_short():
    """As labels of an axis."""
    assert [spread.amount(f) for f in (16, 1_000, 2_000_000, 0.5)] == ["16", "1k", "2M", "0.5"]
