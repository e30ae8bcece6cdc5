"""holdfast_cli.data.sample_settings: reproducible, loadable, and spread over shards."""

from __future__ import annotations

import json
from collections import Counter
from itertools import islice

from holdfast_cli.data.sample_settings import settings_of_fleet
from holdfast_cli.tools.dev.layout import even_splits

from tests.unit.holdfast_cli.console import Console
from tests.unit.holdfast_cli.files.reading import Read


def test_the_same_seed_gives_the_same_fleet():
    """So measurements can be compared."""
    assert list(settings_of_fleet(20, 7)) == list(settings_of_fleet(20, 7))
    assert list(settings_of_fleet(20, 7)) != list(settings_of_fleet(20, 8))


def test_every_line_can_be_loaded():
    """`load` accepts every line."""
    read = Read(Console().run("sample-settings", "--devices", "50").stdout)

    assert len(read.rows) >= 250
    assert (read.bad, read.remarks) == ({}, [])


def test_values_are_realistic_and_some_expire():
    """Most are JSON documents, and some have a TTL."""
    rows = list(settings_of_fleet(200, 1))

    assert all(json.loads(row.value) for row in rows if row.key.endswith("/config"))
    assert 0 < sum(row.ttl is not None for row in rows) < len(rows) / 5


def test_a_fleet_spreads_over_the_shards_of_a_dev_cluster():
    """No shard has more than twice its share of devices."""
    cuts = [cut.decode() for cut in even_splits(4)]
    devices = {row.key.partition("/")[0] for row in islice(settings_of_fleet(500, 1), 3000)}
    counts = Counter(sum(device >= cut for cut in cuts) for device in devices)

    assert sorted(counts) == [0, 1, 2, 3]
    assert max(counts.values()) < 2 * len(devices) / 4
