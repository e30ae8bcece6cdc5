"""Writes and reads what feature level 6 and the workers of 0.5.0 store.

That is the trials in device documents, the devices that stay bad after an undo, and increments of refused
numbers. As in stored_services.py, everything exists twice: in snapshots, and only in the WAL.
"""

from __future__ import annotations

from typing import Final

import holdfast
import pytest
from google.protobuf.json_format import MessageToDict
from holdfast._shared.documents.connections import RUN
from holdfast._shared.documents.store import BRIDGE_KEY
from holdfast._shared.documents.stored import unpacked
from holdfast.v1 import devices_pb2
from holdfast.v1.device_record_pb2 import DeviceRecord
from holdfast.v1.devices_pb2 import DeviceConnectionEvent as Event
from holdfast.v1.devices_pb2_grpc import DevicesStub

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.release.stored_cluster import NINE_YEARS_MS, WITHIN_S, Found
from tests.release.stored_features import DATABASE, connect, working
from tests.release.stored_level_5 import BRIDGE_RUN, marks_of
from tests.release.stored_services import TIMES
from tests.release.working import sql

COUNTER: Final = "counter/stock"
CAME, GOODBYE, CLOSED = (Event(kind=k) for k in (Event.KIND_CAME, Event.KIND_GOODBYE, Event.KIND_CLOSED))
ASLEEP: Final = Event(kind=Event.KIND_SILENT, brief=True)
EVENTS: Final = {
    "soaking-crashed": [CLOSED],
    "soaking-looping": [GOODBYE, CAME, GOODBYE, CAME, CLOSED],
    "soaking-sleeping": [ASLEEP, CAME, ASLEEP],
}
"""What the bridge sees during the soak time. Each device ends offline, so its verdict never changes."""
STUBBORN: Final = "undone-stubborn"
VERDICTS: Final = {
    "soaking": {"soaking-crashed": "bad", "soaking-looping": "bad", "soaking-sleeping": "unknown"},
    "undone": {STUBBORN: "bad"},
}


def namespace_of(when: str) -> str:
    return f"{when}-trials"


def table_of(when: str) -> str:
    return f"{when}_counters"


def prepare(cluster: ProcessCluster) -> None:
    """Creates the namespaces and the tables."""
    for when in TIMES:
        command(cluster, f"namespace create {namespace_of(when)} --noevict")
        columns = "key TEXT PRIMARY KEY, value INTEGER CHECK (value < 100)"
        sql(cluster.home / DATABASE, f"CREATE TABLE {table_of(when)} ({columns})")


def write(cluster: ProcessCluster, source: ProcessCluster, when: str) -> None:
    """Runs a worker for a moment. The test takes the part of the MQTT bridge."""
    with working(cluster, source, ""), connect(cluster, namespace_of(when)) as client:
        client.put(BRIDGE_KEY, RUN.pack(BRIDGE_RUN), ttl_ms=NINE_YEARS_MS)
        for device in (*EVENTS, STUBBORN):
            client.devices.update(device, {"level": 1})
            client.devices.sync(device, reported={"level": 1})
        for name in VERDICTS:
            rules = {"canary": "100%", "soak": 3600, "deadline": 1, "max_failures": "100%"}
            client.rollouts.start(name, {"level": 9}, prefix=name, **rules)
        _increment_refused_number(cluster, client, when)
        eventually(
            lambda: all(client.devices.get(each).desired == {"level": 9} for each in (*EVENTS, STUBBORN)),
            "the rollouts have written their devices",
        )
        client.rollouts.pause("soaking")
        _write_trials(cluster, client, when)
        client.rollouts.undo("undone")
        assert client.rollouts.wait("undone").verdicts["bad"] == 1
        eventually(lambda: verdicts(client) == VERDICTS, "the deadlines have passed")


def _increment_refused_number(cluster: ProcessCluster, client: holdfast.BlockingClient, when: str) -> None:
    """The table refuses 500. It would accept the sum, but that includes the refused number."""
    options = f"--prefix counter/ --table {table_of(when)} -n {namespace_of(when)}"
    command(cluster, f"write-behind create counters {options}")
    client.changes.wait(COUNTER, client.put(COUNTER, "1").revision)
    with pytest.raises(holdfast.HoldfastError, match="CHECK"):
        client.changes.wait(COUNTER, client.put(COUNTER, "500").revision)
    with pytest.raises(holdfast.HoldfastError, match="refused"):
        client.changes.wait(COUNTER, client.increment(COUNTER, -450).revision)


def _write_trials(cluster: ProcessCluster, client: holdfast.BlockingClient, when: str) -> None:
    """The stubborn device stays connected, and will keep the values after the undo."""
    with cluster.nodes[1].channel() as channel:
        stub = DevicesStub(channel)
        for device, events in (EVENTS | {STUBBORN: []}).items():
            target, sleeps = {"namespace": namespace_of(when), "device": device}, ASLEEP in events
            stub.Get(devices_pb2.DevicesGetRequest(**target, fetch=True, unasked=sleeps), timeout=WITHIN_S)
            if not sleeps:
                client.devices.sync(device, reported={"level": 9})
            note = {"run": BRIDGE_RUN, "number": 1, "connected": not events, "events": events}
            stub.Update(devices_pb2.DevicesUpdateRequest(**target, connection=note), timeout=WITHIN_S)


def find(cluster: ProcessCluster) -> Found:
    """It changes nothing. `stored_features.find` has the keys of the jobs."""
    readers = {"trials": _trials, "verdicts": verdicts, "undo": _undo, "increments": _increments}
    found: Found = {what: {} for what in readers}
    for when in TIMES:
        with connect(cluster, namespace_of(when)) as client:
            for what, read in readers.items():
                found[what][when] = read(client)
    return found


def _trials(client: holdfast.BlockingClient) -> Found:
    found = {}
    for device in (*EVENTS, STUBBORN):
        record = DeviceRecord.FromString(unpacked(client.get(device).value))
        found[device] = {
            "trials": [MessageToDict(mark.trial) for mark in record.marks],
            "was_brief": MessageToDict(record.connection).get("wasBrief"),
            "unconfirmed": list(client.devices.get(device).unconfirmed),
        }
    return found


def verdicts(client: holdfast.BlockingClient) -> Found:
    """Rollout -> device -> the verdict that the nodes derive from its document."""
    return {name: {each.device: each.verdict for each in client.rollouts.devices(name)} for name in VERDICTS}


def _undo(client: holdfast.BlockingClient) -> Found:
    """The number of devices with each verdict, as the worker has saved it."""
    return client.rollouts.get("undone").verdicts


def _increments(client: holdfast.BlockingClient) -> Found:
    return marks_of(client.changes.take("write-behind.counters", peek=True, refused=True).changes)
