"""A device is good only on a sign of life from after its soak time, and a stage waits for that."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import pytest
from holdfast._shared.documents import evidence, methods
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.store import read_document
from holdfast._shared.job_keys import PARTS
from holdfast.errors import HoldfastError, InvalidError, Reason
from holdfast.v1 import devices_pb2
from holdfast_node.jobs.listing import job_problems, read_jobs

from tests.property.rollout_runs import DEADLINE_S, SOAK_S, Keys, World
from tests.property.rollout_steps import ALL, OSLO, answer, ended, heard, heard_members, in_world

HOUR_S = 3600
STUCK_S = 6 * DEADLINE_S
"""A rollout that has not moved on by then is waiting for something other than time."""
ORDINARY, GROUP = {"selection": OSLO["selection"]}, {"selection": OSLO["selection"], "standing": True}
both_kinds = pytest.mark.parametrize("plan", [ORDINARY, GROUP], ids=["ordinary", "standing"])


@pytest.fixture
def world():
    return World()


async def lamps(world, count):
    names = [f"d{number:02}" for number in range(count)]
    for name in names:
        await world.update(name, desired={"on": True}, reported={"mtu": 1500}, labels={"site": "oslo"})
    return names


async def canary_reports(world, count, size, **plan):
    """Returns the devices of the canary, which have just reported the value."""
    await lamps(world, count)
    await world.start("it", {"mtu": 9000}, canary_devices=size, **plan)
    await world.work("it", 1)
    canary = sorted(world.ever(mtu=9000))
    await answer(world, canary, mtu=9000)
    return canary


async def push(world, name):
    """A bridge sends the settings unasked, so they may be queued at its broker."""
    await methods.write(world.keys, devices_pb2.DevicesGetRequest(device=name, fetch=True, unasked=True))


async def findings(world):
    jobs = await read_jobs(world.jobs, PARTS)
    return [each for each in job_problems(jobs) if each.kind.startswith("rollout")]


async def firmware(world, name, every_s):
    """Follows the guide: it reports what has changed at once, and otherwise syncs at its interval."""
    point = ""
    while True:
        got = await methods.write(world.keys, devices_pb2.DevicesSyncRequest(device=name, since=point))
        point = got.point
        if got.patch:
            report = devices_pb2.DevicesSyncRequest(device=name, since=point, reported=got.patch)
            await methods.write(world.keys, report)
        await asyncio.sleep(every_s)


@both_kinds
@in_world
async def test_devices_that_report_and_die_hold_up_the_canary_and_become_a_finding(world, plan):
    canary = await canary_reports(world, 12, 2, **plan)
    soaked_ms = world.keys.now_ms + 1000 * SOAK_S

    early = await world.work("it", SOAK_S + 7)
    assert (early.problem, await findings(world)) == ("", [])
    assert "2 devices to be heard after the soak time" in early.waits_for

    late = await world.work("it", STUCK_S)
    assert (late.state, late.stage, late.verdicts["good"], late.counts["silent"]) == ("running", 1, 0, 2)
    assert (sorted(world.ever(mtu=9000)), sorted(late.awaited)) == (canary, canary)
    assert soaked_ms <= late.waits_since_ms == early.waits_since_ms < soaked_ms + 7000
    assert all(name in late.problem for name in canary)
    assert [each.kind for each in await findings(world)] == ["rollout-waits"]

    await ended(world, "it", "abort")
    assert await findings(world) == []


@pytest.mark.slow
@pytest.mark.parametrize(("silent", "state"), [(1, "done"), (2, "running")])
@in_world
async def test_the_last_stage_waits_while_the_silent_exceed_the_failures_allowed(world, silent, state):
    canary = await canary_reports(world, 10, 10)
    await heard(world, canary[silent:])

    found = await world.work("it", STUCK_S)

    assert (found.state, found.verdicts["good"], found.verdicts["unknown"]) == (state, 10 - silent, silent)


@pytest.mark.slow
@in_world
async def test_one_failure_among_devices_that_are_not_heard_yet_aborts_nothing(world):
    names = await lamps(world, 20)
    await world.start("it", {"mtu": 9000}, **ALL)
    await world.work("it", 1)
    await answer(world, names[:1], mtu=1500)
    await answer(world, names[1:], mtu=9000)
    assert (await world.work("it", STUCK_S)).state == "running"

    await heard(world, names[2:])

    assert dict((await world.work("it", STUCK_S)).counts) == {"failed": 1, "silent": 1, "succeeded": 18}
    assert (await world.get("it")).state == "done"


@pytest.mark.slow
@both_kinds
@in_world
async def test_a_harmless_change_reaches_firmware_that_syncs_once_an_hour(world, plan):
    world.devices = [asyncio.create_task(firmware(world, name, HOUR_S)) for name in await lamps(world, 6)]
    await asyncio.sleep(1)
    await world.start("it", {"mtu": 9000}, **plan)

    found = await world.work("it", 10 * HOUR_S)

    assert (found.state, found.verdicts["good"]) == ("standing" if "standing" in plan else "done", 6)


@in_world
async def test_a_contact_within_the_soak_time_or_one_that_has_waited_in_a_queue_is_no_sign(world):
    await canary_reports(world, 1, 1)
    await heard(world, ["d00"], SOAK_S - 1)
    await asyncio.sleep(HOUR_S)
    old = {"device": "d00", "delayed_ms": 1000 * HOUR_S}
    await methods.write(world.keys, devices_pb2.DevicesSyncRequest(**old))
    await methods.write(world.keys, devices_pb2.DevicesUpdateRequest(**old, reported='{"up":1}'))
    await methods.write(
        world.keys, devices_pb2.DevicesUpdateRequest(device="d00", reported="{}", unheard=True)
    )
    await methods.write(world.keys, devices_pb2.DevicesSyncRequest(device="d00", waited_ms=1000 * HOUR_S))
    assert (await read_document(world.keys, "d00")).heard_ms <= world.keys.now_ms - 1000 * HOUR_S
    assert [*await world.outcomes("it", "silent")] == ["d00"]

    await world.sync("d00")  # so soon after the last contact that it would not be stored otherwise

    assert [*await world.outcomes("it", "good")] == ["d00"]


@pytest.mark.parametrize(("plan", "outcome"), [({}, "succeeded"), ({"heard_again": True}, "trying")])
@in_world
async def test_a_connection_is_a_sign_of_life_unless_the_device_must_be_heard_again(world, plan, outcome):
    await canary_reports(world, 1, 1, **plan)
    await asyncio.sleep(SOAK_S + 2)
    for ago_ms in (3000, 1000):  # within the soak time, and after it
        assert not await world.outcomes("it", "good")
        note = {"alive_ms": world.keys.now_ms - ago_ms}
        await methods.write(world.keys, devices_pb2.DevicesUpdateRequest(device="d00", connection=note))

    assert [*await world.outcomes("it", outcome)] == ["d00"]


@in_world
async def test_mute_firmware_finishes_with_its_option(world):
    await canary_reports(world, 3, 3, mute_firmware=True)

    assert dict((await world.work("it", STUCK_S)).counts) == {"succeeded": 3}
    with pytest.raises(InvalidError, match="heard_again"):
        await world.start("other", {"x": 1}, mute_firmware=True, heard_again=True)


@pytest.mark.slow
@both_kinds
@in_world
async def test_an_excused_canary_is_replaced_and_proves_nothing(world, plan):
    (first,) = await canary_reports(world, 12, 1, **plan)
    await world.work("it", STUCK_S)

    excused = await world.call("Excuse", "it", devices=[first])
    found = await world.work("it", STUCK_S)

    assert [(each.device, each.outcome, each.verdict) for each in excused.devices] == [
        (first, "excused", "unknown")
    ]
    assert (found.stage, len(world.ever(mtu=9000)), found.verdicts["good"]) == (1, 2, 0)
    await world.sync(first)
    assert (await world.work("it", 2)).stage == 2


@pytest.mark.slow
@in_world
async def test_a_rollout_ends_without_excused_devices_and_its_undo_still_reaches_them(world):
    canary = await canary_reports(world, 4, 4)
    await heard(world, canary[2:])
    with pytest.raises(InvalidError, match="has not given its change to 'nobody'"):
        await world.call("Excuse", "it", devices=[canary[0], "nobody"])
    assert (await world.work("it", STUCK_S)).counts["silent"] == 2

    await world.call("Excuse", "it", devices=canary[:2])

    assert (await world.work("it", STUCK_S)).state == "done"
    with pytest.raises(InvalidError, match="is done"):
        await world.call("Excuse", "it", devices=canary[:1])
    await ended(world, "it", "undo")
    assert all(values["mtu"] == 1500 for values in world.desired().values())


@in_world
async def test_an_abort_takes_the_change_from_an_excused_device_that_is_offline(world):
    await lamps(world, 1)
    await world.start("it", {"mtu": 9000})
    await world.work("it", 1)
    await world.call("Excuse", "it", devices=["d00"])

    await ended(world, "it", "abort")

    assert world.desired()["d00"] == {"on": True}


@pytest.mark.slow
@in_world
async def test_an_undo_reaches_silent_devices_and_ends_without_them(world):
    canary = await canary_reports(world, 2, 2)
    await world.work("it", STUCK_S)
    await world.change("it", "undo")
    await world.work("it", 1)
    await answer(world, canary, mtu=1500)
    await heard(world, canary[:1])

    found = await world.work("it", STUCK_S)

    assert (found.state, dict(found.counts)) == ("undone", {"undone": 1, "silent": 1})
    assert [*await world.outcomes("it", "unknown")] == canary[1:]


@both_kinds
@in_world
async def test_a_dial_that_is_turned_after_the_soak_time_leaves_the_device_good(world, plan):
    canary = await canary_reports(world, 2, 2, **plan)
    await heard(world, canary)
    await answer(world, canary, mtu=1400)
    await asyncio.sleep(2 * DEADLINE_S)

    found = await world.work("it", STUCK_S)

    assert (found.reason, found.verdicts["good"]) == ("", 2)


@pytest.mark.slow
@both_kinds
@in_world
async def test_a_dial_within_the_soak_time_passes_the_trial_on_to_another_device(world, plan):
    (first,) = await canary_reports(world, 12, 1, **plan)
    await answer(world, [first], mtu=1400)
    assert (await world.work("it", STUCK_S)).counts["silent"] == 1, (
        "the value may have killed it all the same"
    )

    await heard(world, [first])
    found = await world.work("it", STUCK_S)

    assert (found.state, found.stage, found.counts["diverged"]) == ("running", 1, 1)
    assert len(world.ever(mtu=9000)) == 2


@both_kinds
@in_world
async def test_a_dial_that_goes_back_and_forth_does_not_prolong_the_trial_for_ever(world, plan):
    (first,) = await canary_reports(world, 12, 1, soak_ms=1000 * HOUR_S, **plan)
    for mtu in (1400, 9000) * 2:
        await asyncio.sleep(HOUR_S / 3)
        await world.sync(first, {"mtu": mtu})

    assert [*await world.outcomes("it", "diverged")] == [first]


@pytest.mark.slow
@pytest.mark.parametrize("watchdog_s", [0, 3 * SOAK_S])
@in_world
async def test_firmware_that_always_falls_back_from_a_value_stops_its_rollout(world, watchdog_s):
    async def falls_back(name):
        while (await world.sync(name)).get("mtu") != 9000:  # noqa: ASYNC110 - it polls
            await asyncio.sleep(2)
        await world.sync(name, {"mtu": 9000})
        await asyncio.sleep(watchdog_s)
        await world.sync(name, {"mtu": 1500})
        await heard(world, [name])

    world.devices = [asyncio.create_task(falls_back(name)) for name in await lamps(world, 30)]
    await world.start("it", {"mtu": 9000})

    found = await world.work("it", STUCK_S)

    assert (found.state, found.stage, len(world.ever(mtu=9000))) == ("running", 1, 4)
    assert "4 devices left the values" in found.problem


@pytest.mark.slow
@in_world
async def test_a_device_that_died_of_a_value_is_not_good_in_the_next_rollout_of_it(world):
    await canary_reports(world, 1, 1)
    await ended(world, "it", "abort")
    await asyncio.sleep(HOUR_S)
    await world.start("again", {"mtu": 9000})

    assert dict((await world.work("again", STUCK_S)).counts) == {"pending": 1}
    await world.sync("d00")
    assert dict((await world.work("again", STUCK_S)).counts) == {"unchanged": 1}


@in_world
async def test_the_members_of_a_change_without_stages_need_a_sign_too_and_so_does_its_undo(world):
    names = await lamps(world, 3)
    await world.start("old", {"mtu": 1500}, **OSLO)
    await world.start("it", {"mtu": 9000}, **OSLO)
    await world.work("it", STUCK_S)
    await answer(world, names[:2], mtu=9000)
    await world.sync(names[2])  # it hangs, and its old report will agree with the undo
    await heard_members(world, names[:1])
    assert dict((await world.get("it")).counts) == {"succeeded": 1, "silent": 1, "pending": 1}

    await ended(world, "it", "undo")

    assert [*await world.outcomes("it", "silent")] == names[2:]
    assert not await world.outcomes("it", "good")


@pytest.mark.slow
@in_world
async def test_a_restore_does_not_fail_a_device_whose_answer_came_after_the_backup(world, monkeypatch):
    await lamps(world, 1)
    await world.start("it", {"mtu": 9000})
    await world.work("it", 1)
    await world.sync("d00")
    await asyncio.sleep(HOUR_S)
    monkeypatch.setattr(Keys, "home", Home(1))  # every document is a copy now

    await world.sync("d00")
    assert dict((await world.work("it", STUCK_S)).counts) == {"silent": 1}
    await world.sync("d00", {"uptime": 1})
    assert dict((await world.work("it", 1)).counts) == {"trying": 1}
    await world.sync("d00", {"mtu": 9000})
    await heard(world, ["d00"])
    assert (await world.work("it", STUCK_S)).state == "done"


@pytest.mark.slow
@in_world
async def test_an_imported_report_does_not_make_a_device_good(world):
    document = {name: {"json": json.dumps({"mtu": 9000})} for name in ("desired", "reported")}
    await methods.write(world.keys, devices_pb2.DevicesImportRequest(device="d", document=document))
    await heard(world, ["d"])
    await world.start("it", {"mtu": 9000})

    assert dict((await world.work("it", STUCK_S)).counts) == {"pending": 1}
    await world.sync("d", {"mtu": 9000})
    assert dict((await world.work("it", STUCK_S)).counts) == {"unchanged": 1}


@pytest.mark.slow
@in_world
async def test_until_the_upgrade_is_finalized_a_silent_device_is_still_trying(world):
    """A worker of 0.7.0 would take an unknown outcome for a device that has lost the change."""
    await canary_reports(world, 1, 1)
    world.group_store.groups = replace(world.group_store.groups, is_adopted=False)

    assert dict((await world.work("it", 5 * DEADLINE_S)).counts) == {"trying": 1}
    late = await world.work("it", 4 * STUCK_S)
    assert (late.awaited, "finalize" in late.problem) == (["d00"], True)
    with pytest.raises(HoldfastError, match="finalize") as refusal:
        await world.call("Excuse", "it", devices=["d00"])
    assert refusal.value.reason is Reason.BUSY


@pytest.mark.slow
@pytest.mark.parametrize("change", [{"mtu": 9000, "old": None}, {"old": None}])
@in_world
async def test_devices_that_die_without_confirming_a_deletion_hold_up_the_canary_too(world, change):
    for name in await lamps(world, 12):
        await world.update(name, desired={"old": 1}, reported={"old": 1})
    await world.start("it", change, canary_devices=2)
    await world.work("it", 1)
    canary = [name for name, values in world.desired().items() if "old" not in values]
    await answer(world, canary, mtu=9000)

    found = await world.work("it", STUCK_S)

    assert (found.stage, found.counts["silent"], sorted(found.awaited)) == (1, 2, sorted(canary))


@pytest.mark.slow
@in_world
async def test_an_earlier_report_that_may_be_a_last_will_does_not_make_a_device_good(world):
    await world.update("d", desired={"mtu": 9000}, reported={"mtu": 9000})
    await asyncio.sleep(HOUR_S)
    await world.update("d", reported={"online": False})
    await world.start("it", {"mtu": 9000})

    assert dict((await world.work("it", STUCK_S)).counts) == {"pending": 1}


@in_world
async def test_a_dial_does_not_fail_a_device_whose_confirmation_release_0_7_has_stored(world, monkeypatch):
    with monkeypatch.context() as old_node:
        old_node.setattr(evidence, "record_contact", lambda *_: False)
        old_node.setattr(evidence, "keep_through_report", lambda _: None)
        await heard(world, await canary_reports(world, 1, 1), 40)

    await world.update("d00", reported={"mtu": 1400})

    assert dict((await world.work("it", STUCK_S)).counts) == {"succeeded": 1}


@pytest.mark.slow
@pytest.mark.parametrize("has_reported", [False, True])
@in_world
async def test_after_a_restore_no_deadline_runs_until_the_device_is_heard(world, monkeypatch, has_reported):
    await lamps(world, 1)
    await world.start("it", {"mtu": 9000}, heard_again=True)
    await world.work("it", 1)
    await world.sync("d00")
    if has_reported:
        await world.sync("d00", {"mtu": 9000})
    await asyncio.sleep(HOUR_S)
    monkeypatch.setattr(Keys, "home", Home(1))
    will = {"reported": '{"online":false}', "unheard": True, "from_device": True}
    await methods.write(world.keys, devices_pb2.DevicesUpdateRequest(device="d00", **will))

    assert dict((await world.work("it", STUCK_S)).counts) == {"silent": 1}


@pytest.mark.slow
@pytest.mark.parametrize("is_excused_first", [False, True])
@in_world
async def test_a_dead_canary_can_be_excused_before_or_after_it_is_deleted(world, is_excused_first):
    dead, *others = await canary_reports(world, 30, 3)
    await heard(world, others)
    if is_excused_first:
        await world.call("Excuse", "it", devices=[dead])
    await methods.write(world.keys, devices_pb2.DevicesDeleteRequest(device=dead))
    if not is_excused_first:
        assert "excuse them by name" in (await world.work("it", STUCK_S)).problem
        await world.call("Excuse", "it", devices=[dead])

    found = await world.work("it", STUCK_S)

    assert (found.stage > 1, found.counts["excused"], found.counts["deleted"]) == (True, 1, 0)


@pytest.mark.slow
@both_kinds
@in_world
async def test_a_rollout_does_not_end_while_all_its_devices_are_excused(world, plan):
    canary = await canary_reports(world, 2, 2, **plan)
    await world.call("Excuse", "it", devices=canary)

    found = await world.work("it", STUCK_S)

    assert (found.state, sorted(found.awaited)) == ("running", canary)
    assert "are excused" in found.problem


@in_world
async def test_a_device_that_had_confirmed_before_the_backup_is_good_once_it_is_heard(world, monkeypatch):
    """Its report is in doubt now, which is not the same as a report of other values."""
    await canary_reports(world, 1, 1)
    monkeypatch.setattr(Keys, "home", Home(1))

    await heard(world, ["d00"])

    assert dict((await world.work("it", STUCK_S)).counts) == {"succeeded": 1}


@pytest.mark.slow
@in_world
async def test_a_device_that_has_reported_the_value_is_not_bad_for_a_doubt_about_an_earlier_one(world):
    """That one may still be queued at the broker, so a second report is needed. Some firmware sends none."""
    await lamps(world, 1)
    await world.start("earlier", {"mtu": 1}, **ALL)
    await world.work("earlier", 1)
    await push(world, "d00")
    await world.update("d00", desired={"mtu": 1400})
    await ended(world, "earlier", "abort")
    await world.start("it", {"mtu": 9000})
    await world.work("it", 1)

    await answer(world, ["d00"], mtu=9000)

    found = await world.work("it", STUCK_S)
    assert (found.state, dict(found.counts)) == ("running", {"pending": 1})


@in_world
async def test_a_device_that_has_repeated_its_report_once_is_not_bad_either(world):
    """The rollout returns to the reported value, so the new report changes nothing."""
    await lamps(world, 1)
    await world.start("earlier", {"mtu": 1}, **ALL)
    await world.work("earlier", 1)
    await push(world, "d00")
    await ended(world, "earlier", "abort")
    await world.start("it", {"mtu": 1500})
    await world.work("it", 1)

    await answer(world, ["d00"], mtu=1500)

    found = await world.work("it", STUCK_S)
    assert (found.state, dict(found.counts)) == ("running", {"pending": 1})


@in_world
async def test_a_member_that_has_reported_a_lost_candidate_need_not_repeat_that_when_it_gets_it_again(world):
    """All that may be queued for it is the same value. Firmware that reports only changes would fail."""
    await lamps(world, 1)
    await world.start("it", {"mtu": 9000}, canary_devices=1, **GROUP)
    await world.work("it", 1)
    await push(world, "d00")
    await world.update("d00", labels={"site": "bergen"})
    await world.update("d00", reported={"mtu": 9000})
    await world.update("d00", labels={"site": "oslo"})
    await heard(world, ["d00"])
    await world.work("it", 2 * DEADLINE_S)
    assert await world.sync("d00") == {"on": True, "mtu": 9000}

    await heard(world, ["d00"])

    found = await world.work("it", STUCK_S)
    assert (found.state, dict(found.counts)) == ("standing", {"unchanged": 1})


@pytest.mark.parametrize(("report", "verdict"), [({"mtu": 1500}, "unknown"), ({"battery": 1}, "bad")])
@in_world
async def test_an_undo_does_not_call_a_device_bad_that_has_reported_the_earlier_value_once(
    world, report, verdict
):
    await lamps(world, 1)
    await world.start("it", {"mtu": 1}, **ALL)
    await world.work("it", 1)
    await push(world, "d00")
    await world.change("it", "undo")
    await world.work("it", 1)

    await world.update("d00", reported=report)

    found = await world.work("it", STUCK_S)
    assert (dict(found.counts), found.verdicts[verdict]) == ({"kept": 1}, 1)
