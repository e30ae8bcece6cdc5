"""What the bridge notes of devices, and what readers make of it. The tests take the steps of `keep`."""

import asyncio
import functools

import pytest
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.selection import Selection, selection_of
from holdfast._shared.documents.store import BRIDGE_KEY
from holdfast._shared.jobs.records import Job
from holdfast.devices._fake import FakeDevices
from holdfast.errors import InvalidError, Reason, error
from holdfast.testing import FakeClient
from holdfast.v1.devices_pb2 import DeviceConnectionEvent
from holdfast_worker.mqtt import presence
from holdfast_worker.run import Run

CAME, LEFT = DeviceConnectionEvent(kind="KIND_CAME"), DeviceConnectionEvent(kind="KIND_GOODBYE", brief=True)


class Bridge(presence.Presence):
    def __init__(self, client, job="a"):
        settings = {"allow": ["named"]}
        super().__init__(
            Run(Job(namespace="default", name="m", kind="mqtt", id=job, settings=settings), client)
        )
        self.client = client

    async def step(self):
        await self._renew()
        for name in self._due():
            await self._write(name)

    async def see(self, *names, is_connected=True):
        for name in names:
            self.record_connection(name, CAME if is_connected else LEFT)
        await self.step()

    async def shown(self, name="lamp"):
        return (await self.client.devices.get(name)).connection

    async def found(self, where):
        return sorted([each.name async for each in self.client.devices.list(where=where)])

    async def revision(self):
        return (await self.client.get("lamp")).revision


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    now = [1000.0]
    monkeypatch.setattr(presence, "monotonic", lambda: now[0])
    return now


def with_bridge(test):
    """Calls the test with a bridge, whose namespace has the device lamp."""

    async def main(**fixtures):
        async with FakeClient() as client:
            await client.devices.update("lamp", {"on": True})
            await test(Bridge(client), **fixtures)

    def run(clock, monkeypatch, caplog):
        asyncio.run(main(clock=clock, monkeypatch=monkeypatch, caplog=caplog))

    functools.update_wrapper(run, test)
    del run.__wrapped__
    return run


@with_bridge
async def test_a_note_changes_nothing_else_and_creates_no_document(bridge, caplog, **_):
    """The log names a rejected device that has none."""
    before = await bridge.client.devices.get("lamp")
    for name in ("lamp", "stranger"):
        bridge.record_request(name, "400 no state")
    await bridge.see("lamp", "stranger")
    after = await bridge.client.devices.get("lamp")
    assert (after.connection.state, after.connection.rejection) == ("connected", "400 no state")
    assert (after, after.version, after.desired.point) == (before, before.version, before.desired.point)
    assert await bridge.client.devices.get("stranger") is None
    assert [line.partition(":")[0] for line in caplog.messages] == ["mqtt.rejected device=#8aca4f36 code=400"]


@with_bridge
async def test_devices_are_found_and_counted_by_connection(bridge, **_):
    """A device that gets its document later is noted then, and a named shadow follows its thing."""
    await bridge.see("new")
    for name in ("new", "new/light"):
        await bridge.client.devices.sync(name)
        bridge.record_request(name, "")
    bridge.record_request("lamp", "400 no state")
    await bridge.step()
    assert await bridge.found("connection/state=connected") == ["new", "new/light"]
    assert await bridge.found("connection/rejected=true") == ["lamp"]
    bridge.record_request("lamp", "")
    await bridge.see("new", is_connected=False)
    counts = await bridge.client.devices.count(by="connection/state")
    assert counts.groups == [("disconnected", 2), ("unknown", 1)]
    assert await bridge.found("connection/rejected=true") == []
    assert await bridge.found("connection/rejection!=null") == ["lamp"]


@with_bridge
async def test_accepted_requests_cost_no_write(bridge, clock, **_):
    """Also not when the device may be written again."""
    await bridge.see("lamp")
    revision, clock[0] = await bridge.revision(), 9000
    bridge.record_request("lamp", "")
    await bridge.step()
    assert await bridge.revision() == revision


@pytest.mark.slow
@with_bridge
async def test_a_restless_device_gets_few_writes_but_never_stays_connected(bridge, clock, **_):
    """Its latest rejection is noted in the end."""
    revisions = set()
    for number in range(100):
        bridge.record_request("lamp", f"409 the version is {number}")
        for is_connected in (True, False):
            await bridge.see("lamp", is_connected=is_connected)
            revisions.add(await bridge.revision())
        assert (await bridge.shown()).state == "disconnected"
    assert len(revisions) <= presence.BURST + 1
    clock[0] += 2 * presence.EVERY_S
    await bridge.step()
    assert (await bridge.shown()).rejection == "409 the version is 99"


@with_bridge
async def test_the_state_is_unknown_without_the_run_that_noted_it(bridge, monkeypatch, **_):
    """That is so in a mirror, in a copy, when the bridge has gone, and after its next start."""
    await bridge.see("lamp")
    for name, value in {"age_ms": 5, "home": Home(7)}.items():
        with monkeypatch.context() as patch:
            patch.setattr(FakeDevices, name, value)
            assert await bridge.found("connection/state=unknown") == ["lamp"]
    await Bridge(bridge.client, "another job").see("lamp", is_connected=False)
    assert (await bridge.shown()).state == "connected"
    await (successor := Bridge(bridge.client)).step()
    assert (await bridge.shown()).state == "unknown"
    await successor.see("lamp")
    assert (await bridge.shown()).state == "connected"
    bridge.client.advance(ms=presence.KEY_MS + 1)
    assert not (await bridge.client.get(BRIDGE_KEY)).value
    assert (await bridge.shown()).state == "unknown"


@with_bridge
async def test_departures_that_cannot_be_written_in_time_make_all_unknown(bridge, clock, **_):
    """The new run then notes the true state."""
    await bridge.see("lamp")
    bridge.client.fail_next("devices.update", error(Reason.BUSY, "busy"))
    await bridge.see("lamp", is_connected=False)
    clock[0] += presence.LATE_S + 1
    await bridge._renew()
    assert (await bridge.shown()).state == "unknown"
    await bridge.step()
    assert (await bridge.shown()).state == "disconnected"


@with_bridge
async def test_a_crowd_takes_limited_memory_and_writes(bridge, monkeypatch, **_):
    """Devices beyond the limit are not followed."""
    monkeypatch.setattr(presence, "DEVICES_MAX", 80)
    for number in range(200):
        bridge.record_connection(str(number), CAME)
    assert [len(bridge._due()) for _ in range(3)] == [presence.BATCH, 80 - presence.BATCH, 0]


@with_bridge
async def test_selections_without_a_true_answer_are_refused(bridge, **_):
    """A misspelled one, and that of a rollout."""
    for where in ("connection/state=online", "connection/connected=true"):
        with pytest.raises(InvalidError, match=r"state|unknown"):
            await bridge.found(where)
    with pytest.raises(InvalidError, match="a rollout cannot"):
        Selection(selection_of(where="connection/state=connected"))
