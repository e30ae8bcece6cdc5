"""A rollout's search for the devices of its next step, in several shards."""

import asyncio

import pytest
from holdfast.keys import KeyRange
from holdfast.v1.rollouts_pb2 import RolloutsSurveyResponse
from holdfast_worker.rollout.search import Search, devices_in

RANGES = [KeyRange(b"", b"b"), KeyRange(b"b", b"c"), KeyRange(b"c", b"")]
NAMES = [f"{shard}{number:03}" for shard in "abc" for number in range(120)]


def survey_of(waiting):
    async def survey(limit, places):
        names = [name for name in sorted(waiting) if name.encode() in places]
        devices = [{"device": name} for name in names[:limit]]
        return RolloutsSurveyResponse(devices=devices, next="".join(names[limit : limit + 1]).encode())

    return survey


def steps_of(search, count, waiting):
    """Yields the devices of each step, which then wait no longer."""
    survey = survey_of(waiting)
    while not search.is_over:
        step = [each.device for each in devices_in(asyncio.run(search.next_pages(count, survey)))]
        waiting.difference_update(step)
        yield step


def test_a_step_alternates_between_shards_and_has_no_more_devices_than_asked_for():
    step = next(steps_of(Search(RANGES, b""), 151, set(NAMES)))

    assert (step[:4], len(step)) == (["a000", "b000", "c000", "a001"], 151)


@pytest.mark.parametrize("count", [7, 150, 250])
def test_every_device_is_in_one_step(count):
    steps = [*steps_of(Search(RANGES, b""), count, set(NAMES))]

    assert sorted(name for step in steps for name in step) == NAMES
    assert max(map(len, steps)) <= count


def test_a_search_that_restarts_from_its_page_misses_nobody():
    waiting, first = set(NAMES), Search(RANGES, b"")
    next(steps_of(first, 150, waiting))

    assert sum(map(len, steps_of(Search(RANGES, first.page), 150, waiting))) == len(NAMES) - 150


@pytest.mark.parametrize(("count", "wanted"), [(150, 150), (149, 0)])
def test_pages_that_were_read_ahead_serve_only_a_step_of_their_size(count, wanted):
    """The saved page stays before them, so that a restart does not skip their devices."""

    async def scenario():
        search = Search(RANGES, b"")
        async with search.looking_ahead(150, survey_of(NAMES)):
            pass
        assert search.page == b""
        return devices_in(await search.next_pages(count, survey_of([])))

    assert len(asyncio.run(scenario())) == wanted
