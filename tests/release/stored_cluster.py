"""Starts a cluster on the data directories of a release, and reads everything in it.

The same code reads from the release's own nodes, when the data is created, and from today's nodes in the
tests. So it uses only what that release offered.
"""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import tarfile
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import grpc
import holdfast
import pytest
from holdfast.client import shard_of
from holdfast.keys import KeyRange
from holdfast.types import EventKind, Level, Mark, MarkKind, WatchPoint
from holdfast.units import ORDERED
from holdfast.v1 import placement_pb2 as pb

from tests.certificates import Certificates, variables
from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually
from tests.integration.secured_cluster import command

STORED: Final = Path(__file__).parent / "stored"
NAMESPACES: Final = ("default", "fleet", "ledger", "small")
SPLITS: Final = ("m",)
SMALL_FILES: Final = "[wal]\nsegment_bytes = 8388608\ntotal_bytes_max = 33554432\n"
# The data of 0.1.0 needs its nodes' addresses.
# Other tests take ports from 12000 on, and the same + 10000 for peers.
GRPC_PORT, HTTP_PORT = 1960, 1970
NINE_YEARS_MS: Final = 9 * 365 * 24 * 3600 * 1000
KIB: Final = 1024
WITHIN_S: Final = 60
"""Time limit of all waits. Much longer than needed: it only ends a test that hangs."""

Found = dict[str, Any]


class StoredCluster(ProcessCluster):
    """Three nodes on the ports that are stored in the data."""

    def __init__(self, home: Path) -> None:
        super().__init__(home, splits=SPLITS, extra=SMALL_FILES)

    def address(self, node: int) -> str:
        return f"127.0.0.1:{GRPC_PORT + node}"

    def http(self, node: int) -> str:
        return f"127.0.0.1:{HTTP_PORT + node}"


@contextmanager
def alone_on_the_ports() -> Iterator[None]:
    """Allows only one test run at a time to use the fixed ports."""
    with (Path(tempfile.gettempdir()) / "holdfast-stored-cluster.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


@contextmanager
def secured(
    home: Path, nodes: int = 3, kind: type[ProcessCluster] = ProcessCluster
) -> Iterator[ProcessCluster]:
    """Nodes with TLS that are not yet started. Meanwhile every client of this process is the user admin.

    The certificates are new each time, so no stored one can expire.
    """
    certificates = Certificates(home / "certs")
    tls = certificates.client("admin")
    cluster = kind(
        home, nodes=nodes, splits=SPLITS, extra=SMALL_FILES, environment=variables(certificates.node())
    )
    for node in cluster.nodes.values():
        node.tls = tls
    with pytest.MonkeyPatch.context() as patch:
        for name, value in variables(tls._asdict()).items():
            patch.setenv(name, value)
        try:
            yield cluster
        finally:
            cluster.close()


@contextmanager
def restored(backup: Path, home: Path) -> Iterator[ProcessCluster]:
    """One new node into which a backup is restored."""
    with secured(home, nodes=1) as cluster:
        node = cluster.nodes[1]
        node.flags += ("--restore",)
        node.start()
        eventually(
            lambda: "enabled" in command(cluster, "--timeout 2s auth status", None), "the node answers"
        )
        command(cluster, f"backup restore {backup}")
        yield cluster


def record_of(release: str) -> Found:
    """The data that the release saved outside the cluster, and the data that it read from its own nodes."""
    return {"release": release, **json.loads((STORED / f"{release}.json").read_text(encoding="utf-8"))}


def unpack(name: str, folder: Path) -> None:
    """Extracts a stored archive."""
    with tarfile.open(STORED / f"{name}.tar.xz") as archive:
        archive.extractall(folder)


@contextmanager
def on_stored_data(release: str, home: Path) -> Iterator[ProcessCluster]:
    """Nodes with the data of a release that are not yet started."""
    if "services" in record_of(release):  # its nodes can all change their addresses at once
        with secured(home) as cluster:
            unpack(release, home)
            yield cluster
        return
    with alone_on_the_ports():
        cluster = StoredCluster(home)
        unpack(release, home)
        try:
            yield cluster
        finally:
            cluster.close()


def cut_log(data: Path) -> None:
    """Damages a stopped node's WAL, so that it ends inside its last record."""
    sizes = {file: len(file.read_bytes().rstrip(b"\0")) for file in (data / "wal").glob("*.wal")}
    segment = max(sizes, key=sizes.__getitem__)  # the others are spares
    os.truncate(segment, sizes[segment] - 1)


def lead_all(placement: Placement, node: NodeProcess) -> None:
    """Makes the node the leader of every shard of which it has a replica."""
    for shard in placement.shards():
        if node.number in [replica.node for replica in shard.replicas]:
            lead(placement, node, shard.group)


def lead(placement: Placement, node: NodeProcess, group: int) -> None:
    """Makes the node the leader of a group."""
    request = pb.TransferLeaderRequest(group=group, to_node=node.number)
    eventually(lambda: _transferred(placement, request), f"node {node.number} leads")


def _transferred(placement: Placement, request: pb.TransferLeaderRequest) -> bool:
    try:
        return bool(placement.ask("TransferLeader", request).leader == request.to_node)
    except grpc.RpcError:  # an election is running, or the node has just started
        return False


def text(data: bytes | None) -> str | None:
    """Bytes as JSON. Long values are shortened to a digest."""
    if data is None or len(data) <= 100:
        return None if data is None else data.decode("latin-1")
    return f"{len(data)} bytes from {data[:1].decode('latin-1')} to {data[-1:].decode('latin-1')}"


async def write(endpoints: str, namespace: str, when: str) -> None:
    """Makes every kind of write: values, counters, TTLs, binary data, deletes, conditions, transactions."""
    async with holdfast.connect(endpoints, namespace=namespace, timeout_s=30) as client:
        for device in ("a", "h", "n", "z"):
            await client.put(f"{device}/{when}", f"{when} of {device}")
            await client.put(f"{device}/both", when, ttl_ms=NINE_YEARS_MS)
            await client.increment(f"{device}/count", 5, ttl_ms=NINE_YEARS_MS)
            await client.put(f"{device}/deleted", when)
            await client.delete(f"{device}/deleted")
        await client.put(f"a/{when} empty", b"")
        await client.put(b"\x00\xff" + when.encode(), bytes(range(16)))
        await client.put(b"\xff\xfe" + when.encode(), b"\xff", ttl_ms=NINE_YEARS_MS)
        await client.touch("n/first", ttl_ms=NINE_YEARS_MS)
        held = await client.get("h/both")
        await client.compare_and_set("h/both", held.revision, f"{when}, compared")
        await client.txn(then=[holdfast.Step.put("z/txn", when), holdfast.Step.delete("z/first")])
        await client.put("a/expired", when, ttl_ms=10)
        while (await client.get("a/expired")).found:
            pass
        if namespace == "small":  # more than the budget
            for number in range(6):
                await client.put(f"large/{when}/{number}", b"%d" % number * (200 * KIB))


async def keys_of(endpoints: str, namespace: str, shards: int) -> Found:
    """Key -> value, revision and deadline, from the snapshot of a watch."""
    found: Found = {}
    async with (
        asyncio.timeout(WITHIN_S),
        holdfast.connect(endpoints, namespace=namespace) as client,
        client.watch(or_snapshot=True) as watch,
    ):
        async for item in watch:
            if isinstance(item, Mark):
                shards -= item.kind is MarkKind.CAUGHT_UP
                if not shards:
                    break
            else:
                found[str(text(item.key))] = [text(item.value), item.revision, item.deadline_ms]
    return dict(sorted(found.items()))


async def scanned(endpoints: str, namespace: str) -> Found:
    """Key -> value, revision and whether it expires, from a scan."""
    async with holdfast.connect(endpoints, namespace=namespace) as client:
        return {
            str(text(item.key)): [text(item.value), item.revision, item.ttl_ms > 0]
            async for item in client.scan()
        }


async def read_by_session(endpoints: str, namespace: str, token: str, keys: Iterable[str]) -> Found:
    """Key -> value and revision, read with a saved session token."""
    found = {}
    async with holdfast.connect(endpoints, namespace=namespace, session=bytes.fromhex(token)) as client:
        for key in keys:
            reading = await client.get(key.encode("latin-1"), level=Level.SESSION)
            found[key] = [text(reading.value), reading.revision, reading.served.level.name]
    return found


async def events_after(
    endpoints: str, namespace: str, points: list[list[Any]], last: Iterable[str]
) -> dict[str, list[Any]]:
    """Point and shard -> changes in order, from a watch that resumes at saved points.

    last: the last written keys, one for each point and shard. There is no order between shards.
    """
    found: dict[str, list[Any]] = {}
    awaited = set(last)
    async with (
        asyncio.timeout(WITHIN_S),
        holdfast.connect(endpoints, namespace=namespace) as client,
        client.watch(from_=[point_of(*point) for point in points]) as watch,
    ):
        while awaited:
            event = await anext(watch)
            assert isinstance(event, holdfast.Event)
            part = part_of(client, event.key, points)
            change = [event.kind.name, text(event.key), text(event.value), event.revision, event.deadline_ms]
            found.setdefault(part, []).append(change)
            if event.kind is EventKind.PUT:
                awaited.discard(str(text(event.key)))
    return dict(sorted(found.items()))


def part_of(client: holdfast.Client, key: bytes, points: list[list[Any]]) -> str:
    """The point that a key's changes follow, and the shard that delivers them."""
    shard = shard_of(client, key)
    assert shard is not None
    place = (shard.units or ORDERED).placed(key)
    ranges = ((group, KeyRange(bytes.fromhex(start), bytes.fromhex(end))) for group, _, start, end in points)
    return f"after {next(group for group, places in ranges if place in places)}, from {shard.group}"


def point_of(group: int, revision: int, start: str, end: str) -> WatchPoint:
    """Converts a saved watch point."""
    return WatchPoint(group, revision, bytes.fromhex(start), bytes.fromhex(end))


def placement_of(cluster: ProcessCluster) -> Found:
    """The data of the placement group: map, namespaces, nodes, planner settings and past plans.

    Nodes that have moved are not described by their address.
    """
    has_moved = cluster.nodes[1].tls is not None
    placement = Placement(cluster)
    try:
        shards = placement.shards()
        planning = placement.patiently("GetPlanning", pb.GetPlanningRequest()).planning
        namespaces = placement.patiently("ListNamespaces", pb.ListNamespacesRequest()).namespaces
        nodes = placement.patiently("ListNodes", pb.ListNodesRequest()).nodes
        plans = placement.patiently("ListPlans", pb.ListPlansRequest(ended=True)).plans
    finally:
        placement.close()
    return {
        "shards": [
            [s.group, s.namespace, text(s.start), text(s.end), [replica.node for replica in s.replicas]]
            for s in shards
        ],
        "paused": list(planning.paused),
        "namespaces": [
            [n.name, n.budget_bytes, n.eviction, n.strict_ttl, n.replicas, n.unit_parts, n.hashed]
            for n in namespaces
        ],
        "nodes": [
            [n.id, "" if has_moved else n.address, n.incarnation, n.weight, dict(n.labels)] for n in nodes
        ],
        "plans": [[plan.id, plan.kind, plan.phase] for plan in plans],
    }


async def find(cluster: ProcessCluster, saved: Found) -> Found:
    """All data, in the order in which a test reports differences."""
    placement = await asyncio.to_thread(placement_of, cluster)
    found: Found = {"placement": placement, "keys": {}, "scans": {}, "sessions": [], "events": []}
    for name in NAMESPACES:
        shards = sum(shard[1] == name for shard in placement["shards"])
        found["keys"][name] = await keys_of(cluster.endpoints, name, shards)
        found["scans"][name] = await scanned(cluster.endpoints, name)
    for name, token in saved["tokens"]:
        keys = [*found["keys"][name], "never written"]
        found["sessions"].append(await read_by_session(cluster.endpoints, name, token, keys))
    for name, points in saved["points"]:
        found["events"].append(await events_after(cluster.endpoints, name, points, saved["last"][name]))
    return found
