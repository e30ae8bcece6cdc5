"""Who decides a setting: a device's own value, or else its group's default."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from unittest import mock

import pytest
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents import methods
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.marks import MARKS_MAX
from holdfast.v1 import cache_pb2, devices_pb2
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

    assert min(steps[kind] for kind in ("new_row", "reset", "move", "group")) > 0


async def group(world, name="oslo", plan=OSLO, **defaults):
    await world.start(name, defaults, **plan)
    await world.work(name, 2)


@in_world
async def test_the_write_that_removes_an_own_value_gives_the_default(world):
    """No worker runs meanwhile, and the device had its own value before the group had a default."""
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
    """No worker runs meanwhile. Firmware that merges deltas would keep such a value."""
    await row(world, "d", 1, {"tz": "own"}, IN_OSLO)
    await group(world, tz="oslo")

    await row(world, "d", 2, {"dim": 1}, {"site": "rome"})
    await world.update("d", labels=IN_OSLO)

    assert world.history["d"] == [{"tz": "own"}, {"dim": 1}, {"dim": 1, "tz": "oslo"}]


@pytest.mark.parametrize("order", [("oslo", "rome"), ("rome", "oslo")])
@pytest.mark.parametrize("required", [[], ["tz"]])
@in_world
async def test_a_move_between_groups_is_one_write(world, order, required):
    """Whichever worker sees it first, and also if the schema would refuse the state between the two."""
    await world.update("d", labels=IN_OSLO)
    await group(world, tz="oslo", hz=50, cold=True)
    await group(world, "rome", ROME, tz="rome", hz=50)
    await set_schema(world, {"required": required})
    point = (await methods.write(world.keys, devices_pb2.DevicesSyncRequest(device="d"))).point

    await world.update("d", labels={"site": "rome"})
    for name in (*order, *order):
        await world.work(name, 2)

    missed = await methods.write(world.keys, devices_pb2.DevicesSyncRequest(device="d", since=point))
    assert json.loads(missed.patch) == {"tz": "rome", "cold": None}
    assert world.history["d"][1:] == [{"tz": "oslo", "hz": 50, "cold": True}, {"tz": "rome", "hz": 50}]


@in_world
async def test_a_device_that_changes_two_groups_at_once_loses_no_setting_in_between(world):
    plans = {
        f"{label}-{value}": (label, OSLO | {"selection": {"labels": {label: value}}})
        for label in ("site", "kind")
        for value in "ab"
    }
    await world.update("d", labels={"site": "a", "kind": "a"})
    for name, (field, plan) in plans.items():
        await group(world, name, plan, **{field: name})
    moved = len(world.history["d"])

    await world.update("d", labels={"site": "b", "kind": "b"})
    for name in plans:
        await world.work(name, 2)

    assert {len(settings) for settings in world.history["d"][moved:]} == {2}
    assert world.desired()["d"] == {"site": "site-b", "kind": "kind-b"}


@in_world
async def test_a_device_does_not_wait_for_a_group_that_would_refuse_it(world):
    await world.update("d", labels=IN_OSLO)
    await group(world, tz="oslo")
    await group(world, "rome", ROME, tz="rome")
    await set_schema(world, {"properties": {"tz": {"const": "oslo"}}})

    await world.update("d", labels={"site": "rome"})
    await world.work("oslo", 2)

    assert world.desired() == {"d": {}}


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
async def test_a_row_that_is_inserted_again_has_no_default_of_an_ended_group(world):
    await row(world, "d", 1, {"dim": 1}, IN_OSLO)
    await group(world, tz="oslo")
    await world.sync("d")
    await ended(world, "oslo", "abort")

    await row(world, "d", 2, {})
    await row(world, "d", 3, {"dim": 3})

    assert world.desired() == {"d": {"dim": 3}}


@in_world
async def test_a_device_that_the_schema_keeps_in_its_group_is_listed_with_the_reason(world):
    await world.update("d", labels=IN_OSLO)
    await group(world, tz="oslo")
    await set_schema(world, {"required": ["tz"]})

    await world.update("d", labels={"site": "none"})
    await world.work("oslo", 2)

    assert "is a required property" in (await world.outcomes("oslo", "left"))["d"]


@in_world
async def test_an_abort_keeps_a_covered_default_from_the_device(world):
    """The rollout may have aborted because that value is bad."""
    await world.update("d", desired={"tz": "own"}, labels=IN_OSLO)
    await world.update("uncovered", desired={"tz": "own"}, labels=IN_OSLO)
    await group(world, tz="bad", hz=50)
    for name in ("d", "uncovered"):
        await world.sync(name, await world.sync(name))
    await reset(world, "uncovered", "tz")

    await ended(world, "oslo", "abort")
    await reset(world, "d", "tz")

    assert world.desired() == {"d": {"hz": 50}, "uncovered": {"hz": 50}}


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
async def test_of_two_groups_the_older_gives_the_default_after_a_reset(world):
    lamps = OSLO | {"selection": {"labels": {"is": "lamp"}}}
    await group(world, tz="oslo")
    await group(world, "lamps", lamps, tz="utc", dim=1)
    await world.update("d", desired={"tz": "own"}, labels=IN_OSLO | {"is": "lamp"})
    for name in ("oslo", "lamps"):
        await world.work(name, 2)

    await reset(world, "d", "tz")

    assert world.desired() == {"d": {"tz": "oslo", "dim": 1}}


@in_world
async def test_a_device_that_acknowledges_its_own_value_by_clearing_it_gets_no_default(world):
    await world.update("d", desired={"tz": "own"}, labels=IN_OSLO)
    await group(world, tz="oslo")

    acknowledgement = {"desired": '{"tz":null}', "reported": '{"tz":"own"}', "from_device": True}
    await methods.write(world.keys, devices_pb2.DevicesUpdateRequest(device="d", **acknowledgement))
    await reset(world, "d", "other")
    await world.work("oslo", 2)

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


async def store_old_mark(world, device, fields):
    """Makes a device's mark one without `covered`, `knows_unsets` and `labels`, as 0.6.0 stored it."""
    value, revision = await world.keys.read(device.encode())
    document = Document(device, value, revision, world.keys.now_ms, world.keys.home)
    (mark,) = document.record.marks
    for name in ("covered", "knows_unsets", "labels", "unproven"):
        mark.ClearField(name)
    mark.fields = fields
    swap = {"revision": revision, "value": document.encoded(), "ends_with_revision": True}
    await world.keys.ask(cache_pb2.Operation(key=device.encode(), compare_and_set=swap))


@in_world
async def test_documents_with_the_marks_of_0_6_0_keep_their_settings_and_learn_their_defaults(world):
    for name in ("own", "unset", "unset before"):
        await world.update(name, desired={"tz": "own"} if name != "unset" else {}, labels=IN_OSLO)
    await group(world, tz="oslo", hz=50)
    for name in ("unset", "unset before"):
        await world.update(name, desired={"tz": None})
    await store_old_mark(world, "own", '[[["hz"],1,null,0]]')
    await store_old_mark(world, "unset", '[[["tz"],1,null,1],[["hz"],1,null,0]]')
    await store_old_mark(world, "unset before", '[[["hz"],1,null,0]]')
    before = world.desired()

    await world.work("oslo", 2)
    assert world.desired() == before

    for name in before:
        await reset(world, name, "tz")
    assert world.desired() == {name: {"tz": "oslo", "hz": 50} for name in before}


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
async def test_a_default_that_is_uncovered_gets_a_deadline_only_when_it_is_fetched(world):
    """The device has long been good, and is offline when its row changes."""
    await row(world, "d", 1, {"tz": "own"}, IN_OSLO)
    await group(world, tz="oslo", hz=50)
    await world.sync("d", await world.sync("d"))
    await asyncio.sleep(100)

    await row(world, "d", 2, {}, live=True)
    assert dict((await world.work("oslo", 100)).counts) == {"pending": 1}

    await world.sync("d")
    assert (await world.work("oslo", 100)).state == "aborted"


@pytest.mark.parametrize("order", [("oslo", "rome"), ("rome", "oslo")])
@in_world
async def test_a_device_moves_although_the_schema_forbids_the_defaults_of_both_groups_together(world, order):
    await world.update("d", labels=IN_OSLO)
    await group(world, wifi=1)
    await group(world, "rome", ROME, lte=1)
    await set_schema(world, {"oneOf": [{"required": ["wifi"]}, {"required": ["lte"]}]})

    await world.update("d", labels={"site": "rome"})
    for name in order:
        await world.work(name, 2)

    assert world.history["d"][1:] == [{"wifi": 1}, {"lte": 1}]


@in_world
async def test_a_patch_that_replaces_a_value_with_an_object_uncovers_the_defaults_in_it(world):
    await world.update("d", desired={"net": "off"}, labels=IN_OSLO)
    await group(world, net={"mtu": 1})

    await world.update("d", desired={"net": {"dns": 2}})

    assert world.desired() == {"d": {"net": {"dns": 2, "mtu": 1}}}


@pytest.mark.slow
@in_world
async def test_more_groups_than_a_document_has_marks_do_not_evict_each_other_for_ever(world):
    await world.update("d", labels=IN_OSLO)
    names = [f"g{number}" for number in range(MARKS_MAX + 1)]
    for name in names:
        await group(world, name, **{name: 1})
    revision = world.keys.store.revision

    for name in names:
        await world.work(name, 1)

    assert (world.keys.store.revision, world.desired()["d"]) == (revision, dict.fromkeys(names, 1))
