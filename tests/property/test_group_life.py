"""A standing rollout's job and its group's rule end in line, wherever a call dies and whatever races."""

from __future__ import annotations

import asyncio
import json
from contextlib import contextmanager, nullcontext

import pytest
from holdfast import HoldfastError, InvalidError
from holdfast._shared.documents import methods
from holdfast._shared.documents.groups import CHANGES_MAX
from holdfast._shared.documents.patches import FIELDS_MAX
from holdfast._shared.job_keys import PARTS, STATES
from holdfast._shared.rollouts import START_MS
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2, devices_pb2
from holdfast_node.rollouts.records import Records

from tests.property.rollout_runs import World
from tests.property.rollout_steps import answer, ended, heard, in_world, set_schema, spread

AT_ONCE = {"canary_percent": 100}
OSLO = {"standing": True, "selection": {"labels": {"site": "oslo"}}}
LAMPS = ["lamp-1", "lamp-2", "lamp-3"]


class DiedError(Exception):
    """The node that served the call has died."""


@pytest.fixture
def world():
    return World()


async def oslo(world, **own):
    for name in LAMPS:
        await world.update(name, desired={"on": True, **own}, labels={"site": "oslo"})


@contextmanager
def dying(owner, method, *, at=1, after=False):
    """Lets the call that makes this use of a method die, before or after the method has had its effect."""
    proceed, uses = getattr(owner, method), []

    async def use(*given):
        uses.append(given)
        result = await proceed(*given) if after or len(uses) != at else None
        if len(uses) == at:
            raise DiedError
        return result

    setattr(owner, method, use)
    try:
        with pytest.raises(DiedError):
            yield
    finally:
        delattr(owner, method)


async def values(world):
    return {each.name: json.loads(each.values) for each in (await world.groups("List")).groups}


async def rollouts(world):
    return await Records(world.jobs, "fleet").listed(0)


async def save(world, name, **state):
    """Saves a state as a worker would."""
    value = json.dumps({"limit": 3, "counts": {}, **state}).encode()
    await world.jobs.ask(cache_pb2.Operation(key=f"{STATES}fleet/{name}".encode(), put={"value": value}))


async def delete_job(world, name):
    for part in PARTS:
        await world.jobs.ask(cache_pb2.Operation(key=f"{part}fleet/{name}".encode(), delete={}))


async def refusal(call):
    with pytest.raises(InvalidError) as raised:
        await call
    return raised.value


def group(name, given, **fields):
    return {"name": name, "values": json.dumps(given), "selection": {"labels": {"site": name}}, **fields}


async def apply(world, *groups, **fields):
    return await world.groups("Apply", groups=groups, **{"stages": AT_ONCE, **fields})


# ---- starting ----


@in_world
async def test_a_rollout_without_members_stands_without_a_worker_and_the_next_changes_its_group(world):
    first = await world.start("oslo", {"tz": "CET", "pin": 1}, **OSLO)
    second = await world.start("next", {"tz": "UTC", "pin": None}, **OSLO)
    await oslo(world)

    assert (first.state, first.stands, second.plan.group) == ("standing", True, "oslo")
    assert ((await world.get("next")).state, (await world.get("next")).problem) == ("standing", "")
    assert await world.sync("lamp-1") == {"on": True, "tz": "UTC"}


@in_world
async def test_a_device_that_joins_during_the_start_is_left_to_the_worker(world):
    write = world.group_store.write

    async def join_first(edited):
        await oslo(world)
        return await write(edited)

    world.group_store.write = join_first
    assert (await world.start("oslo", {"tz": "CET"}, **OSLO)).state == "running"

    assert (await world.work("oslo")).state == "standing"
    assert world.ever(tz="CET") == set(LAMPS)


@pytest.mark.parametrize("after", [False, True], ids=["before the edit", "after the edit"])
@in_world
async def test_a_retry_completes_a_start_that_died(world, after):
    await oslo(world)
    plan = {"desired": '{"tz":"CET"}', **OSLO, **AT_ONCE}
    with dying(world.group_store, "write", after=after):
        await world.call("Start", "oslo", plan=plan, request_id="once")
    assert "start has not finished" in (await world.get("oslo")).problem

    retried = (await world.call("Start", "oslo", plan=plan, request_id="once")).rollout

    assert retried.stands
    assert len(world.group_store.groups.by_name["oslo"].changes) == 1
    assert await world.sync("lamp-1") == {"on": True, "tz": "CET"}


@pytest.mark.parametrize(("after", "state"), [(False, "aborted"), (True, "standing")])
@in_world
async def test_a_start_that_died_ends_by_itself_as_the_rule_has_it(world, after, state):
    await oslo(world)
    with dying(world.group_store, "write", after=after):
        await world.start("oslo", {"tz": "CET"}, **OSLO, **AT_ONCE)
    if not after:
        with pytest.raises(HoldfastError) as raised:
            await world.outcomes("oslo")
        assert raised.value.reason is Reason.BUSY
    await asyncio.sleep(START_MS / 1000)

    await world.outcomes("oslo")
    ended = await world.work("oslo")

    assert (ended.state, ended.stands, "interrupted" in ended.reason) == (state, after, not after)
    assert world.ever(tz="CET") == (set(LAMPS) if after else set())


@in_world
async def test_starts_that_race_on_one_selection_share_a_group_unless_they_overlap(world):
    await oslo(world)
    patches = {"a": {"tz": "CET"}, "b": {"pin": 1}, "c": {"tz": "UTC"}}

    outcomes = await asyncio.gather(
        *(world.start(name, patch, **OSLO) for name, patch in patches.items()), return_exceptions=True
    )

    assert [getattr(each, "field", "") for each in outcomes] == ["", "", "overlap"]
    (shown,) = (await world.groups("List")).groups
    assert {each.rollout for each in shown.candidates} == {"a", "b"}
    assert {each.name for each in (await rollouts(world))} == {"a", "b"}


@in_world
async def test_of_two_groups_that_race_for_a_field_at_one_priority_one_is_refused(world):
    everyone = {"standing": True, "selection": {"prefix": "lamp-"}}
    await oslo(world)

    outcomes = await asyncio.gather(
        world.start("a", {"tz": "CET"}, **OSLO, **AT_ONCE),
        world.start("b", {"tz": "UTC"}, **everyone, **AT_ONCE),
        return_exceptions=True,
    )

    assert sorted(getattr(each, "field", "") for each in outcomes) == ["", "overlap"]
    assert len(await values(world)) == 1


# ---- refusals ----


@in_world
async def test_a_tie_is_refused_by_nested_selections_or_by_a_member_and_a_priority_settles_it(world):
    await world.start("oslo", {"tz": {"name": "CET"}}, **OSLO)
    nested = await refusal(world.start("all", {"tz": "UTC"}, standing=True))
    await world.start("lamps", {"tz": "EET"}, standing=True, selection={"prefix": "lamp-"})
    await oslo(world)
    crossing = {"standing": True, "selection": {"prefix": "lamp-1", "labels": {"site": "oslo"}}}
    await world.start("more", {"pin": 1}, **OSLO, **AT_ONCE)
    by_member = await refusal(world.start("pin", {"pin": 2}, standing=True, selection={"prefix": "lamp-"}))

    assert (nested.field, by_member.field) == ("overlap", "overlap")
    assert "--priority" in nested.message
    assert "'lamp-" in by_member.message
    await world.start("tie", {"tz": "WET"}, standing=True, selection={"prefix": "lamp-"}, **AT_ONCE)
    await world.start("one", {"pin": 2}, priority=1, **crossing, **AT_ONCE)
    assert await world.sync("lamp-1") == {"on": True, "tz": {"name": "CET"}, "pin": 2}


@pytest.mark.parametrize(
    ("desired", "plan", "field"),
    [
        ({"on": False}, OSLO, "canary"),
        ({"pin": "text"}, OSLO, "desired/pin"),
        ({"pin": "text"}, OSLO | AT_ONCE, "desired/pin"),
        ({"pin": 1}, OSLO | {"priority": 3}, "priority"),
        ({"pin": 1}, OSLO | {"group": "other"}, "group"),
        ({"pin": 1}, {"standing": True, "selection": {"prefix": "x"}, "group": "oslo"}, "group"),
        ({"pin": None}, {"standing": True, "selection": {"prefix": "x"}}, "desired"),
        ({}, OSLO, "desired"),
        ({"pin": 1}, {"priority": 1}, "standing"),
    ],
)
@in_world
async def test_a_refused_start_stores_nothing(world, desired, plan, field):
    await world.start("oslo", {"tz": "CET"}, **OSLO)
    await oslo(world)
    await set_schema(world, {"properties": {"pin": {"type": "integer"}}})
    before = world.group_store.groups, world.jobs.store.revision

    assert (await refusal(world.start("it", desired, **plan))).field == field
    assert (world.group_store.groups, world.jobs.store.revision) == before


@pytest.mark.parametrize("stages", [{}, AT_ONCE], ids=["staged", "at once"])
@in_world
async def test_a_member_whose_defaults_are_already_withheld_stops_no_change(world, stages):
    await world.start("oslo", {"tz": "CET"}, **OSLO)
    await oslo(world)
    await world.update("full", desired={f"f{it}": it for it in range(FIELDS_MAX)}, labels={"site": "oslo"})

    assert (await world.start("next", {"tz": "UTC"}, **OSLO, **stages)).total == 4


@in_world
async def test_an_ordinary_rollout_may_cover_a_resting_group_but_not_one_in_its_stages(world):
    await world.start("oslo", {"tz": "CET"}, **OSLO)
    await oslo(world)
    await world.start("pin", {"pin": 1}, **OSLO)

    assert (await world.start("own", {"tz": "UTC"})).state == "running"
    assert (await refusal(world.start("own-pin", {"pin": 2}))).field == "overlap"
    assert (await refusal(world.start("staged", {"tz": "EET"}, **OSLO))).field == "overlap"


NO_MEMBERS = {
    "properties": {"pin": {"type": "integer"}, "net": {"type": "object", "required": ["ssid"]}, "hz": {}},
    "patternProperties": {"^dns": {"items": {"pattern": "^[0-9.]+$"}}},
    "additionalProperties": False,
    "required": ["hz"],
    "if": {"required": ["hz"]},
    "else": {"properties": {"pin": {"maximum": 5}}},
}


@pytest.mark.parametrize(
    ("given", "field"),
    [
        ({"pin": "text"}, "desired/pin"),
        ({"pin": {"a": 1}}, "desired/pin"),
        ({"dns": ["1.1", "x"]}, "desired/dns/1"),
        ({"pni": 1}, "desired/pni"),
    ],
)
@in_world
async def test_a_group_without_members_refuses_a_value_that_no_device_could_have(world, given, field):
    await set_schema(world, NO_MEMBERS)

    for start in (world.start("oslo", given, **OSLO), apply(world, group("oslo", given), dry_run=True)):
        problem = await refusal(start)
        assert (problem.field, "group oslo" in problem.message) == (field, True)
    assert await values(world) == {}


@in_world
async def test_a_group_without_members_takes_values_that_depend_on_the_other_settings(world):
    await set_schema(world, NO_MEMBERS)

    assert (await world.start("oslo", {"pin": 9, "net": {"mtu": 1}, "gone": {"a": None}}, **OSLO)).stands


# ---- ending ----


@pytest.mark.parametrize("cause", ["schema", "limit"])
@in_world
async def test_an_undo_withholds_a_default_that_does_not_fit_the_restored_value(world, cause):
    big = "x" * 40_000
    await world.update("lamp", desired={"mode": big}, labels={"site": "oslo"})
    await spread(world, "it", {"mode": "new"})
    await apply(world, group("oslo", {"extra": big if cause == "limit" else 1, "psk": "secret"}))
    assert "extra" in await world.sync("lamp")
    if cause == "schema":
        await set_schema(world, {"dependentSchemas": {"extra": {"properties": {"mode": {"const": "new"}}}}})

    assert "refused" not in (await ended(world, "it", "undo")).counts

    assert world.desired()["lamp"] == await world.sync("lamp") == {"mode": big, "psk": "secret"}
    await world.update("lamp", desired={"mode": "new"})
    assert "extra" in await world.sync("lamp")


@in_world
async def test_a_rollout_that_stands_has_present_counts_unless_its_group_is_large(world, monkeypatch):
    await apply(world, group("oslo", {"tz": "CET"}))
    await oslo(world)
    await answer(world, LAMPS[:2], tz="CET")
    await heard(world, LAMPS[:2], 61)  # the default soak time

    present = await world.get("oslo-1")
    assert (present.recounted, present.counts) == (True, {"succeeded": 2, "pending": 1})
    assert (present.verdicts["good"], present.verdicts["unknown"]) == (2, 1)

    await world.update("lamp-4", desired={"on": True})
    monkeypatch.setattr("holdfast_node.rollouts.selecting.SURVEY_KEYS", 1)
    assert (await world.get("oslo-1")).recounted
    await world.update("lamp-5", labels={"site": "oslo"})
    grown = await world.get("oslo-1")
    assert (grown.total, sum(grown.counts.values())) == (4, 4)
    for limit in ("DEVICES_MAX", "SCANS_MAX", "TIMEOUT_S"):
        with monkeypatch.context() as patch:
            patch.setattr(f"holdfast_node.rollouts.recount.{limit}", 0)
            at_its_end = await world.get("oslo-1")
        assert (at_its_end.state, at_its_end.recounted, at_its_end.counts) == ("standing", False, {})


@pytest.mark.parametrize("action", ["abort", "undo"])
@in_world
async def test_the_job_follows_a_rule_whose_call_died(world, action):
    await oslo(world)
    await world.start("oslo", {"tz": "CET"}, canary_devices=3, **OSLO)
    await world.work("oslo", 1)
    with dying(world.group_store, "confirm"):
        await world.change("oslo", action)

    assert await world.sync("lamp-1") == {"on": True}
    await world.outcomes("oslo")
    assert (await world.work("oslo")).state == {"abort": "aborted", "undo": "undone"}[action]


@pytest.mark.parametrize("is_promoted", [False, True])
@pytest.mark.parametrize("action", ["abort", "undo"])
@in_world
async def test_an_abort_loses_against_a_promotion_that_came_first_and_an_undo_never(
    world, action, is_promoted
):
    await oslo(world)
    await world.start("oslo", {"tz": "CET"}, **OSLO)
    await save(world, "oslo", passed=True)
    if is_promoted:
        await world.outcomes("oslo")
    stands = is_promoted and action == "abort"

    assert (await world.change("oslo", action)).stands == stands
    assert ("tz" in await world.sync("lamp-1")) == stands
    assert ((await world.work("oslo")).state == "standing") == stands
    assert ("tz" in await world.sync("lamp-2")) == stands


@in_world
async def test_an_automatic_abort_reaches_the_rule_and_keeps_its_reason(world):
    await oslo(world)
    await world.start("oslo", {"tz": "CET"}, canary_devices=3, **OSLO)
    await world.work("oslo", 1)
    await answer(world, LAMPS[:2], tz="refused")

    ended = await world.work("oslo")

    assert (ended.state, bool(ended.reason)) == ("aborted", True)
    assert [("tz" in await world.sync(name)) for name in LAMPS] == [True, True, False]


@in_world
async def test_a_name_that_is_used_again_does_not_keep_the_first_change_on_trial(world):
    await oslo(world)
    await world.start("oslo", {"tz": "CET"}, canary_devices=3, **OSLO)
    await world.work("oslo", 1)
    await delete_job(world, "oslo")

    await world.start("oslo", {"tz": "UTC"}, **OSLO)

    (shown,) = (await world.groups("List")).groups
    assert [each.aborted for each in shown.candidates] == [True, False]
    assert await world.sync("lamp-1") == {"on": True}


@in_world
async def test_a_job_whose_trial_the_restored_rules_lack_is_aborted(world):
    await oslo(world)
    backup = world.group_store.groups
    await world.start("oslo", {"tz": "CET"}, **OSLO)
    world.group_store.groups = backup

    await world.outcomes("oslo")

    assert "restore" in (await world.get("oslo")).reason
    assert (await world.work("oslo")).state == "aborted"


@in_world
async def test_the_undo_of_a_forgotten_change_is_refused_and_its_abort_changes_nothing(world):
    for number in range(CHANGES_MAX + 1):
        await world.start(f"r{number}", {f"f{number}": number}, **OSLO)

    assert "--standing" in (await refusal(world.change("r0", "undo"))).message
    assert (await world.change("r0", "abort")).state == "standing"
    await world.change("r1", "undo")
    assert {"f0", "f1"} & (await values(world))["r0"].keys() == {"f0"}


# ---- files of groups ----


@in_world
async def test_a_file_takes_effect_in_one_edit_and_again_changes_nothing(world):
    await apply(
        world, group("oslo", {"tz": "CET", "pin": 1}), group("rome", {"a": 1}), group("bern", {"a": 1})
    )
    await oslo(world)
    groups = group("oslo", {"tz": {"name": "CET"}}), group("bern", {"a": 1}), group("wien", {"a": 2})
    revision = world.group_store.groups.revision

    planned = await apply(world, *groups, prune=True, dry_run=True)
    assert world.group_store.groups.revision == revision
    done = await apply(world, *groups, prune=True)
    again = await apply(world, *groups, prune=True)

    for response in planned, done:
        shown = [
            (it.rollout.name, it.before.values, it.after.values, it.rollout.total)
            for it in response.differences
        ]
        assert shown == [
            ("oslo-2", '{"tz":"CET","pin":1}', '{"tz":{"name":"CET"}}', 3),
            ("rome-2", '{"a":1}', "", 0),
            ("wien-1", "", '{"a":2}', 0),
        ]
    assert (done.unchanged, again.unchanged, len(again.differences)) == (1, 3, 0)
    assert world.group_store.groups.revision == revision + 1
    assert await world.sync("lamp-1") == {"on": True, "tz": {"name": "CET"}}


@pytest.mark.parametrize(
    ("bad", "field"),
    [
        (group("oslo", {"pin": "text"}), "desired/pin"),
        (group("oslo", {"pin": None}), "values/pin"),
        (group("oslo", {}), "values"),
        (group("site0", {"a": 1}), "name"),
        (group("twin", {"b": 1}, selection={"labels": {"site": "site0"}}), "selection"),
        (group("none", {"b": 1}, selection={}), "selection"),
        (group("spy", {"b": 1}, selection={"where": ["reported/a=1"]}), "selection"),
        (group("all", {"a": 1}, selection={}, all_devices=True), "overlap"),
    ],
)
@in_world
async def test_one_bad_group_stops_the_whole_file(world, bad, field):
    await oslo(world)
    await set_schema(world, {"properties": {"pin": {"type": "integer"}}})

    problem = await refusal(apply(world, *(group(f"site{number}", {"a": 1}) for number in range(6)), bad))

    assert (problem.field, bad["name"] in problem.message) == (field, True)
    assert (await values(world), await rollouts(world)) == ({}, [])


@in_world
async def test_the_groups_of_a_file_are_validated_together(world):
    await oslo(world)
    await set_schema(world, {"dependentRequired": {"ssid": ["psk"], "psk": ["ssid"]}})
    fleet = group("fleet", {"psk": "x"}, selection={}, all_devices=True)

    await refusal(apply(world, fleet))
    await apply(world, fleet, group("oslo", {"ssid": "y"}))

    assert await world.sync("lamp-1") == {"on": True, "psk": "x", "ssid": "y"}


@pytest.mark.parametrize("point", ["between the jobs", "before the edit", "after the edit"])
@in_world
async def test_a_retry_completes_a_file_whose_call_died(world, point):
    groups = [group(f"site{number}", {"a": number}) for number in range(40)]
    write = world.jobs.ask

    async def ask(operation):
        if operation.HasField("txn") and world.jobs.store.revision and point == "between the jobs":
            raise DiedError
        return await write(operation)

    world.jobs.ask = ask
    with dying(world.group_store, "write", after=point == "after the edit"):
        await apply(world, *groups, request_id="once")
    del world.jobs.ask
    if point != "after the edit":
        assert await values(world) == {}
        with pytest.raises(HoldfastError, match="interrupted"):
            await apply(world, *groups)

    differences = (await apply(world, *groups, request_id="once")).differences

    assert [(each.HasField("before"), each.rollout.state) for each in differences] == [
        (False, "standing")
    ] * 40
    assert (len(await rollouts(world)), len(await values(world))) == (40, 40)


@pytest.mark.parametrize("has_died", [False, True])
@in_world
async def test_a_request_id_is_refused_for_another_request(world, has_died):
    await apply(world, group("rome", {"a": 1}), group("bern", {"a": 1}))
    with dying(world.group_store, "write") if has_died else nullcontext():
        await apply(world, group("oslo", {"a": 1}), request_id="one")
    await world.groups("Delete", name="rome", request_id="two")
    before = await values(world)

    for other in (
        apply(world, group("oslo", {"a": 2}), request_id="one"),
        apply(world, group("oslo", {"a": 1}), request_id="one", prune=True),
        world.groups("Delete", name="bern", request_id="one"),
        world.groups("Delete", name="bern", request_id="two"),
    ):
        assert (await refusal(other)).field == "request_id"

    assert (await world.groups("Delete", name="rome", request_id="two")).difference.name == "rome"
    assert await values(world) == before


@in_world
async def test_a_file_that_is_being_staged_names_its_rollout_again_and_refuses_another(world):
    await oslo(world)
    first, second = [await apply(world, group("oslo", {"tz": "CET"}), stages={}) for _ in range(2)]

    assert [each.differences[0].rollout.name for each in (first, second)] == ["oslo-1"] * 2
    assert (await refusal(apply(world, group("oslo", {"pin": 1}), stages={}))).field == "overlap"
    assert (await refusal(world.groups("Delete", name="oslo"))).field == "overlap"


@in_world
async def test_a_file_is_not_called_unchanged_while_a_rollout_leads_away_from_it(world):
    await apply(world, group("oslo", {"tz": "CET"}))
    await oslo(world)
    await apply(world, group("oslo", {"tz": "wrong"}), stages={})

    problem = await refusal(apply(world, group("oslo", {"tz": "CET"}), stages={}))

    assert "holdfast rollout abort oslo-2" in problem.message


@in_world
async def test_a_group_is_renamed_only_at_once(world):
    await apply(world, group("oslo", {"tz": "CET"}))
    await oslo(world)
    renamed = group("oslo", {"tz": "CET"}) | {"name": "norway"}

    assert (await refusal(apply(world, renamed))).field == "group"
    assert (await refusal(apply(world, renamed, prune=True, stages={}))).field == "canary"
    await apply(world, renamed, prune=True)
    assert (await values(world), await world.sync("lamp-1")) == (
        {"norway": {"tz": "CET"}},
        {"on": True, "tz": "CET"},
    )


# ---- deleting ----


@in_world
async def test_a_deletion_can_be_undone_while_no_other_group_has_the_selection(world):
    await apply(world, group("oslo", {"tz": "CET"}))
    await oslo(world)

    deletion = (await world.groups("Delete", name="oslo")).difference.rollout
    assert (deletion.total, await world.sync("lamp-1")) == (3, {"on": True})
    assert (await refusal(world.groups("Delete", name="oslo"))).field == "name"
    await world.start("other", {"pin": 1}, **OSLO, **AT_ONCE)
    assert "group delete other" in (await refusal(world.change(deletion.name, "undo"))).message
    await world.groups("Delete", name="other")
    await world.change(deletion.name, "undo")

    assert await world.sync("lamp-1") == {"on": True, "tz": "CET"}


@in_world
async def test_a_deletion_also_takes_what_members_kept_of_an_aborted_change(world):
    await oslo(world)
    await world.start("oslo", {"tz": "CET"}, canary_devices=3, **OSLO)
    await world.work("oslo", 1)
    await world.sync("lamp-1")
    await world.change("oslo", "abort")

    await world.groups("Delete", name="oslo")

    assert (await values(world), await world.sync("lamp-1")) == ({}, {"on": True})


@in_world
async def test_deleting_an_unknown_group_rewrites_the_devices_that_kept_its_values(world):
    empty = world.group_store.groups
    await apply(world, group("oslo", {"tz": "CET"}))
    await oslo(world)
    await world.update("pump", desired={"tz": "own"})
    world.group_store.groups = empty

    assert (await refusal(world.groups("Delete", name="olso"))).field == "name"
    deletion = (await world.groups("Delete", name="oslo")).difference.rollout

    assert (deletion.total, (await world.work(deletion.name)).state) == (3, "standing")
    assert world.desired() == {"pump": {"tz": "own"}} | {name: {"on": True} for name in LAMPS}
    assert "never known" in (await refusal(world.change(deletion.name, "undo"))).message


@pytest.mark.parametrize("name", ["oslo", "old:oslo"])
@in_world
async def test_imported_values_of_a_missing_group_stay_until_it_is_deleted(world, name):
    """A default of 0.7.0 whose job is gone belongs to the group old:NAME."""
    defaults = [
        {"path": "/tz", "group": name, "applies": True},
        {"path": "/a", "group": "b", "applies": True},
    ]
    document = {"desired": {"json": '{"on":true,"tz":"CET","a":1}'}, "defaults": defaults}
    await methods.write(world.keys, devices_pb2.DevicesImportRequest(device="lamp", document=document))
    assert await world.sync("lamp") == {"on": True, "tz": "CET", "a": 1}
    assert (await refusal(world.groups("Delete", name="old:rome"))).field == "name"

    deletion = (await world.groups("Delete", name=name)).difference.rollout

    assert (deletion.name, deletion.total) == (f"{name.replace(':', '-')}-1", 1)
    assert (await world.work(deletion.name)).state == "standing"
    assert world.desired()["lamp"] == await world.sync("lamp") == {"on": True, "a": 1}
    assert await values(world) == {}
