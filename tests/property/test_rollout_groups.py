"""Group defaults that are replaced, or that overlap."""

from __future__ import annotations

import asyncio

import pytest
from holdfast._shared.documents.marks import MARKS_MAX
from holdfast._shared.job_keys import DEFINITIONS
from holdfast.v1 import cache_pb2

from tests.property.rollout_runs import World
from tests.property.rollout_steps import OSLO, ended, in_world

FACTORY = {"server": "factory", "tz": "utc"}


@pytest.fixture
def world() -> World:
    return World()


async def retire(world: World, name: str, defaults: dict[str, str], **plan: object) -> None:
    """The member d runs these defaults, and then their rollout is aborted."""
    if not world.history:
        await world.update("d", reported=FACTORY, labels={"site": "oslo"})
    await world.start(name, defaults, **OSLO | plan)
    await world.work(name, 0.2)
    await world.sync("d", await world.sync("d"))
    await ended(world, name, "abort")


async def move(world: World, site: str) -> object:
    """Returns the settings of d once the rollout `new` has seen it at this site."""
    await world.update("d", labels={"site": site})
    await world.work("new", 2)
    return world.desired()["d"]


async def replace(world: World, server: str = "new") -> None:
    await world.start("new", {"server": server}, soak_ms=0, deadline_ms=500, max_failures_percent=100, **OSLO)
    await world.work("new", 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "server", "fetches"),
    [(1, "new", True), (1, "new", False), (1, "old0", True), (MARKS_MAX + 1, "new", True)],
)
@in_world
async def test_a_former_member_gets_what_it_had_before_it_joined(world, changes, server, fetches):
    """Also in a field that only the replaced rollouts have set."""
    for number in range(changes):
        await retire(world, f"old{number}", {"server": f"old{number}", "tz": "oslo"})
    await replace(world, server)
    if fetches:
        await world.sync("d", await world.sync("d"))

    assert await move(world, "none") == FACTORY
    assert await move(world, "oslo") == FACTORY | {"server": server}


@in_world
async def test_a_device_that_left_between_two_rollouts_loses_the_old_defaults(world):
    await retire(world, "old", {"server": "old", "tz": "oslo"})
    await world.update("d", labels={"site": "none"})

    await replace(world)

    assert world.desired()["d"] == FACTORY


@in_world
async def test_a_deleted_rollout_keeps_only_the_defaults_that_were_not_replaced(world):
    await retire(world, "old", {"server": "old", "tz": "oslo"})
    await world.jobs.ask(cache_pb2.Operation(key=f"{DEFINITIONS}fleet/old".encode(), delete={}))
    await replace(world)

    assert await move(world, "none") == {"server": "factory", "tz": "oslo"}


@in_world
async def test_a_former_member_keeps_the_defaults_of_a_group_that_it_is_still_in(world):
    await retire(world, "all", {"server": "all"}, selection={})
    await retire(world, "old", {"server": "old"})
    await replace(world)

    assert await move(world, "none") == {"server": "all"}


@in_world
async def test_an_undo_gives_members_the_previous_default(world):
    await retire(world, "old", {"server": "old"})
    await replace(world)

    await ended(world, "new", "undo")

    assert world.desired()["d"] == {"server": "old"}


@pytest.mark.parametrize("order", [("oslo", "lamps"), ("lamps", "oslo")])
@in_world
async def test_a_device_that_joins_two_groups_gets_the_older_default(world, order):
    """The groups do not compete for a field in which the device has its own value."""
    await world.start("oslo", {"tz": "oslo"}, **OSLO)
    await asyncio.sleep(1)
    await world.start("lamps", {"tz": "utc", "dim": 1}, **OSLO | {"selection": {"labels": {"is": "lamp"}}})
    for name in order:
        await world.work(name, 1)
    await world.update("d", labels={"site": "oslo", "is": "lamp"})
    await world.update("own", desired={"tz": "own"}, labels={"site": "oslo", "is": "lamp"})

    for name in order:
        await world.work(name, 1)

    assert world.desired() == {"d": {"tz": "oslo"}, "own": {"tz": "own", "dim": 1}}
    assert "rollout oslo" in (await world.outcomes("lamps", "refused"))["d"]


@in_world
async def test_a_group_stands_only_when_its_first_members_have_their_defaults(world):
    """Devices that join meanwhile must not take their places, because `--wait` returns when it stands."""
    members = [f"member{number}" for number in range(6)]
    for name in members:
        await world.update(name, labels={"site": "oslo"})
    await world.start("oslo", {"tz": "oslo"}, rate=1, **OSLO)
    for number in range(6):
        await world.update(f"joiner{number}", labels={"site": "oslo"})

    working = asyncio.create_task(world.work("oslo", 60))
    while (await world.get("oslo")).state != "standing":
        assert not working.done()
        await asyncio.sleep(0.1)
    served = [name for name in members if world.desired()[name] == {"tz": "oslo"}]
    await working

    assert served == members


@in_world
async def test_a_device_that_leaves_during_the_last_stage_loses_its_defaults(world):
    for number in range(20):
        await world.update(f"d{number:02}", labels={"site": "oslo"})
    await world.start("oslo", {"psk": "secret"}, rate=1, **OSLO)
    working = asyncio.create_task(world.work("oslo", 10))
    await asyncio.sleep(3)
    assert world.desired()["d00"] == {"psk": "secret"}

    await world.update("d00", labels={"site": "bergen"})

    assert ((await working).state, world.desired()["d00"]) == ("running", {})


@in_world
async def test_a_device_that_leaves_does_not_wait_for_the_rate_of_those_that_join(world):
    await world.start("oslo", {"psk": "secret"}, rate=0.05, **OSLO)
    working = asyncio.create_task(world.work("oslo", 10))
    await asyncio.sleep(3)
    await world.update("d", labels={"site": "oslo"})
    await asyncio.sleep(1)
    assert world.desired()["d"] == {"psk": "secret"}

    await world.update("d", labels={"site": "bergen"})
    await working

    assert world.desired()["d"] == {}
