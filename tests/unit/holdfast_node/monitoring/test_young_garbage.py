"""Garbage collections by time."""

from __future__ import annotations

import gc
from collections.abc import Iterator

import pytest
from holdfast_node.__main__ import GC_MIDDLE, GC_YOUNG
from holdfast_node.monitoring import young_garbage
from holdfast_node.monitoring.young_garbage import MIDDLE_AFTER_S, YoungGarbage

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
    gc.set_threshold(THRESHOLD, GC_YOUNG, GC_MIDDLE)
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

    YoungGarbage(lambda: 0).collect()

    assert generations == [0]
    assert not young & {id(each) for each in gc.get_objects(0)}


@pytest.mark.parametrize(("share", "expected"), [(0.4, [0, 0, 0, 1, 0, 0, 0, 1]), (2, [0, 1] * 4)])
def test_the_middle_generation_is_collected_before_it_takes_long(
    generations: list[int], share: float, expected: list[int]
) -> None:
    """`share` is the duration of a young collection, as a fraction of MIDDLE_AFTER_S."""
    garbage = YoungGarbage(lambda: len(generations) * share * MIDDLE_AFTER_S)

    for _ in expected:
        garbage.collect()

    assert generations == expected


@pytest.mark.slow
@pytest.mark.parametrize(("takes_s", "count"), [(0, 10), (0.1, 2)])
def test_old_cycles_are_collected_each_minute_unless_that_takes_long(generations, takes_s, count):
    garbage = YoungGarbage(lambda: generations.count(2) * takes_s)

    for _ in range(int(600 / young_garbage.COLLECT_EVERY_S)):
        garbage.collect()

    assert generations.count(2) == count


def test_nothing_is_collected_while_the_collector_is_disabled(generations: list[int]) -> None:
    gc.disable()
    YoungGarbage(lambda: 0).collect()
    gc.enable()

    assert generations == []
