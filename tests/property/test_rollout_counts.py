"""Decisions that a rollout must get right although it rarely counts all its devices."""

import asyncio
import itertools
from collections import Counter
from contextlib import suppress

import pytest
from holdfast.errors import HoldfastError, Reason, error

from tests.property.rollout_runs import World
from tests.property.rollout_steps import OSLO, fleet, in_world, set_schema


@pytest.fixture
def world():
    return World()


async def hang(world, hung):
    """Devices fetch a `tone`, and fall silent."""
    while True:
        await asyncio.sleep(0.5)
        for name in {name for name, settings in world.desired().items() if "tone" in settings} - hung:
            hung.add(name)
            await world.sync(name)


@in_world
async def test_a_bad_default_aborts_although_devices_keep_joining(world):
    async def keep_joining():
        for number in itertools.count():
            await world.update(f"d{number:03}", labels={"site": "oslo"})
            await asyncio.sleep(0.45)
            for name in list(world.history)[-20:]:
                if "tone" in world.desired()[name] and name not in hung:
                    hung.add(name)
                    await world.sync(name)

    hung = set()
    await world.start("it", {"tone": 9}, rate=2, deadline_ms=3000, soak_ms=0, **OSLO)
    joining = asyncio.create_task(keep_joining())
    found = await world.work("it", 20)
    joining.cancel()

    assert found.state == "aborted"


@in_world
async def test_a_bad_default_aborts_before_a_backlog_of_new_members_has_it(world):
    await world.start("it", {"tone": 9}, rate=1, deadline_ms=3000, soak_ms=0, **OSLO)
    await world.work("it", 1)
    for number in range(30):
        await world.update(f"d{number:02}", labels={"site": "oslo"})
    hanging = asyncio.create_task(hang(world, hung := set()))
    found = await world.work("it", 60)
    hanging.cancel()

    assert found.state == "aborted"
    assert len(hung) < 10


@in_world
async def test_a_default_that_has_failed_during_a_pause_is_given_to_nobody_else(world):
    """Members with their own value do not make the group large, and one that has left loses the default."""
    for number in range(10):
        await world.update(f"a{number}", labels={"site": "oslo"})
    for number in range(220):
        await world.update(f"own{number}", desired={"tone": 1}, labels={"site": "oslo"})
    await world.start("it", {"tone": 9}, soak_ms=0, deadline_ms=60_000, **OSLO)
    assert (await world.work("it", 5)).state == "standing"
    await world.change("it", "pause")
    for name in world.ever(tone=9):
        await world.sync(name)
    await asyncio.sleep(70)
    await world.update("a1", labels={"site": "bergen"})
    for number in range(20):
        await world.update(f"b{number:02}", labels={"site": "oslo"})

    await world.change("it", "resume")

    assert (await world.work("it", 60)).state == "aborted"
    assert (len(world.ever(tone=9)), world.desired()["a1"]) == (10, {})


@in_world
async def test_a_large_group_is_judged_while_it_slowly_serves_a_small_backlog(world):
    for number in range(100):
        await world.update(f"a{number}", labels={"site": "oslo"})
    await world.start("it", {"tone": 9}, rate=1, deadline_ms=3000, soak_ms=0, **OSLO)
    assert (await world.work("it", 110)).state == "standing"
    for number in range(10):
        await world.update(f"b{number}", labels={"site": "oslo"})
    working = asyncio.create_task(world.work("it", 60))
    await asyncio.sleep(0.5)

    for name in world.ever(tone=9):
        await world.sync(name)

    assert (await working).state == "aborted"
    assert len(world.ever(tone=9)) < 108


@in_world
async def test_members_that_were_served_during_a_count_answer_for_their_default(world):
    for number in range(5):
        await world.update(f"z{number}", labels={"site": "oslo"})
    await world.start("it", {"tone": 9}, rate=4, soak_ms=0, deadline_ms=4000, **OSLO)
    assert (await world.work("it", 5)).state == "standing"
    for number in range(60):
        await world.update(f"a{number:02}", labels={"site": "oslo"})
    living = [asyncio.create_task(world.live(name, every_s=3)) for name in world.history.keys() - {"z4"}]
    working = asyncio.create_task(world.work("it", 25))
    await asyncio.sleep(5)

    await world.sync("z4")  # the only one that fails
    found = await working
    for task in living:
        task.cancel()

    assert (found.state, dict(found.counts)) == ("standing", {"succeeded": 64, "failed": 1})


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

    assert (await world.work("it", 60)).state == "standing"


async def stand_groups(world, count, **plan):
    """Returns the tasks of standing rollouts, each with one member and a default of its own."""
    for number in range(count):
        await world.update(f"d{number}", labels={"site": f"s{number}"})
        selection = {"labels": {"site": f"s{number}"}}
        await world.start(
            f"g{number}", {"tone": number}, standing=True, selection=selection, canary_percent=100, **plan
        )
    working = [asyncio.create_task(world.work(f"g{number}", 1000)) for number in range(count)]
    await asyncio.sleep(5)
    return working


def slow_counts(world, seconds):
    """Makes each count of a whole group take this time. Returns the list of their starts and rollouts."""
    serve, counts = world._serve, []

    async def slowly(method, request):
        if method == "Survey" and not request.devices:
            counts.append((asyncio.get_running_loop().time(), request.name))
            await asyncio.sleep(seconds[0])
        return await serve(method, request)

    world._serve = slowly
    return counts


@in_world
async def test_many_groups_count_one_after_the_other_and_serve_new_members_meanwhile(world):
    counts = slow_counts(world, seconds := [0])
    working = await stand_groups(world, 6)
    seconds[0] = 2
    counts.clear()

    for number in range(6):
        await world.sync(f"d{number}", {"tone": number})
    await world.update("new", labels={"site": "s5"})
    await asyncio.sleep(1)
    assert world.desired()["new"] == {"tone": 5}
    await asyncio.sleep(60)

    assert {name for _, name in counts} == {f"g{number}" for number in range(6)}
    assert min(later - earlier for (earlier, _), (later, _) in itertools.pairwise(counts)) >= 10
    for task in working:
        task.cancel()


@in_world
async def test_a_group_with_more_new_members_than_it_is_told_of_does_not_wait_for_its_turn(
    world, monkeypatch
):
    monkeypatch.setattr("holdfast_worker.rollout.news.MOVERS_MAX", 0)
    slow_counts(world, seconds := [0])
    working = await stand_groups(world, 6)
    seconds[0] = 2

    for number in range(6):
        await world.sync(f"d{number}", {"tone": number})
    await world.update("new", labels={"site": "s5"})
    await asyncio.sleep(5)

    assert world.desired()["new"] == {"tone": 5}
    for task in working:
        task.cancel()


@in_world
async def test_groups_do_not_pause_between_their_counts_after_the_watch_has_missed_a_member(world):
    slow_counts(world, seconds := [0])
    working = await stand_groups(world, 6)
    seconds[0], world.keys.feed = 2, None

    await world.update("new", labels={"site": "s5"})
    world.feed.set_live(is_live=True)
    await asyncio.sleep(1)
    assert world.desired()["new"] == {}
    await asyncio.sleep(14)

    assert world.desired()["new"] == {"tone": 5}
    for task in working:
        task.cancel()


async def stand_beside_failing_groups(world, **plan):
    """Starts the group `oslo`, and two whose counts wait for a shard and fail. Returns all their tasks."""

    async def without_shard(method, request):
        if method == "Survey" and request.name != "oslo":
            await asyncio.sleep(30)
            raise error(Reason.NO_QUORUM, "the shard has no leader")
        return await serve(method, request)

    async def keep_trying(name):
        while True:
            with suppress(HoldfastError):
                await world.work(name, 1000)
            await asyncio.sleep(5)

    for name in ("a", "b"):
        await world.start(name, {"hue": 9}, **OSLO | {"selection": {"labels": {"site": name}}})
        await world.work(name, 2)
    await world.start("oslo", {"tone": 9}, **OSLO, **plan)
    working = asyncio.create_task(world.work("oslo", 1000))
    await asyncio.sleep(2)
    serve, world._serve = world._serve, without_shard
    trying = [asyncio.create_task(keep_trying(name)) for name in ("a", "b")]
    await asyncio.sleep(1)
    return working, *trying


@in_world
async def test_groups_whose_counts_keep_failing_let_another_have_its_turn(world):
    await world.update("d", labels={"site": "oslo"})
    tasks = await stand_beside_failing_groups(world, deadline_ms=3000)

    await world.sync("d")
    await asyncio.sleep(100)

    assert (await world.get("oslo")).state == "aborted"
    for task in tasks:
        task.cancel()


@in_world
async def test_a_group_that_grows_is_judged_before_its_turn(world):
    tasks = await stand_beside_failing_groups(world, deadline_ms=3000)
    hanging = asyncio.create_task(hang(world, hung := set()))

    for number in range(20):
        await world.update(f"d{number:02}", labels={"site": "oslo"})
        await asyncio.sleep(1)

    assert (await world.get("oslo")).state == "aborted"
    assert len(hung) < 10
    for task in (*tasks, hanging):
        task.cancel()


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
async def test_groups_that_write_slowly_do_not_keep_a_bad_rollout_from_being_judged(world, monkeypatch):
    monkeypatch.setattr("holdfast_worker.rollout.news.MOVERS_MAX", 0)
    working = await stand_groups(world, 4, rate=0.5)
    for number in range(400):
        await world.update(f"new{number}", labels={"site": f"s{number % 4}"})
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
