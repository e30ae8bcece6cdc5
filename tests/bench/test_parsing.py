"""What the benchmarks read from the output of other programs."""

from __future__ import annotations

import pytest

from bench import exposition
from bench.machine import etcd_version, first_version

pytestmark = pytest.mark.extended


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
