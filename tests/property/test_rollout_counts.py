"""Decisions that a rollout must get right although it rarely counts all its devices."""

import asyncio
from collections import Counter

import pytest

from tests.property.rollout_runs import World
from tests.property.rollout_steps import OSLO, fleet, in_world, set_schema


@pytest.fixture
def world():
    return World()


@in_world
async def test_devices_that_would_be_refused_abort_a_rollout_before_it_writes_the_others(world):
    await fleet(world, 40)
    await world.start("it", {"tone": 9}, canary_percent=25)
    await set_schema(world, {"not": {"required": ["tone"], "properties": {"level": {"multipleOf": 2}}}})

    found = await world.work("it")

    assert (found.state, found.counts["refused"], world.ever(tone=9)) == ("aborted", 20, set())


@in_world
async def test_a_group_does_not_wait_for_devices_that_have_left_before_their_turn(world):
    for number in range(10):
        await world.update(f"d{number}", labels={"site": "oslo"})
    await world.start("it", {"tone": 9}, standing=True, selection=OSLO["selection"], canary_devices=2)
    await world.work("it", 1)
    for name in world.history.keys() - world.ever(tone=9):
        await world.update(name, labels={"site": "bergen"})
    world.devices = [asyncio.create_task(world.live(name)) for name in world.ever(tone=9)]

    assert (await world.work("it", 60)).state == "standing"


def slow_counts(world, seconds):
    """Makes each count take this time. Returns the list of their starts and rollouts."""
    serve, counts = world._serve, []

    async def slowly(method, request):
        if method == "Survey":
            counts.append((asyncio.get_running_loop().time(), request.name))
            await asyncio.sleep(seconds[0])
        return await serve(method, request)

    world._serve = slowly
    return counts


@in_world
async def test_an_abort_passes_the_counts_of_other_rollouts(world, monkeypatch):
    monkeypatch.setattr("holdfast_worker.rollout.job.COUNTED_PER_S", 0.1)  # so that ten devices are many
    await fleet(world, 10, online=[])
    await world.start("large", {"tone": 9}, canary_percent=100)
    await world.work("large", 2)
    for number in range(9):
        await world.start(f"r{number}", {f"hue{number}": 1}, devices=[f"d{number:02}"])
    counts = slow_counts(world, [1])
    working = [asyncio.create_task(world.work(f"r{number}", 1000)) for number in range(9)]
    await asyncio.sleep(20)

    counts.clear()
    await world.change("large", "abort")
    assert (await world.work("large", 200)).state == "aborted"

    assert len(counts) < 25, "each of its two calls has waited for at most one count of each other rollout"
    for task in working:
        task.cancel()


@in_world
async def test_many_rollouts_work_two_at_a_time_and_a_canary_passes_their_stages(world):
    serve, busy, most, written = world._serve, Counter(), Counter(), []

    async def slowly(method, request):
        kind = "Search" if method == "Survey" and request.HasField("rank_max") else method
        busy[kind] += 1
        most[kind] = max(most[kind], busy[kind])
        written.extend([request.name] * (method == "Step"))
        await asyncio.sleep(1 if method == "Step" else 0.1)
        busy[kind] -= 1
        return await serve(method, request)

    for number in range(8):
        for member in range(3):
            await world.update(f"d{number}-{member}", labels={"site": f"s{number}"})
        stage = {"canary_devices": 1} if number == 7 else {"canary_percent": 100}
        await world.start(f"r{number}", {"tone": 1}, selection={"labels": {"site": f"s{number}"}}, **stage)
    world._serve = slowly
    await asyncio.gather(*(world.work(f"r{number}", 30) for number in range(8)))

    assert (most["Step"], most["Survey"]) == (2, 2)
    assert len(written) == 8
    assert "r7" in written[2:4], "it comes last, but belongs to the second pair"


@in_world
async def test_a_count_that_has_waited_for_others_does_not_delay_the_next(world):
    counts = slow_counts(world, seconds := [4])
    for number in range(10):
        await world.update(f"d{number}", labels={"site": f"s{number}"})
        await world.start(f"r{number}", {"tone": 1}, selection={"labels": {"site": f"s{number}"}})
    working = [asyncio.create_task(world.work(f"r{number}", 1000)) for number in range(10)]
    await asyncio.sleep(19)  # the last two have waited for 16 s, and are counting
    seconds[0] = 0
    await asyncio.sleep(10)

    counts.clear()
    await asyncio.sleep(20)

    assert "r9" in {name for _, name in counts}
    for task in working:
        task.cancel()


@in_world
async def test_groups_that_write_slowly_do_not_keep_a_bad_rollout_from_being_judged(world):
    for number in range(400):
        await world.update(f"d{number}", labels={"site": f"s{number % 4}"})
    for number in range(4):
        await world.start(
            f"g{number}", {"tone": 1}, rate=0.2, **OSLO | {"selection": {"labels": {"site": f"s{number}"}}}
        )
    working = [asyncio.create_task(world.work(f"g{number}", 1000)) for number in range(4)]
    await asyncio.sleep(10)
    await world.update("bad", labels={"site": "other"})
    await world.start("bad", {"hue": 9}, selection={"labels": {"site": "other"}}, deadline_ms=1000)
    working.append(asyncio.create_task(world.work("bad", 1000)))

    await asyncio.sleep(1)
    assert world.desired()["bad"] == {"hue": 9}
    await world.sync("bad")
    await asyncio.sleep(3)

    assert (await world.get("bad")).state == "aborted"
    for task in working:
        task.cancel()
