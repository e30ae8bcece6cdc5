"""No write to a document hides what a rollout has done to its device."""

from __future__ import annotations

import asyncio
import itertools

import pytest
from holdfast._shared.documents import methods
from holdfast.v1 import devices_pb2

from tests.property.rollout_runs import DEADLINE_S, SOAK_S, World
from tests.property.rollout_steps import ALL, OSLO, answer, ended, heard, in_world, reset, row

IN_OSLO = {"site": "oslo"}
GROUP = {"standing": True, "selection": OSLO["selection"]}


@pytest.fixture
def world():
    return World()


async def members(world, count=20):
    for number in range(count):
        await row(world, f"d{number:02}", 1, {"dim": 1}, IN_OSLO)


async def there_and_back(world, name):
    await world.update(name, labels={"site": "none"})
    await world.work("it", 1)
    await world.update(name, labels=IN_OSLO)


async def covered_and_uncovered(world, name):
    await world.update(name, desired={"fw": "own"})
    await reset(world, name, "fw")


WRITES = {
    "same row": lambda world, name: row(world, name, 1, {"dim": 1}),
    "row": lambda world, name: row(world, name, 2, {"fw": "own"}),
    "deleted row": lambda world, name: row(world, name, 2, {}),
    "patch": lambda world, name: world.update(name, desired={"fw": "own"}),
    "unset": lambda world, name: world.update(name, desired={"fw": None}),
    "replacement": lambda world, name: world.update(name, replace=True, desired={}),
    "reset": lambda world, name: reset(world, name, "fw"),
    "move": lambda world, name: world.update(name, labels={"site": "rome"}),
    "move and return": there_and_back,
    "patch and reset": covered_and_uncovered,
}


async def half_hangs(world, plan):
    """Of a canary of 4, two devices are good. Returns the others, which have fetched the change."""
    await members(world)
    await world.start("rome", {"fw": "rome"}, **OSLO | {"selection": {"labels": {"site": "rome"}}})
    await world.start("it", {"fw": "bad"}, canary_devices=4, **plan)
    await world.work("it", 1)
    canary = sorted(world.ever(fw="bad"))
    await answer(world, canary[:2], fw="bad")
    await heard(world, canary[:2])
    for name in canary[2:]:
        await world.sync(name)
    return canary[2:]


@pytest.mark.parametrize("plan", [{"selection": OSLO["selection"]}, GROUP], ids=["ordinary", "standing"])
@pytest.mark.parametrize("write", WRITES)
@in_world
async def test_a_device_that_hangs_aborts_the_canary_whatever_is_written(world, plan, write):
    for name in await half_hangs(world, plan):
        await WRITES[write](world, name)
    await world.work("rome", 1)

    found = await world.work("it", 3 * DEADLINE_S)

    assert (found.reason[1:], len(world.ever(fw="bad"))) == (" of 4 devices failed, more than 10 %", 4)


@pytest.mark.parametrize("plan", [{"selection": OSLO["selection"]}, GROUP], ids=["ordinary", "standing"])
@in_world
async def test_deleted_documents_of_the_canary_hold_up_the_next_stage(world, plan):
    for name in await half_hangs(world, plan):
        await methods.write(world.keys, devices_pb2.DevicesDeleteRequest(device=name))

    found = await world.work("it", 3 * DEADLINE_S)

    assert "2 devices may have failed" in found.problem
    assert len(world.ever(fw="bad")) == 4


@in_world
async def test_a_heartbeat_is_no_answer_for_an_overwritten_field(world):
    for name in await half_hangs(world, {"selection": OSLO["selection"]}):
        await WRITES["row"](world, name)
        await world.update(name, reported={"battery": 80})

    assert (await world.work("it", 3 * DEADLINE_S)).state == "aborted"


@in_world
async def test_a_device_that_is_overwritten_while_it_soaks_must_still_be_heard_again(world):
    await members(world, 1)
    await world.start("it", {"fw": "bad"}, heard_again=True)
    await world.work("it", 1)
    await answer(world, ["d00"], fw="bad")

    await WRITES["row"](world, "d00")

    assert dict((await world.work("it")).counts) == {"failed": 1}


@in_world
async def test_writes_do_not_postpone_the_deadline_of_a_device_that_hangs(world):
    """A bridge pushes its settings to it after each write."""
    hung = await half_hangs(world, GROUP)
    worker = asyncio.create_task(world.work("it"))
    for name in itertools.islice(itertools.cycle(hung), DEADLINE_S + 5):
        await covered_and_uncovered(world, name)
        await methods.get(world.keys, devices_pb2.DevicesGetRequest(device=name, fetch=True, unasked=True))
        await asyncio.sleep(1)

    assert (await world.get("it")).state == "aborted"
    worker.cancel()


@pytest.mark.parametrize(
    ("plan", "write", "state"),
    [
        ({}, "same row", "done"),
        ({}, "patch", "done"),
        (GROUP, "row", "standing"),
        (GROUP, "move", "standing"),
    ],
)
@in_world
async def test_a_device_that_is_overwritten_before_it_fetches_is_replaced(world, plan, write, state):
    """Also its replacement, and by one device each time."""
    await members(world, 6)
    await world.start("it", {"fw": "new"}, canary_devices=1, **plan)
    lost = set()
    for _ in range(2):
        await world.work("it", 3)
        (name,) = world.ever(fw="new") - lost
        await WRITES[write](world, name)
        lost.add(name)
    await world.work("it", 3)
    world.devices = [asyncio.create_task(world.live(name)) for name in world.history]

    found = await world.work("it", 10 * SOAK_S)

    assert (found.state, found.counts["succeeded"]) == (state, 4)
    assert not any(world.desired()[name].get("fw") == "new" for name in lost)


@pytest.mark.parametrize(
    ("plan", "write", "report", "reached"),
    [({}, "row", "new", 2), (GROUP, "row", "new", 4), (GROUP, "move", "new", 4), (GROUP, "row", "old", 2)],
)
@in_world
async def test_a_device_that_is_overwritten_after_its_fetch_advances_no_stage(
    world, plan, write, report, reached
):
    """Only a group replaces it, and only if it has run the value."""
    await members(world)
    await world.start("it", {"fw": "new"}, canary_devices=2, **plan)
    await world.work("it", 1)
    await answer(world, canary := world.ever(fw="new"), fw=report)
    for name in canary:
        await WRITES[write](world, name)
    await world.work("it", 1)
    await answer(world, canary, fw="own")
    await heard(world, canary)

    found = await world.work("it", 5 * DEADLINE_S)

    assert (found.stage, len(world.ever(fw="new"))) == (1, reached)


@in_world
async def test_good_devices_that_are_overwritten_are_not_replaced_while_others_hang(world):
    hung = await half_hangs(world, GROUP)
    for name in world.ever(fw="bad") - {*hung}:
        await WRITES["row"](world, name)

    found = await world.work("it", 3 * DEADLINE_S)

    assert (found.state, len(world.ever(fw="bad"))) == ("aborted", 4)


@pytest.mark.slow
@pytest.mark.parametrize("has_answered", [False, True])
@in_world
async def test_a_group_whose_members_all_get_own_values_does_not_stand_untried(world, has_answered):
    await members(world, 4)
    await world.start("it", {"fw": "new"}, canary_devices=1, **GROUP)
    await world.work("it", 1)
    await answer(world, list(world.ever(fw="new")) * has_answered, fw="new")

    for name in list(world.history):
        await WRITES["row"](world, name)

    found = await world.work("it", 5 * DEADLINE_S)

    assert (found.state, found.stands) == ("running", False)


@in_world
async def test_a_device_that_returns_to_its_group_keeps_its_place_in_the_canary(world):
    await members(world, 6)
    await world.start("it", {"fw": "new"}, canary_devices=1, **GROUP)
    await world.work("it", 1)
    (name,) = world.ever(fw="new")
    await answer(world, [name], fw="new")
    await there_and_back(world, name)
    await world.work("it", 1)
    assert world.ever(fw="new") == {name}

    world.devices = [asyncio.create_task(world.live(name)) for name in world.history]

    assert (await world.work("it", 10 * SOAK_S)).state == "standing"


@in_world
async def test_a_group_whose_other_members_are_overwritten_still_waits_for_its_canary(world):
    """Their next rows may want the default after all."""
    await members(world, 6)
    await world.start("it", {"fw": "bad"}, canary_devices=1, **GROUP)
    await world.work("it", 1)
    others = world.history.keys() - world.ever(fw="bad")
    for version, values in ((2, {"fw": "own"}), (3, {"dim": 1})):
        for name in others:
            await row(world, name, version, values)
        await world.work("it", 3 * DEADLINE_S)

    assert len(world.ever(fw="bad")) == 1


@pytest.mark.parametrize("has_answered", [False, True])
@in_world
async def test_a_rollout_whose_change_no_device_has_kept_is_not_done(world, has_answered):
    await members(world, 10)
    await world.start("it", {"fw": "new"}, **ALL)
    await world.work("it", 1)
    await answer(world, list(world.history) * has_answered, fw="new")

    await members(world, 10)
    await heard(world, list(world.history) * has_answered)

    found = await world.work("it")
    assert (found.state, found.reason[:29]) == ("aborted", "no device has kept the change")
    assert dict((await ended(world, "it", "undo")).counts) == {"overridden": 10}


def hangs(settings):
    return None if settings.get("fw") == "bad" else settings


async def heartbeat(world, name):
    await world.update(name, reported={"battery": 3})


async def refused_on_return(world, name):
    await world.start(f"fix-{name}", {"fw": "good"}, devices=[name])
    await world.work(f"fix-{name}", 1)
    await world.update(name, labels=IN_OSLO)


@pytest.mark.parametrize("then", [heartbeat, refused_on_return])
@in_world
async def test_a_device_that_has_left_its_group_still_owes_its_answer(world, then):
    hung = await half_hangs(world, GROUP)
    for name in hung:
        await world.update(name, labels={"site": "none"})
    await world.work("it", 1)

    for name in hung:
        await then(world, name)

    assert ((await world.work("it", 3 * DEADLINE_S)).state, len(world.ever(fw="bad"))) == ("aborted", 4)


@pytest.mark.parametrize("plan", [{"selection": OSLO["selection"]}, GROUP], ids=["ordinary", "standing"])
@in_world
async def test_a_row_does_not_hide_that_a_device_has_refused_the_value(world, plan):
    for name in await half_hangs(world, plan):
        own = {"desired": '{"fw":"own"}', "reported": '{"fw":"own"}', "from_device": True}
        await methods.write(world.keys, devices_pb2.DevicesUpdateRequest(device=name, **own))
        await WRITES["same row"](world, name)

    assert ((await world.work("it", 3 * DEADLINE_S)).state, len(world.ever(fw="bad"))) == ("aborted", 4)


@pytest.mark.parametrize("is_own_before", [False, True])
@in_world
async def test_a_canary_does_not_pass_on_the_harmless_part_of_the_defaults(world, is_own_before):
    """Devices that take all of them go first, and one that loses a part proves nothing."""
    await members(world)
    for name in list(world.history)[2:] * is_own_before:
        await WRITES["row"](world, name)
    for name in list(world.history):
        await world.sync(name)
    await world.start("it", {"fw": "bad", "hz": 50}, canary_devices=2, **GROUP)
    await world.work("it", 1)
    for name in () if is_own_before else world.ever(fw="bad"):
        await WRITES["row"](world, name)
    await world.work("it", 1)
    world.devices = [asyncio.create_task(world.live(name, hangs)) for name in world.history]

    found = await world.work("it", 3 * DEADLINE_S)

    assert (found.state, found.stage, found.counts["failed"]) == (
        ("aborted", 1, 2) if is_own_before else ("running", 1, 0)
    )


@in_world
async def test_a_group_of_devices_with_own_values_waits_for_its_only_canary(world):
    await members(world, 6)
    for name in list(world.history)[1:]:
        await WRITES["row"](world, name)
    await world.start("it", {"fw": "bad"}, canary_devices=2, **GROUP)
    await world.work("it", 1)

    assert (await world.work("it", 1)).state == "running"


@in_world
async def test_the_default_of_an_aborted_group_does_not_return_to_a_device_that_it_has_harmed(world):
    name, _ = await half_hangs(world, GROUP)
    await world.work("it", 3 * DEADLINE_S)

    await WRITES["patch"](world, name)
    await WRITES["same row"](world, name)

    assert world.desired()[name] == {"dim": 1}


@in_world
async def test_a_rollout_is_not_done_if_most_documents_of_its_last_stage_were_deleted(world):
    await members(world, 4)
    await world.start("it", {"fw": "bad"}, **ALL)
    await world.work("it", 1)
    await answer(world, ["d00"], fw="bad")
    await heard(world, ["d00"])
    for name in list(world.history)[1:]:
        await methods.write(world.keys, devices_pb2.DevicesDeleteRequest(device=name))

    assert "3 devices may have failed" in (await world.work("it", 3 * DEADLINE_S)).problem
