"""Writes and reads what needs feature level 7.

That is compressed pages and histories, namespaces without compression, tombstones, partial settings, row
versions, and the marks by which write-behind tells an uncached key from a missing row. As in
stored_services.py, everything exists twice: in snapshots, and only in the WAL.
"""

from __future__ import annotations

import hashlib
import json
from itertools import islice
from typing import Final

import holdfast
from google.protobuf.json_format import MessageToDict
from holdfast._shared.documents.stored import unpacked
from holdfast.types import WatchPoint
from holdfast.v1.device_record_pb2 import DeviceRecord

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.release.stored_cluster import Found, text
from tests.release.stored_features import DATABASE, connect, working
from tests.release.stored_level_5 import marks_of
from tests.release.stored_services import TIMES
from tests.release.working import sql

PACKED: Final = "packed"
"""The namespace with a dictionary. There is only one, because each new dictionary causes a snapshot."""
PACKED_KEYS: Final = 2400
"""Their values exceed the size from which a shard is compressed."""
DICTIONARY_MAGIC: Final = bytes.fromhex("37a430ec")
CONSUMER: Final = "database"
ROW_VERSION: Final = 8
DEVICES: Final = ("from-row", "partial", "erased", "returned")


def fleet_of(when: str) -> str:
    return f"{when}-rows"


def counters_of(when: str) -> str:
    return f"{when}-uncached"


def table_of(when: str) -> str:
    return f"{when}_stock"


def packed_key(number: int) -> str:
    return f"lamp/{number:04}"


def packed_value(number: int, when: str) -> bytes:
    schedule = [{"hour": hour, "mode": "eco"} for hour in range(20)]
    return json.dumps({"name": f"lamp {number}", "written": when, "schedule": schedule}).encode()


def prepare(cluster: ProcessCluster) -> None:
    """Creates the namespaces and the tables."""
    command(cluster, f"namespace create {PACKED} --noevict")
    for when in TIMES:
        command(cluster, f"namespace create {fleet_of(when)} --noevict")
        command(cluster, f"namespace create {counters_of(when)} --noevict --replicas 1 --no-compression")
        sql(cluster.home / DATABASE, f"CREATE TABLE {table_of(when)} (key TEXT PRIMARY KEY, value INTEGER)")


def write(cluster: ProcessCluster, source: ProcessCluster, when: str) -> Found:
    """Runs a worker for a moment. Returns the sync points that devices would save."""
    _write_packed(cluster, when)
    _write_plain_document(cluster, when)
    _write_uncached(cluster, source, when)
    if when == TIMES[-1]:
        command(cluster, f"namespace set {fleet_of(when)} --no-compression")
    with connect(cluster, fleet_of(when)) as client:
        return _write_devices(client)


def _write_packed(cluster: ProcessCluster, when: str) -> None:
    """The later writes go into pages that are compressed already."""
    step = 1 if when == TIMES[0] else 100
    with connect(cluster, PACKED) as client:
        client.put_many({packed_key(n): packed_value(n, when) for n in range(0, PACKED_KEYS, step)})
        client.delete(packed_key(1 + TIMES.index(when)))

    def has_dictionary(node: int) -> bool:
        files = (cluster.home / f"node-{node}/data/snapshots").rglob("*")
        try:
            return any(file.is_file() and DICTIONARY_MAGIC in file.read_bytes() for file in files)
        except FileNotFoundError:  # a newer snapshot has replaced it
            return False

    eventually(lambda: all(map(has_dictionary, cluster.nodes)), "each node has stored a dictionary")


def _write_plain_document(cluster: ProcessCluster, when: str) -> None:
    """A document is deflated unless its shard would split by size, and its namespace has no consumer."""

    def stays_plain() -> bool:
        client.delete(f"{when}-plain")
        client.devices.update(f"{when}-plain", json.loads(packed_value(0, when)))
        return bool(_document(client, f"{when}-plain")["staysPlain"])

    command(cluster, "plan resume split-by-size")
    with connect(cluster, PACKED) as client:
        eventually(stays_plain, "the nodes know that the planner splits")
    command(cluster, "plan pause split-by-size")


def _write_uncached(cluster: ProcessCluster, source: ProcessCluster, when: str) -> None:
    """The worker adds a row's number to a counter. An insert and a bounded increment remain queued."""
    name = counters_of(when)
    sql(cluster.home / DATABASE, f"INSERT INTO {table_of(when)} VALUES ('settled', 40)")
    with connect(cluster, name) as client:
        with working(cluster, source, ""):
            command(cluster, f"write-behind create stock --prefix stock/ --table {table_of(when)} -n {name}")
            client.increment("stock/settled", 2)
            eventually(lambda: client.get("stock/settled").value == b"42", "the counter includes its row")
        client.changes.create(CONSUMER, prefix="row/", stores=True)
        client.put("row/inserted", when, if_absent=True)
        client.increment("row/bounded", 2, maximum=10)


def _write_devices(client: holdfast.BlockingClient) -> Found:
    devices, points = client.devices, {}
    client.changes.create(CONSUMER, stores=True)
    devices.update("from-row", {"level": 2, "mode": "eco"}, row_version=ROW_VERSION)
    for name in ("deleted", "lost", "partial", "returned", "erased"):
        devices.update(name, {"level": 1, "mode": "eco"}, replace=True)
        points[name] = devices.sync(name).point
    client.changes.confirm(client.changes.take(CONSUMER))
    for name in ("deleted", "returned"):
        devices.delete(name)
    for name in ("lost", "partial"):
        client.delete(name)
    for name in ("partial", "returned"):
        devices.update(name, {"level": 3})
    devices.update("erased", {"mode": None, "only in the row": None})
    points["never cached"] = points["lost"]
    devices.delete("never cached")
    return points


def find(cluster: ProcessCluster) -> Found:
    """It changes nothing. `stored_features.find` has the settings of namespaces."""
    found: Found = {"documents": {}, "changed fields": {}, "uncached rows": {}}
    for when in TIMES:
        with connect(cluster, fleet_of(when)) as client:
            found["documents"][when] = {name: _document(client, name) for name in DEVICES}
            changes = client.changes.take(CONSUMER, peek=True).changes
            found["changed fields"][when] = {text(change.key): change.changed_at for change in changes}
        with connect(cluster, counters_of(when)) as client:
            changes = client.changes.take(CONSUMER, peek=True).changes
            marks = marks_of(changes)
            for change in changes:
                marks[text(change.key)] |= {"inserted_at": change.inserted_at, "bounded": change.bounded}
            found["uncached rows"][when] = marks | {"settled": text(client.get("stock/settled").value)}
    with connect(cluster, PACKED) as client:
        found["pages"] = _digest([(item.key, item.value) for item in client.scan(prefix="lamp/")])
        found["plain documents"] = {when: _document(client, f"{when}-plain") for when in TIMES}
    return found


def _document(client: holdfast.BlockingClient, name: str) -> Found:
    document = client.devices.get(name)
    record = MessageToDict(DeviceRecord.FromString(unpacked(client.get(name).value)))
    stored = ("rowRevision", "isPartial", "intents", "staysPlain")
    return {
        "desired": dict(document.desired),
        "version": document.version,
        "row_version": document.row_version,
        **{field: record.get(field) for field in stored},
    }


def find_history(cluster: ProcessCluster) -> Found:
    """The changes of the compressed namespace that its shard remembers. A backup does not have them."""
    (shard,) = command(cluster, f"shard list -n {PACKED}")
    with connect(cluster, PACKED) as client:
        latest = client.get(packed_key(0)).revision
        with client.watch(from_=[WatchPoint(shard["shard"], latest - 1000, b"", b"")]) as watch:
            events = islice((each for each in watch if isinstance(each, holdfast.Event)), 1000)
            return _digest([(each.kind.name, each.key, each.value, each.revision) for each in events])


def _digest(rows: list[tuple]) -> Found:
    return {"count": len(rows), "sha256": hashlib.sha256(repr(rows).encode()).hexdigest()}
