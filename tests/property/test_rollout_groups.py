"""What rollouts do to the members of groups, and how they judge them."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import pytest
from holdfast._shared.device_rules import DeviceRules, OwningTable
from holdfast._shared.documents import methods
from holdfast._shared.documents.groups import State
from holdfast._shared.job_keys import STATES
from holdfast.errors import HoldfastError, InvalidError, Reason
from holdfast.v1 import cache_pb2, devices_pb2

from tests.property.rollout_runs import DEADLINE_S, SOAK_S, Keys, World
from tests.property.rollout_steps import ALL, OSLO, answer, ended, heard_members, in_world, reset, set_schema

IN_OSLO = {"site": "oslo"}
STAGED = OSLO | {"canary_percent": 50}
VERDICTS = ("good", "bad", "unknown", "waiting", "overridden")


@pytest.fixture
def world() -> World:
    return World()


async def members(world, *names, **sections):
    for name in names:
        await world.update(name, labels=IN_OSLO, **sections)


async def stand(world, name, defaults, **plan):
    await world.start(name, defaults, **OSLO | plan)
    assert (await world.work(name)).state == "standing"


async def verdicts(world, name):
    return {it.device: it.verdict for it in (await world.call("Survey", name, outcomes=VERDICTS)).devices}


async def save(world, name, state):
    put = {"value": json.dumps(state).encode()}
    await world.jobs.ask(cache_pb2.Operation(key=f"{STATES}fleet/{name}".encode(), put=put))


# ---- a change that stands ----


@in_world
async def test_a_change_that_stands_rewrites_only_the_members_that_differ(world):
    await members(world, "stale", "synced")
    await members(world, "own", desired={"tz": "own"})
    await members(world, "full", desired={"locked": True})
    await world.start("it", {"tz": "oslo"}, **OSLO)
    await set_schema(world, {"not": {"required": ["tz", "locked"]}})
    await answer(world, ["synced"], tz="oslo")
    await heard_members(world, ["synced"])
    before = {name: await world.keys.read(name.encode()) for name in ("synced", "own")}
    assert (await verdicts(world, "it"))["stale"] == "waiting"

    found = await world.work("it")

    assert {name: await world.keys.read(name.encode()) for name in before} == before
    assert (world.desired()["stale"], world.desired()["full"]) == ({"tz": "oslo"}, {"locked": True})
    assert dict(found.counts) == {"pending": 1, "succeeded": 1, "overridden": 1, "refused": 1}
    assert await verdicts(world, "it") == {
        "stale": "unknown", "synced": "good", "own": "overridden", "full": "bad",
    }  # fmt: skip


@in_world
async def test_members_are_rewritten_at_the_rate_and_the_status_shows_how_far(world):
    await members(world, *(f"d{number:02}" for number in range(20)))
    await world.start("it", {"tz": "oslo"}, rate=2, **OSLO)

    early = await world.work("it", 4.9)

    assert (early.state, len(world.ever(tz="oslo"))) == ("running", 10)
    assert early.counts["waiting"] in (10, 11)
    assert dict((await world.work("it")).counts) == {"pending": 20}


@in_world
async def test_a_new_priority_alone_rewrites_the_members(world):
    await world.update("d", labels=IN_OSLO | {"is": "lamp"})
    await stand(world, "lamps", {"tz": "utc"}, selection={"labels": {"is": "lamp"}}, priority=1)
    await stand(world, "oslo", {"tz": "oslo"})

    await stand(world, "raised", {}, priority=2)

    assert world.history["d"] == [{}, {"tz": "utc"}, {"tz": "oslo"}]
    assert await verdicts(world, "lamps") == {"d": "overridden"}


@in_world
async def test_deleting_a_group_that_the_namespace_never_knew_rewrites_its_heirs(world):
    await members(world, "d", desired={"dim": 1})
    await world.update("other", desired={"dim": 2})
    await stand(world, "oslo", {"tz": "oslo"})
    world.group_store.groups = replace(world.group_store.groups, rules=())

    deleted = await world.groups("Delete", name="oslo")
    await world.work(deleted.difference.rollout.name)

    assert (world.desired(), world.writes["other"]) == ({"d": {"dim": 1}, "other": {"dim": 2}}, 1)


async def heir(world):
    """Returns once the device d has a value of the group oslo, which the namespace does not know."""
    await members(world, "d")
    await stand(world, "oslo", {"tz": "oslo"})
    world.group_store.groups = replace(world.group_store.groups, rules=())
    await world.sync("d")


@in_world
async def test_a_group_that_becomes_known_with_the_same_values_ends_the_problem_of_its_heirs(world):
    await heir(world)

    await stand(world, "again", {"tz": "oslo"}, group="oslo")

    request = devices_pb2.DevicesFindRequest(selection={"default_problems": True})
    assert not (await methods.UNARY["Find"](world.keys, request)).documents


@in_world
async def test_an_unknown_group_can_be_deleted_after_a_trial_of_its_name_was_undone(world):
    await heir(world)
    await world.start("again", {"tz": "rome"}, group="oslo", **STAGED)
    await world.change("again", "undo")
    await world.work("again")
    assert await world.sync("d") == {"tz": "oslo"}

    deleted = await world.groups("Delete", name="oslo")
    await world.work(deleted.difference.rollout.name)

    assert world.desired() == {"d": {}}


@in_world
async def test_a_member_of_a_followed_table_gets_no_default_before_its_row_also_after_a_rollout(world):
    world.keys.rules = DeviceRules(is_adopted=True, table=OwningTable("t", "job", "id", False, ""))
    await world.sync("d")
    await world.start("dim", {"dim": 1}, **ALL)
    await world.work("dim", for_s=1)
    await world.start("all", {"tz": "UTC"}, standing=True, **ALL)

    assert await world.sync("d") == {"dim": 1}


@in_world
async def test_a_removed_default_that_a_member_still_reports_is_not_good(world):
    await members(world, "keeps", "drops")
    await stand(world, "old", {"tz": "oslo", "hz": 50})
    await answer(world, ["keeps", "drops"], tz="oslo")
    await stand(world, "it", {"tz": None})
    await asyncio.sleep(1)

    await answer(world, ["drops"], tz="factory")
    await heard_members(world, ["keeps", "drops"])

    assert await verdicts(world, "it") == {"keeps": "unknown", "drops": "good"}


@in_world
async def test_an_undo_judges_members_that_have_no_trial_record(world):
    """One obeys, one goes on with the value, one hangs, and one has been off since before the change."""
    await members(world, *(names := ["obeys", "keeps", "hangs", "off"]))
    await stand(world, "old", {"tz": "old"})
    await answer(world, names, tz="old")
    await asyncio.sleep(100)
    await stand(world, "it", {"tz": "new"})
    await answer(world, names[:3], tz="new")
    await world.change("it", "undo")

    early = await world.work("it", 1)
    await answer(world, ["obeys"], tz="old")
    await heard_members(world, ["obeys"])
    late = await world.work("it")
    await asyncio.sleep(60)
    await answer(world, ["keeps"], tz="new")

    assert (early.state, dict(early.counts)) == ("undoing", {"reverting": 4})
    assert (late.state, world.desired()) == ("undone", {name: {"tz": "old"} for name in names})
    assert await verdicts(world, "it") == {
        "obeys": "good",
        "keeps": "bad",
        "hangs": "unknown",
        "off": "unknown",
    }


# ---- a change that is tried ----


@in_world
async def test_members_that_would_take_nothing_take_no_place_and_get_the_change_when_it_stands(world):
    await members(world, "own1", "own2", desired={"tz": "own"})
    await members(world, "plain1", "plain2")
    await world.start("it", {"tz": "oslo"}, **OSLO | {"canary_percent": 25})
    early = await world.work("it", 1)
    assert dict(early.counts) == {"pending": 1, "waiting": 1, "overridden": 2}
    world.devices = [asyncio.create_task(world.live(name)) for name in ("plain1", "plain2")]

    found = await world.work("it")
    await reset(world, "own1", "tz")

    assert (found.state, dict(found.counts)) == ("standing", {"succeeded": 2, "overridden": 2})
    assert world.ever(tz="oslo") == {"plain1", "plain2", "own1"}


@in_world
async def test_a_canary_that_loses_a_default_must_report_the_one_below(world):
    await members(world, "a", "b")
    await stand(world, "fleet", {"tz": "utc"}, selection={}, priority=-1)
    await stand(world, "oslo", {"tz": "oslo", "hz": 50})
    await answer(world, "ab", tz="oslo")
    await world.start("it", {"tz": None}, **STAGED)
    await world.work("it", 1)
    (canary,) = (name for name, settings in world.desired().items() if settings["tz"] == "utc")

    await answer(world, [canary], tz="oslo")

    assert (await world.work("it")).reason == "1 of 1 devices failed, more than 10 %"


@pytest.mark.parametrize("plan", [OSLO, STAGED], ids=["at once", "staged"])
@pytest.mark.parametrize(("values", "field"), [({"hz": 70}, "desired/hz"), ({"tz": None}, "desired/tz")])
@in_world
async def test_a_change_that_does_not_fit_a_member_does_not_start(world, plan, values, field):
    await members(world, "a", "b")
    await stand(world, "old", {"tz": "oslo", "dim": 1})
    await set_schema(world, {"required": ["tz"], "properties": {"hz": {"maximum": 60}}})

    with pytest.raises(InvalidError) as refused:
        await world.start("it", values, **plan)

    assert refused.value.field == field


@pytest.mark.parametrize("plan", [OSLO, STAGED], ids=["at once", "staged"])
@in_world
async def test_a_member_whose_defaults_are_already_withheld_blocks_no_change(world, plan):
    await set_schema(world, {"not": {"required": ["tz", "locked"]}})
    await stand(world, "old", {"tz": "old"})
    await members(world, "plain")
    await members(world, "full", desired={"locked": True})
    world.devices = [asyncio.create_task(world.live("plain"))]

    await stand(world, "it", {"tz": "new"}, **plan)

    assert world.desired() == {"plain": {"tz": "new"}, "full": {"locked": True}}
    assert (await verdicts(world, "it"))["full"] == "bad"


@in_world
async def test_an_abort_leaves_the_candidate_only_to_members_that_have_received_it(world):
    """A bridge has pushed it to one that may be asleep."""
    await members(world, "fetched", "pushed", "off")
    await stand(world, "old", {"tz": "old"})
    await world.start("it", {"tz": "new"}, standing=True, selection=OSLO["selection"], canary_devices=3)
    await world.work("it", 1)
    await world.sync("fetched")
    await methods.get(world.keys, devices_pb2.DevicesGetRequest(device="pushed", fetch=True, unasked=True))

    assert (await ended(world, "it", "abort")).state == "aborted"

    assert world.desired() == {"fetched": {"tz": "new"}, "pushed": {"tz": "old"}, "off": {"tz": "old"}}


@in_world
async def test_an_undo_during_the_canary_judges_only_the_canary(world):
    await members(world, "a", "b", reported={"tz": "factory"})
    await world.start("it", {"tz": "new"}, **STAGED)
    await world.work("it", 1)
    await answer(world, canary := list(world.ever(tz="new")), tz="new")
    world.devices = [asyncio.create_task(world.live(name)) for name in canary]

    found = await ended(world, "it", "undo")

    assert dict(found.counts) == {"undone": 1, "waiting": 1}
    assert world.desired()[canary[0]] == {"tz": "factory"}


@pytest.mark.slow
@in_world
async def test_a_change_that_no_member_has_kept_waits_until_one_tries_it(world):
    await members(world, "a", "b")
    await world.start("it", {"tz": "new"}, **STAGED)
    await world.work("it", 1)
    await members(world, "a", "b", desired={"tz": "own"})
    working = asyncio.create_task(world.work("it"))
    await asyncio.sleep(3 * DEADLINE_S)
    assert "no device has kept the change" in (await world.get("it")).problem

    (name,) = world.ever(tz="new")
    await reset(world, name, "tz")
    world.devices = [asyncio.create_task(world.live(name))]
    await asyncio.sleep(4 * SOAK_S)

    assert working.done()
    assert dict(working.result().counts) == {"succeeded": 1, "overridden": 1}


# ---- ordinary rollouts ----


@in_world
async def test_undoing_an_ordinary_rollout_uncovers_the_present_default_in_one_write(world):
    await members(world, "d", reported={"tz": "factory"})
    await stand(world, "old", {"tz": "old"})
    await answer(world, "d", tz="old")
    await world.start("it", {"tz": "own"}, **ALL)
    world.devices = [asyncio.create_task(world.live("d"))]
    await world.work("it")
    await stand(world, "new", {"tz": "new"})

    assert dict((await ended(world, "it", "undo")).counts) == {"undone": 1}
    await world.update("d", labels={"site": "none"})

    assert [each.get("tz") for each in world.history["d"]] == [None, "old", "own", "new", "factory"]


@pytest.mark.parametrize("report", [{}, {"tz": "factory"}])
@in_world
async def test_a_field_that_was_unset_gets_no_default_after_an_undo(world, report):
    await stand(world, "oslo", {"tz": "oslo"})
    await members(world, "d", desired={"tz": None}, reported=report)
    await world.start("it", {"tz": "own"}, **ALL)
    await world.work("it", 1)
    await world.sync("d")

    await ended(world, "it", "undo")
    await world.update("d", labels={"floor": "2"})

    assert world.history["d"] == [{}, {"tz": "own"}, report]


@in_world
async def test_a_fallback_ranks_below_a_group_unless_a_rollout_has_set_that_value(world):
    await members(world, "d", "again", reported={"tz": "factory"})
    world.devices = [asyncio.create_task(world.live(name)) for name in ("d", "again")]
    await asyncio.sleep(1)
    await world.start("it", {"tz": "own"}, **ALL)
    await world.work("it")
    await ended(world, "it", "undo")
    await world.start("again", {"tz": "factory"}, devices=["again"])
    await world.work("again")

    await stand(world, "oslo", {"tz": "oslo"})

    assert world.desired() == {"d": {"tz": "oslo"}, "again": {"tz": "factory"}}


# ---- older states and rules ----


@pytest.mark.parametrize("saved", [{"ended": "standing", "batch": ["d"], "action": "give"}, {}])
@in_world
async def test_a_state_of_0_7_0_continues_if_its_change_stands(world, saved):
    await members(world, "d", "e")
    await world.start("it", {"tz": "new"}, **STAGED)
    store = world.group_store
    (rule,) = store.groups.rules
    await store.write([rule.with_state(rule.changes[0].id, State.STANDING)])
    await save(world, "it", {"step": 4, "limit": 2, "counts": {"left": 1}, "given_when_judged": 1} | saved)

    found = await world.work("it", 5)

    assert (found.state, dict(found.counts)) == ("standing", {"pending": 2})


@in_world
async def test_a_group_is_not_touched_until_the_namespace_has_adopted_its_groups(world):
    await members(world, "d")
    await world.start("it", {"tz": "new"}, **OSLO)
    world.group_store.groups = replace(world.group_store.groups, is_adopted=False)

    with pytest.raises(HoldfastError, match="--finalize") as refused:
        await world.work("it")

    assert (refused.value.reason, world.desired()) == (Reason.BUSY, {"d": {}})


@in_world
async def test_a_shard_that_lacks_the_change_refuses_the_step(world, monkeypatch):
    await members(world, "d")
    before = world.group_store.groups
    await world.start("it", {"tz": "new"}, **OSLO)
    with monkeypatch.context() as patch:
        patch.setattr(Keys, "groups", before)
        with pytest.raises(HoldfastError) as refused:
            await world.work("it")

    assert refused.value.reason is Reason.LAGGING
    assert ((await world.work("it")).state, world.desired()) == ("standing", {"d": {"tz": "new"}})
