"""Seeded schedules of several processes, with transactions, tags, batches, failures and cancellations."""

from __future__ import annotations

import asyncio
import gc
import math

import pytest
from holdfast.patterns._loading import loads, markers, tags
from holdfast.patterns._loading.turns import Shared
from holdfast.patterns._outages import invalidations, shards
from holdfast.patterns._transactions import records

from tests.unit.holdfast.patterns._loading.schedules import World

pytestmark = pytest.mark.usefixtures("no_pauses")

SEEDS = 30


@pytest.fixture
def faults(monkeypatch):
    monkeypatch.setattr(invalidations, "PAUSE_S", 0)
    monkeypatch.setattr(shards, "PAUSE_S", 0)
    return lambda seeds: (
        (seed, found) for seed in seeds if (found := asyncio.run(World(seed, monkeypatch).run()))
    )


@pytest.mark.slow
def test_no_schedule_serves_an_old_or_uncommitted_row(faults, caplog):
    """None leaves a slot taken or a key bypassed, or makes asyncio complain."""
    gc.collect()  # what other tests have left
    caplog.clear()
    assert not list(faults(range(SEEDS)))
    assert not [each for each in caplog.records if each.name == "asyncio"]


PLANTED = {
    "snapshots are ignored": (records.View, "since_ms", math.inf),
    "writes are ignored": (records.View, "has_written", False),
    "placeholders seem old": (markers.Ages, "read", lambda *_: -math.inf),
    "tags never change": (tags, "version_of", lambda _: "same"),
    "every load is shared": (loads, "Shared", lambda found, *_, **_named: Shared(found, math.inf)),
}


@pytest.mark.extended
@pytest.mark.parametrize("fault", PLANTED)
def test_the_schedules_find_a_planted_fault(faults, monkeypatch, fault):
    """So they would find a real one of its kind."""
    monkeypatch.setattr(*PLANTED[fault])
    assert any(faults(range(10 * SEEDS)))
