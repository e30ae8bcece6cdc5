"""Who decides a setting: a device's own value, or else its group's default."""

from __future__ import annotations

import json
from collections import Counter
from unittest import mock

import pytest
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents import listing, methods
from holdfast._shared.documents.marks import MARKS_MAX
from holdfast.v1 import devices_pb2
from holdfast_node.rollouts import selecting
from holdfast_node.v1.rollout_search_pb2 import RolloutSearch

from tests.property import settings_runs
from tests.property.rollout_runs import Keys, World
from tests.property.rollout_steps import ALL, OSLO, ended, in_world, reset, row, set_schema

ROME = OSLO | {"selection": {"labels": {"site": "rome"}}}
IN_OSLO = {"site": "oslo"}


@pytest.fixture
def world():
    return World()


@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 20), marks=pytest.mark.slow)], ids=str)
def test_firmware_runs_what_the_model_predicts(seeds):
    steps = sum(map(settings_runs.run, seeds), Counter())

    assert min(steps[kind] for kind in ("row", "reset", "move", "group", "fetch", "undo")) > 0


async def group(world, name="oslo", plan=OSLO, **defaults):
    """No worker runs. Members get the defaults with their next write."""
    await world.start(name, defaults, **plan)
    for device in list(world.history):
        await world.sync(device)


@in_world
async def test_the_write_that_removes_an_own_value_gives_the_default(world):
    """The device had its own value before the group had a default."""
    await row(world, "d", 1, {"tz": "own", "dim": 1}, IN_OSLO)
    await group(world, tz="oslo")

    await row(world, "d", 2, {"dim": 1})
    await row(world, "d", 2, {"dim": 1})
    await world.update("d", desired={"tz": None})
    await reset(world, "d", "tz")

    own, default = {"tz": "own", "dim": 1}, {"tz": "oslo", "dim": 1}
    assert (world.history["d"], world.writes["d"]) == ([own, default, {"dim": 1}, default], 4)


@in_world
async def test_a_row_that_moves_a_device_and_drops_its_value_gives_it_no_default_of_the_old_group(world):
    """Firmware that merges deltas would keep such a value."""
    await row(world, "d", 1, {"tz": "own"}, IN_OSLO)
    await group(world, tz="oslo")

    await row(world, "d", 2, {"dim": 1}, {"site": "rome"})
    await world.update("d", labels=IN_OSLO)

    assert world.history["d"] == [{"tz": "own"}, {"dim": 1}, {"dim": 1, "tz": "oslo"}]


@in_world
async def test_a_deleted_row_gets_no_default_or_rollout_but_a_live_one_does(world):
    for name in ("deleted", "live"):
        await world.update(name, labels=IN_OSLO)
        await row(world, name, 1, {}, live=name == "live")
    await row(world, "labelled", 1, {"dim": None}, IN_OSLO)
    await group(world, tz="oslo")

    assert (await world.start("dim", {"dim": 1}, **ALL)).total == 2
    await world.work("dim", 2)

    assert world.desired() == {"deleted": {}} | {it: {"tz": "oslo", "dim": 1} for it in ("live", "labelled")}


@in_world
async def test_a_default_in_its_canary_stage_does_not_lie_in_wait(world):
    """Or dropping a column would give it to all devices at once."""
    for number in range(6):
        await row(world, f"d{number}", 1, {"tz": "own"} if number > 1 else {"dim": 1}, IN_OSLO)
    await world.start("oslo", {"tz": "bad"}, standing=True, selection=OSLO["selection"], canary_devices=1)
    await world.work("oslo", 2)

    for number in range(6):
        await row(world, f"d{number}", 2, {"dim": 1})
    await world.work("oslo", 2)

    assert len(world.ever(tz="bad")) == 1


@in_world
async def test_a_device_that_acknowledges_its_own_value_by_clearing_it_gets_no_default(world):
    await world.update("d", desired={"tz": "own"}, labels=IN_OSLO)
    await group(world, tz="oslo")

    acknowledgement = {"desired": '{"tz":null}', "reported": '{"tz":"own"}', "from_device": True}
    await methods.write(world.keys, devices_pb2.DevicesUpdateRequest(device="d", **acknowledgement))
    await reset(world, "d", "other")

    assert not world.ever(tz="oslo")


@pytest.mark.parametrize(("has_bridge", "after"), [(False, {"dim": 1}), (True, {"dim": 1, "tz": "factory"})])
@in_world
async def test_a_row_decides_after_an_undo_unless_mqtt_needs_a_value(world, has_bridge, after, monkeypatch):
    monkeypatch.setattr(Keys, "rules", DeviceRules(keeps_versions=has_bridge))
    await row(world, "d", 1, {"dim": 1}, IN_OSLO)
    await world.sync("d", {"tz": "factory"})
    await group(world, tz="oslo")
    await world.sync("d")

    await ended(world, "oslo", "undo")

    assert world.desired() == {"d": after}


@in_world
async def test_a_search_tells_the_shards_of_0_7_0_that_documents_have_seals(world):
    await group(world, tz="oslo")

    with mock.patch.object(selecting, "Walk", wraps=selecting.Walk) as walk:
        await world.outcomes("oslo")

    query = walk.call_args.args[1]
    assert RolloutSearch.FromString(query.rollout).home.seals


@in_world
async def test_an_import_of_a_row_keeps_the_defaults_and_a_newer_row(world):
    async def imported(version, **values):
        document = {"row_version": version, "desired": {"json": json.dumps(values)}}
        request = devices_pb2.DevicesImportRequest(device="d", document=document, overwrite=True)
        response = await methods.write(world.keys, request)
        return response.Result.Name(response.result)

    await row(world, "d", 5, {"dim": 5}, IN_OSLO)
    await group(world, tz="oslo")

    results = [await imported(4, dim=4), await imported(5, dim=5), await imported(6, dim=6)]

    assert results == ["RESULT_KEPT", "RESULT_UNCHANGED", "RESULT_REPLACED"]
    assert (await row(world, "d", 5, {"dim": 5})).superseded
    assert world.desired() == {"d": {"dim": 6, "tz": "oslo"}}


@in_world
async def test_a_patch_that_replaces_a_value_with_an_object_gives_the_defaults_in_it(world):
    await world.update("d", desired={"net": "off"}, labels=IN_OSLO)
    await group(world, net={"mtu": 1})

    await world.update("d", desired={"net": {"dns": 2}})

    assert world.desired() == {"d": {"net": {"dns": 2, "mtu": 1}}}


@pytest.mark.parametrize("schema", [{}, {"oneOf": [{"required": ["wifi"]}, {"required": ["lte"]}]}])
@in_world
async def test_a_move_between_groups_is_one_write(world, schema):
    """Also if the schema would refuse the defaults of both groups, and of neither."""
    await world.update("d", labels=IN_OSLO)
    await group(world, wifi=1, hz=50)
    await group(world, "rome", ROME, lte=1, hz=50)
    await set_schema(world, schema)

    await world.update("d", labels={"site": "rome"})

    assert world.history["d"][1:] == [{"wifi": 1, "hz": 50}, {"lte": 1, "hz": 50}]


@in_world
async def test_a_device_may_be_in_more_groups_than_it_has_marks(world):
    names = [f"g{number}" for number in range(MARKS_MAX + 1)]
    for name in names:
        await group(world, name, OSLO | {"selection": {"labels": {name: "yes"}}}, **{name: 1})

    await world.update("d", labels=dict.fromkeys(names, "yes"))

    assert world.desired() == {"d": dict.fromkeys(names, 1)}


@in_world
async def test_an_unset_below_a_plain_default_leaves_the_fields_beside_it(world):
    await world.update("d", labels=IN_OSLO | {"is": "lamp"})
    await group(world, net="off")
    await group(
        world, "lamps", OSLO | {"selection": {"labels": {"is": "lamp"}}, "priority": 1}, net={"dns": 1}
    )

    await world.update("d", desired={"net": {"mtu": None}})

    assert world.desired() == {"d": {"net": {"dns": 1}}}


@in_world
async def test_the_undo_of_an_earlier_removal_does_not_bring_a_deleted_group_back(world):
    await world.update("d", labels=IN_OSLO)
    await group(world, tz="oslo", pin=1234)
    await group(world, "no-pin", pin=None)
    await world.groups("Delete", name="oslo")

    await world.change("no-pin", "undo")

    assert await world.sync("d") == {}


@in_world
async def test_an_export_tells_a_row_that_a_reset_has_emptied_from_a_deleted_one(world):
    """Or the device would get no default or rollout after an import."""
    await row(world, "deleted", 1, {})
    await row(world, "reset", 1, {"dim": 1})
    await reset(world, "reset", "dim")

    page = await listing.find(world.keys, devices_pb2.DevicesFindRequest(as_export=True))

    assert [json.loads(line).get("row_deleted") for line in page.exported] == [True, False]


@in_world
async def test_an_unset_object_stays_without_defaults_when_it_gets_a_field(world):
    await world.update("d", labels=IN_OSLO)
    await group(world, net="off")
    await world.update("d", desired={"net": None})
    await group(world, "dns", net={"dns": 1})

    await world.update("d", desired={"net": {"mtu": 2}})
    await world.update("d", desired={"dim": 3})

    assert world.desired() == {"d": {"net": {"mtu": 2}, "dim": 3}}
