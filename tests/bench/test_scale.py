"""Scale curves: the remaining points, the charts, and the end of an overload."""

from __future__ import annotations

import xml.etree.ElementTree as ET

import pytest

from bench import plots, scale, scale_record
from bench.cuts import cuts
from bench.load import Load
from bench.overload_curve import Probe, recovered_after
from bench.scale_record import Record

pytestmark = pytest.mark.extended


def test_an_interrupted_run_continues(tmp_path):
    """Points of the same commit in the file are skipped."""
    Record(tmp_path / "record", "abc").add("shards", 1.0, {"put_rate": 5.0}, {})

    assert Record(tmp_path / "record", "abc").left("shards", (1, 2, 4)) == [2, 4]


def test_another_commit_or_curve_starts_again(tmp_path):
    """Its figures are independent."""
    Record(tmp_path / "record", "abc").add("shards", 1.0, {"put_rate": 5.0}, {})

    assert Record(tmp_path / "record", "def").left("shards", (1, 2)) == [1, 2]
    assert Record(tmp_path / "record", "abc").left("keys", (1, 2)) == [1, 2]


def test_a_repeated_point_replaces_the_earlier_one(tmp_path):
    """Points are in ascending order."""
    record = Record(tmp_path / "record", "abc")
    for x, rate in ((4.0, 1.0), (1.0, 2.0), (4.0, 3.0)):
        record.add("shards", x, {"put_rate": rate}, {})

    assert record.points("shards") == [(1.0, {"put_rate": 2.0}), (4.0, {"put_rate": 3.0})]


def test_an_incomplete_line_is_ignored():
    """A killed run may leave one."""
    assert [line["x"] for line in scale_record.parsed('{"x": 1}\n{"x"')] == [1]


def test_missing_figures_are_not_drawn():
    """Nor is zero, because axes are logarithmic."""
    points = [(1.0, {"a": 2.0}), (2.0, {"a": 0.0, "b": 1.0}), (3.0, {"a": 4.0})]

    assert scale_record.series(points, {"A": "a", "C": "c"}) == {"A": [(1.0, 2.0), (3.0, 4.0)]}


def test_every_curve_can_be_drawn_from_one_point(tmp_path):
    """With all its charts."""
    for name, curve in scale.CURVES.items():
        record = Record(tmp_path / name, "abc")
        record.add(name, 1.0, dict.fromkeys((n for p in curve.plots for n in p.names.values()), 3.0), {})
        picture = plots.as_svg(scale.drawn(name, curve, record))

        ET.fromstring(picture)
        assert all(plot.title in picture for plot in curve.plots)


def test_points_are_measured_separately():
    """Except on curves that use one growing cluster."""
    assert scale.together(scale.CURVES["shards"], [1, 2]) == [[1], [2]]
    assert scale.together(scale.CURVES["keys"], [1, 2]) == [[1, 2]]
    assert scale.together(scale.CURVES["keys"], []) == []


def test_shards_have_the_same_number_of_keys():
    """Four shards of ten thousand keys have 2500 each."""
    load = Load("put", "")

    assert cuts(1, load) == ()
    assert [cut.encode() for cut in cuts(4, load)] == [load.key(2500), load.key(5000), load.key(7500)]


def probes(*slow_until: tuple[float, float]) -> list[Probe]:
    """One probe per 50 ms for 4 s, slow during these spans."""
    times = [n * 0.05 for n in range(80)]
    return [Probe(t, 0.5 if any(a <= t < b for a, b in slow_until) else 0.001, good=True) for t in times]


def test_an_overload_ends_after_the_last_slow_window():
    """The time counts from the end of the load."""
    assert recovered_after(probes((0.0, 1.0)), 1.0, normal_ms=10.0) == 0.0
    assert recovered_after(probes((0.0, 1.7)), 1.0, normal_ms=10.0) == 1.0
    assert recovered_after(probes((0.0, 1.2), (3.0, 3.2)), 1.0, normal_ms=10.0) == 2.5


def test_a_failed_probe_counts_as_slow():
    """Quick refusals are no recovery."""
    refused = [Probe(1.1 + n / 100, 0.001, good=False) for n in range(10)]

    assert recovered_after(refused, 1.0, normal_ms=10.0) == 0.5
