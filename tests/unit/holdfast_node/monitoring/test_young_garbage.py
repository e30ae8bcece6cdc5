"""Garbage collections by time."""

from __future__ import annotations

import gc
from collections.abc import Iterator

import pytest
from holdfast_node.monitoring.young_garbage import YoungGarbage

THRESHOLD = 10_000


@pytest.fixture
def generations() -> Iterator[list[int]]:
    """Those that are collected. All that exists is frozen, as in a node, which keeps the test quick."""
    collected: list[int] = []

    def note(phase: str, facts: dict[str, int]) -> None:
        if phase == "start":
            collected.append(facts["generation"])

    thresholds, was_enabled = gc.get_threshold(), gc.isenabled()
    gc.freeze()
    gc.collect()
    gc.set_threshold(THRESHOLD, 0, 1)
    gc.enable()
    gc.callbacks.append(note)
    yield collected
    gc.callbacks.remove(note)
    gc.set_threshold(*thresholds)
    if not was_enabled:
        gc.disable()


def test_objects_that_replace_others_do_not_pile_up_for_one_collection(generations: list[int]) -> None:
    history = [(number,) for number in range(100)]
    young = {id(event) for event in history}

    YoungGarbage().collect()

    assert generations == [0]
    assert not young & {id(each) for each in gc.get_objects(0)}


def test_older_generations_are_still_collected_when_objects_accumulate(generations: list[int]) -> None:
    """Otherwise cycles that outlive one collection would never be freed."""
    garbage, kept = YoungGarbage(), []

    for _ in range(9):
        kept.append([[] for _ in range(THRESHOLD * 4 // 5)])
        garbage.collect()

    assert generations == [0, 0, 1, 0, 0, 1, 0, 0, 2]


def test_nothing_is_collected_while_the_collector_is_disabled(generations: list[int]) -> None:
    gc.disable()
    YoungGarbage().collect()
    gc.enable()

    assert generations == []
