"""The rules of rollouts, with the job and the methods of nodes of rollout_runs.py."""

from __future__ import annotations

import asyncio
import functools
import json
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from holdfast import ConditionFailedError, InvalidError
from holdfast._shared.documents import marks, methods
from holdfast._shared.documents.document import Document
from holdfast.v1 import cache_pb2, devices_pb2

from tests import counted_time
from tests.planted.job_bugs import ROLLOUT_BUGS
from tests.property import rollout_runs
from tests.property.rollout_runs import DEADLINE_S, SOAK_S, World

FINDINGS = {
    "rollout-step-not-withdrawn": "a late write has changed a device after the undo",
    "rollout-mark-not-compared": "a late write has changed a device after the undo",
    "rollout-predecessor-lost": "a device lacks its earlier value after the undo",
    "rollout-canary-forgets-step": "more devices than the canary had a bad value",
    "rollout-silence-succeeds": "more devices than the canary had a bad value",
    "rollout-abort-leaves-offline": "an offline device would get the value after the abort",
}
ALL = {"canary_percent": 100}
OSLO = {"standing": True, "selection": {"labels": {"site": "oslo"}}, **ALL}


def in_world(test):
    """Runs a test with a new World as its first argument."""

    @functools.wraps(test)
    def run(*, world, **parameters):
        counted_time.run(test(world=world, **parameters))

    return run


@pytest.fixture
def world():
    return World()


async def fleet(world, count, online=None, react=lambda settings: settings):
    """Devices d00, d01 ... online: their numbers. Default: all."""
    for number in range(count):
        await world.update(f"d{number:02}", desired={"level": number})
    numbers = range(count) if online is None else online
    world.devices = [asyncio.create_task(world.live(f"d{number:02}", react)) for number in numbers]
    await asyncio.sleep(1)


async def set_schema(world, schema):
    await world.keys.ask(
        cache_pb2.Operation(key=methods.SCHEMA_KEY, put={"value": json.dumps(schema).encode()})
    )


async def ended(world, name, action):
    await world.change(name, action)
    return await world.work(name)


async def spread(world, name, desired, **plan):
    """Gives all devices the change, and aborts it after they have fetched it."""
    await world.start(name, desired, **ALL, **plan)
    await world.work(name, 1)
    for device in list(world.history):
        await world.sync(device)
    await ended(world, name, "abort")


def test_rollouts_keep_their_promises_under_kills_and_late_writes():
    """The runs must have both."""
    counts = sum(map(rollout_runs.run, range(rollout_runs.SEEDS)), Counter())

    assert min(counts["kills"], counts["late writes"]) > 10


@pytest.mark.parametrize("name", [bug.name for bug in ROLLOUT_BUGS])
def test_the_same_runs_find_a_planted_bug(name):
    """So their checks can fail."""
    command = [sys.executable, "-m", "tests.planted", name, "tests.property.rollout_runs"]

    found = subprocess.run(
        command, cwd=Path(__file__).parents[2], check=False, capture_output=True, text=True
    )

    assert f"AssertionError: {FINDINGS[name]}" in found.stderr


@in_world
async def test_stages_grow_after_the_soak_time_and_keep_the_rate(world):
    """Nobody beyond the canary is written while it soaks."""
    await fleet(world, 30)
    await world.start("it", {"level": "new"}, canary_devices=2, growth=3, rate=1)
    await world.work("it", SOAK_S)
    assert len(world.ever(level="new")) == 2

    await world.work("it", 4 * SOAK_S)
    assert 6 < len(world.ever(level="new")) < 18  # the third stage takes 12 s
    found = await world.work("it")

    assert (found.state, found.stage, dict(found.counts)) == ("done", 4, {"succeeded": 30})


@in_world
async def test_an_offline_canary_is_replaced(world):
    """It neither blocks the rollout nor lets it grow, and gets the value with a later stage."""
    await fleet(world, 10, online=range(2, 10))
    await world.start("it", {"level": "new"}, canary_devices=2)
    await world.work("it", DEADLINE_S + 5)
    assert world.ever(level="new") == {"d00", "d01"}
    await world.work("it", 8)
    assert [name for name, it in world.desired().items() if it["level"] == "new"] == ["d02", "d03"]

    found = await world.work("it")

    assert (found.state, dict(found.counts)) == ("done", {"succeeded": 8, "pending": 2})
    assert all(it == {"level": "new"} for it in world.desired().values())


@in_world
async def test_devices_that_have_the_value_are_no_canary(world):
    """They would succeed without trying anything."""
    await fleet(world, 12, react=lambda settings: {})
    for name in ("d00", "d01"):
        await world.update(name, desired={"level": "bad"}, reported={"level": "bad"})
    await world.update("d02", reported={"level": "bad"})

    assert dict((await world.start("it", {"level": "bad"}, canary_devices=2)).counts)["unchanged"] == 3
    found = await world.work("it")

    assert (found.state, dict(found.counts)) == ("aborted", {"unchanged": 3, "failed": 2, "waiting": 7})
    assert (await world.outcomes("it", "failed"))["d03"] == "it reports nothing for level"


@pytest.mark.parametrize(
    ("patch", "reports", "plan", "state"),
    [
        ({"level": 9}, [{"level": 9}], {}, "done"),
        ({"level": 9}, [{"level": 9}, {"level": 0}], {}, "aborted"),
        ({"level": 9}, [{"level": 9}], {"heard_again": True}, "aborted"),
        ({"level": 9}, [{"level": 9}] * 4, {"heard_again": True}, "done"),
        ({"level": None}, [], {}, "aborted"),
        ({"level": None}, [None], {}, "done"),
    ],
)
@in_world
async def test_a_device_must_report_the_value_and_keep_it(world, patch, reports, plan, state):
    """After a deletion there is nothing to report, so it must be heard."""
    await fleet(world, 1, online=())
    await world.start("it", patch, **plan)
    assert dict((await world.work("it", 10 * DEADLINE_S)).counts) == {"pending": 1}

    await world.sync("d00")
    for report in reports:
        await asyncio.sleep(2)
        await world.sync("d00", report)

    assert (await world.work("it")).state == state


@in_world
async def test_watches_and_gateways_fetch_and_operators_do_not(world):
    """A plain Get, or a watch of another section, starts no deadline."""
    await fleet(world, 3, online=())
    await world.start("it", {"level": 9}, **ALL)
    await world.work("it", 1)

    await methods.missed(world.keys, devices_pb2.DevicesWatchRequest(device="d00"))
    await methods.get(world.keys, devices_pb2.DevicesGetRequest(device="d01", fetch=True))
    await methods.missed(world.keys, devices_pb2.DevicesWatchRequest(device="d02", section="reported"))
    await methods.missed(world.keys, devices_pb2.DevicesWatchRequest(device="d02"), for_device=False)

    assert (await methods.get(world.keys, devices_pb2.DevicesGetRequest(device="d02"))).document.unfetched
    assert list(await world.outcomes("it", "trying")) == ["d00", "d01"]


@pytest.mark.parametrize(
    "before", [{}, {"net": 5}, {"net": {}}, {"net": {"mtu": {"v4": 1}, "dns": [None], "ip": 1}, "old": True}]
)
@in_world
async def test_undo_restores_any_shape(world, before):
    """Also a field that was missing, and a value that an object has replaced."""
    await world.update("d", desired=before)
    await spread(world, "it", {"net": {"mtu": 1400, "dns": None, "ttl": {"max": 9}}, "old": None})
    assert world.desired()["d"]["net"]["mtu"] == 1400

    await ended(world, "it", "undo")

    assert world.desired() == {"d": before}


@in_world
async def test_a_write_by_hand_takes_a_field_over(world):
    """Also with the same value. The undo restores the other fields, and lists the device."""
    await fleet(world, 5, online=())
    await spread(world, "it", {"level": 9, "mode": "eco"})
    await world.update("d00", desired={"level": 9})
    await world.update("d01", desired={"level": None})
    await world.update("d02", desired={"mode": "eco"}, replace=True)
    await world.update("d03", desired={"other": 1})

    found = await ended(world, "it", "undo")

    after = [{"level": 9}, {}, {"mode": "eco"}, {"level": 3, "other": 1}, {"level": 4}]
    assert list(world.desired().values()) == after
    assert dict(found.counts) == {"overridden": 3, "undone": 2}
    assert (await world.outcomes("it", "overridden"))["d00"] == "set by hand: level"


@pytest.mark.parametrize(("order", "between"), [(("two", "one"), "one"), (("one", "two"), "two")])
@in_world
async def test_two_rollouts_of_a_field_are_undone_in_any_order(world, order, between):
    """The value of one that was undone never returns."""
    await fleet(world, 1, online=())
    for name in ("one", "two"):
        await spread(world, name, {"level": name})

    for name in order:
        await ended(world, name, "undo")
        assert world.desired() == {"d00": {"level": between if name == order[0] else 0}}


@in_world
async def test_an_undo_that_the_schema_refuses_says_so_and_can_be_repeated(world):
    """The schema came after the rollout."""
    await fleet(world, 1, online=())
    await spread(world, "it", {"level": 9})
    await set_schema(world, {"properties": {"level": {"minimum": 5}}})

    assert dict((await ended(world, "it", "undo")).counts) == {"refused": 1}
    assert "minimum" in (await world.outcomes("it", "refused"))["d00"]
    await set_schema(world, {})
    assert dict((await ended(world, "it", "undo")).counts) == {"undone": 1}


@pytest.mark.parametrize(
    ("desired", "plan", "field"),
    [
        ({"a": 1}, {"selection": {"prefix": "x"}}, "selection"),
        ({"a": 1}, {"devices": ["d00", "typo"]}, "devices"),
        ({"a": 101}, {}, "desired/a"),
        ({"level": {"x": 1}}, {"devices": ["d01"]}, "overlap"),
        ({}, {}, "desired"),
        ({"a": {}}, {}, "desired/a"),
        ({"a": None}, {"standing": True}, "desired/a"),
        ({"a": 1}, {"standing": True, "selection": {"where": ["reported/a=1"]}}, "standing"),
        ({"a": 1}, {"canary_percent": 101}, "canary"),
        ({"a": 1}, {"growth": 1}, "growth"),
        ({"a": 1}, {"rate": float("nan")}, "rate"),
    ],
)
@pytest.mark.parametrize("dry_run", [False, True])
@in_world
async def test_a_bad_start_is_refused_and_stores_nothing(world, desired, plan, field, dry_run):
    """A dry run is refused in the same way."""
    await fleet(world, 3, online=())
    await set_schema(world, {"properties": {"a": {"maximum": 100}}})
    await world.start("first", {"level": 9}, devices=["d01", "d02"])
    revision = world.jobs.store.revision

    with pytest.raises(InvalidError) as refused:
        await world.start("it", desired, dry_run=dry_run, **plan)

    assert (refused.value.field, world.jobs.store.revision) == (field, revision)
    await world.start("beside", {"level": 9}, devices=["d00"])


@in_world
async def test_of_two_overlapping_starts_at_once_one_is_refused(world):
    """Each has examined the devices before the other was stored. One of another field succeeds."""
    await fleet(world, 3, online=())

    starts = (world.start(name, {field: 1}) for name, field in (("a", "x"), ("b", "x"), ("c", "y")))
    found = await asyncio.gather(*starts, return_exceptions=True)

    assert [getattr(each, "field", None) for each in found] == [None, "overlap", None]


@in_world
async def test_a_node_refuses_the_step_of_a_frozen_worker(world):
    """At once after a pause or an abort, although no other worker has run since."""
    await fleet(world, 3, online=())
    await world.call("Start", "it", plan={"desired": '{"level": 9}'}, request_id="job")
    await world.work("it", 0.015)  # it has saved its first step

    for action in ("pause", "abort"):
        await world.change("it", action)
        with pytest.raises(ConditionFailedError, match="rollout it is"):
            await world.call("Step", "it", id="job", step=1)
    assert (await world.work("it")).state == "aborted"
    with pytest.raises(ConditionFailedError, match="not the job's latest"):
        await world.call("Step", "it", id="job", step=1)
    with pytest.raises(InvalidError, match="is aborted"):
        await world.change("it", "resume")
    assert not world.ever(level=9)


@in_world
async def test_a_standing_rollout_gives_defaults_to_its_group(world):
    """Also to later members, but not for fields set by hand. One that moves gets those of its new group."""
    await world.update("own", desired={"tz": "own"}, labels={"site": "oslo"})
    await world.start("oslo", {"tz": "oslo", "hz": 50}, **OSLO)
    await world.start("rome", {"tz": "rome"}, **OSLO | {"selection": {"labels": {"site": "rome"}}})
    workers = [asyncio.create_task(world.work(name)) for name in ("oslo", "rome")]
    await asyncio.sleep(5)
    for name in ("later", "unset", "moved"):
        await world.update(name, labels={"site": "oslo"})
    await asyncio.sleep(5)
    await world.update("unset", desired={"tz": None})
    await world.update("moved", labels={"site": "rome"})
    await asyncio.sleep(5)

    assert world.desired() == {
        "own": {"tz": "own", "hz": 50}, "later": {"tz": "oslo", "hz": 50}, "unset": {"hz": 50},
        "moved": {"tz": "rome"},
    }  # fmt: skip
    assert (await world.get("oslo")).state == "standing"
    assert not any(each.done() for each in workers)


@in_world
async def test_a_new_standing_rollout_replaces_the_defaults_of_an_aborted_one(world):
    """Exceptions stay. While the first one stands, the second is refused, even without members."""
    await world.start("old", {"tz": "old"}, **OSLO)
    with pytest.raises(InvalidError, match="rollout abort old"):
        await world.start("new", {"tz": "new"}, **OSLO)
    for name in ("plain", "unset"):
        await world.update(name, labels={"site": "oslo"})
    await world.work("old", 5)
    await world.sync("plain")
    await world.update("unset", desired={"tz": None})
    await ended(world, "old", "abort")

    await world.start("new", {"tz": "new"}, **OSLO)
    await world.work("new", 5)

    assert world.desired() == {"plain": {"tz": "new"}, "unset": {}}


@in_world
async def test_a_document_remembers_a_limited_number_of_rollouts(world):
    """The latest can still be undone."""
    await fleet(world, 1, online=())
    for number in range(1, marks.MARKS_MAX + 3):
        await spread(world, f"r{number}", {"level": number})

    await ended(world, f"r{number}", "undo")

    assert len(Document("d00", *await world.keys.read(b"d00"), 0).record.marks) == marks.MARKS_MAX
    assert world.desired() == {"d00": {"level": number - 1}}
