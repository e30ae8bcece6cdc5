"""Writes and reads what needs feature level 5.

That is read leases, idempotency keys, reader leases and marks in queues, the permission `consume`, the
connections of devices, promoted mirrors, and the revocation of earlier certificates. As in
stored_services.py, everything exists twice: in snapshots, and only in the WAL.
"""

from __future__ import annotations

from dataclasses import asdict
from typing import Final

import grpc
import holdfast
from holdfast._shared.documents.connections import RUN
from holdfast._shared.documents.store import BRIDGE_KEY
from holdfast.changes import Change
from holdfast.v1 import cache_pb2, changes_pb2, devices_pb2, mirrors_pb2
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.changes_pb2_grpc import ChangesStub
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast.v1.mirrors_pb2_grpc import MirrorsStub

from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.release.stored_cluster import NINE_YEARS_MS, WITHIN_S, Found, text
from tests.release.stored_features import at_source, connect, values, working
from tests.release.stored_services import TIMES

CONSUMER: Final = "database"
ROWS: Final = "row/"
BRIDGE_RUN: Final = 7
READER_LEASE_MS: Final = 600_000  # the longest, so that it is still there when the nodes are killed


def leased(when: str) -> str:
    """The namespace that has all of this but the mirror."""
    return f"{when}-leased"


def promoted(when: str) -> str:
    return f"{when}-promoted"


def prepare(cluster: ProcessCluster, source: ProcessCluster) -> None:
    """Creates the namespaces."""
    command(cluster, f"certs ca --dir {cluster.home}/gateways")
    for when in TIMES:
        command(cluster, f"namespace create {leased(when)} --noevict")
        at_source(source, f"namespace create {promoted(when)}")
        command(cluster, f"{_mirror_command(source, when)} --no-wait")


def _mirror_command(source: ProcessCluster, when: str) -> str:
    return f"mirror create {promoted(when)} --from {source.endpoints} --destination source"


def write(cluster: ProcessCluster, source: ProcessCluster, when: str) -> str:
    """Returns the token of a user who may only consume. Runs a worker for a moment."""
    command(cluster, f"namespace set {leased(when)} --leases")
    _promote_mirror(cluster, source, when)
    write_queue(cluster, when)
    write_connections(cluster, when)
    folder = cluster.home / "gateways"
    command(cluster, f"certs client {when}-gateway --dir {folder}")
    command(cluster, f"certs revoke --earlier {folder}/{when}-gateway.crt --dir {folder}")
    command(cluster, f"role create {when}-consumer")
    command(cluster, f"role grant {when}-consumer consume -n {leased(when)}")
    command(cluster, f"user create {when}-consumer --role {when}-consumer")
    return command(cluster, f"token create {when}-consumer --ttl never")["secret"]


def _promote_mirror(cluster: ProcessCluster, source: ProcessCluster, when: str) -> None:
    name = promoted(when)
    with connect(source, name) as client:
        client.put_many({"kept": when, "removed": when})
    with working(cluster, source, ""):
        command(cluster, _mirror_command(source, when))
        eventually(lambda: values(cluster, name) == values(source, name), "the mirror has the keys")
    command(cluster, f"mirror promote {name} --force")
    with connect(cluster, name) as client:
        client.remove("removed")


def write_queue(cluster: ProcessCluster, when: str) -> None:
    """A change with each mark, waiting and set aside. One change is discarded, and a reader has a lease."""
    with connect(cluster, leased(when)) as client:
        client.changes.create(CONSUMER, prefix=ROWS, stores=True)
        client.put(f"{ROWS}discarded", when)
        _refuse_all(client)
        client.changes.confirm(client.changes.take(CONSUMER, refused=True), discard=True)
        _write_marked_changes(client, f"{ROWS}aside")
        _refuse_all(client)
        _write_marked_changes(client, f"{ROWS}waiting")
    request = changes_pb2.ChangesTakeRequest(
        namespace=leased(when), consumer=CONSUMER, reader="a reader that has died", lease_ms=READER_LEASE_MS
    )
    with cluster.nodes[1].channel() as channel:
        assert ChangesStub(channel).Take(request, timeout=WITHIN_S).lease_ms


def _write_marked_changes(client: holdfast.BlockingClient, prefix: str) -> None:
    client.put(f"{prefix}/written again", "before its removal")
    client.remove(f"{prefix}/written again")
    client.put(f"{prefix}/written again", "after its removal")
    client.increment(f"{prefix}/counter", 2, initial=40)


def _refuse_all(client: holdfast.BlockingClient) -> None:
    page = client.changes.take(CONSUMER)
    client.changes.confirm(page, {change.key: "it is wrong" for change in page.changes})


def write_connections(cluster: ProcessCluster, when: str) -> None:
    """Writes what an MQTT bridge would, except that its key does not expire."""
    notes = {
        "connected": {"connected": True},
        "rejected": {"connected": False, "rejection": "it is no JSON"},
    }
    with connect(cluster, leased(when)) as client, cluster.nodes[1].channel() as channel:
        client.put(BRIDGE_KEY, RUN.pack(BRIDGE_RUN), ttl_ms=NINE_YEARS_MS)
        for device, facts in notes.items():
            client.devices.update(device, {"level": 1})
            note = devices_pb2.DeviceConnectionNote(run=BRIDGE_RUN, number=1, **facts)
            request = devices_pb2.DevicesUpdateRequest(namespace=leased(when), device=device, connection=note)
            DevicesStub(channel).Update(request, timeout=WITHIN_S)


def increment_once(node: NodeProcess, when: str) -> Found:
    """An increment under a fixed idempotency key. Returns its answer, which each repeat must get too.

    A shard keeps the record for 105 s of its running time. So store it last, and repeat it first.
    """
    request = cache_pb2.IncrementRequest(
        key=cache_pb2.Key(namespace=leased(when), key_text="once"), increment=cache_pb2.Increment(by=1)
    )
    answer: Found = {}

    def is_answered() -> bool:
        try:
            response = stub.Increment(request, metadata=[("idempotency-key", when)], timeout=WITHIN_S)
        except grpc.RpcError as failure:
            if failure.code() is not grpc.StatusCode.UNAVAILABLE:
                raise
            return False
        answer.update(number=response.number, revision=response.revision)
        return True

    with node.channel() as channel:
        stub = CacheStub(channel)
        eventually(is_answered, "the shard has a leader")
    return answer


def find(cluster: ProcessCluster, tokens: Found) -> Found:
    """It changes nothing. `stored_features.find` has the settings of namespaces, and the revocations."""
    readers = {"marks": _marks, "connections": _connections, "promotions": _promotion}
    found = {what: {when: read(cluster, when) for when in TIMES} for what, read in readers.items()}
    found["consumers"] = {when: _permissions(cluster, when, tokens[when]) for when in TIMES}
    return found


def _marks(cluster: ProcessCluster, when: str) -> Found:
    with connect(cluster, leased(when)) as client:
        waiting = client.changes.take(CONSUMER, peek=True)
        aside = client.changes.take(CONSUMER, peek=True, refused=True)
        found = marks_of([*waiting.changes, *aside.changes])
        try:
            client.changes.wait(f"{ROWS}discarded")
        except holdfast.HoldfastError as refusal:
            found["a wait for the discarded write"] = refusal.reason.name
    return found


def marks_of(changes: list[Change]) -> Found:
    names = ("revision", "refusal", "removed_at", "counted_from", "counted_at", "hides_write")
    return {
        text(change.key): {"value": text(change.value)} | {name: getattr(change, name) for name in names}
        for change in changes
    }


def _connections(cluster: ProcessCluster, when: str) -> Found:
    with connect(cluster, leased(when)) as client:
        return {name: asdict(client.devices.get(name).connection) for name in ("connected", "rejected")}


def _promotion(cluster: ProcessCluster, when: str) -> Found:
    request = mirrors_pb2.MirrorsStatusRequest(namespace=promoted(when))
    with cluster.nodes[1].channel() as channel:
        (shard,) = MirrorsStub(channel).Status(request, timeout=WITHIN_S).ranges
    return {
        "keys": values(cluster, promoted(when)),
        "promoted_revision": shard.promoted_revision,
        "revisions of the source": [part.revision for part in shard.parts],
        "has_unstored_removals": shard.has_unstored_removals,
    }


def _permissions(cluster: ProcessCluster, when: str, token: str) -> Found:
    """What the user who may only consume gets for the queue, and for a write."""
    with connect(cluster, leased(when), token) as client:
        found: Found = {"peek": len(client.changes.take(CONSUMER, peek=True).changes)}
        try:
            client.put("forbidden", "")
        except holdfast.HoldfastError as refusal:
            found["put"] = refusal.reason.name
    return found
