"""A fault gives the same reason and outcome, by whichever entry a request reaches the cluster.

Each fault gets a cluster of three real nodes. All entries are tried at the same time.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import grpc
import holdfast
import pytest
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2, devices_pb2, placement_pb2, types_pb2
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast_chaos.cluster import control_client

from tests.integration.command_line import Holdfast
from tests.integration.http_channel import HttpChannel
from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually, running

pytestmark = pytest.mark.slow

OK = "ok"
NO_QUORUM, BUSY, DISK_FULL = "NO_QUORUM refused", "BUSY refused", "DISK_FULL refused"

# "read" and "write" hold for each of DATA_ENTRIES. Admin commands are no operations on keys, so the limit on
# operations in flight does not apply to them: an operator must be able to act on an overloaded cluster.
# The same holds for full disks, on which the placement group has a reserve.
TABLE = {
    # fault           read       write      admin read admin write
    "leader killed": (OK,        OK,        OK,        OK),
    "majority lost": (NO_QUORUM, NO_QUORUM, NO_QUORUM, NO_QUORUM),
    "split":         (OK,        OK,        OK,        OK),
    "overload":      (BUSY,      BUSY,      OK,        OK),
    "full disk":     (OK,        DISK_FULL, OK,        OK),
}  # fmt: skip
DATA_ENTRIES = ("SDK stream", "unary stub", "SDK devices", "devices stub", "HTTP")

NAMESPACE = "fleet"
TIMEOUT_S = 10
NODE_MODULES = {"overload": "tests.integration.overloaded_node", "full disk": "holdfast_chaos.node"}
SMALL_SEGMENTS = "[wal]\nsegment_bytes = 8388608\n"

Request = Callable[[], Awaitable[object]]


def group_of(placement: Placement) -> int:
    """The one shard that all entries use."""
    (group,) = (shard.group for shard in placement.shards() if shard.namespace == NAMESPACE)
    return int(group)


# ---- faults: each returns when it has begun. `None`, or a function that waits for its end. ----


def kill_leader(cluster: ProcessCluster, placement: Placement) -> None:
    cluster.leader(group_of(placement)).kill()


def lose_majority(cluster: ProcessCluster, placement: Placement) -> None:
    """Waits until the last node has noticed. Before that, it may accept a write whose outcome stays open."""
    leader = cluster.leader(group_of(placement))
    last, other = (node for node in cluster.nodes.values() if node is not leader)
    leader.kill()
    other.kill()
    eventually(
        lambda: not any(replica.has_quorum for replica in (*last.replicas(), *last.placement())),
        "the last node without a quorum",
    )


def split(_: ProcessCluster, placement: Placement) -> Callable[[], None]:
    request = placement_pb2.SplitShardRequest(group=group_of(placement), place=b"\x80")
    return partial(placement.finish, placement.patiently("SplitShard", request).plan.id)


def overload(*_: object) -> None:
    """The nodes of this cluster have no room from their start."""


def fill_disks(cluster: ProcessCluster, _: Placement) -> None:
    """No node can create a file. Then the log's files are written until they are full."""
    for node in cluster.nodes.values():
        asyncio.run(control_client.command(int(node.address.rpartition(":")[2]), "full", **{"is": True}))

    with holdfast.connect_blocking(cluster.endpoints, namespace=NAMESPACE, timeout_s=TIMEOUT_S) as client:

        def is_refused() -> bool:
            try:
                client.put("filler", bytes(512 * 1024))
            except holdfast.RefusedError as refusal:
                return refusal.reason is Reason.DISK_FULL
            return False

        eventually(is_refused, "a write is refused for the full disks")


FAULTS: dict[str, Callable[[ProcessCluster, Placement], Callable[[], None] | None]] = {
    "leader killed": kill_leader,
    "majority lost": lose_majority,
    "split": split,
    "overload": overload,
    "full disk": fill_disks,
}


# ---- entries ----


class CommandFailedError(Exception):
    """Its text is the cell of the table."""


async def admin(cluster: ProcessCluster, *words: str) -> None:
    done = await asyncio.to_thread(Holdfast(cluster.endpoints), *words, "--timeout", f"{TIMEOUT_S}s")
    if done.status:
        reason = re.search("|".join(Reason.__members__), done.err)
        outcome = {3: "refused", 4: "unknown"}.get(done.status, f"exit code {done.status}")
        raise CommandFailedError(f"{reason[0] if reason else done.err} {outcome}")


def over_http(node: NodeProcess, verb: str) -> None:
    with HttpChannel(node.address) as web:
        answer = web.key(verb, "plain", None, {"Connect-Timeout-Ms": f"{TIMEOUT_S}000"}, namespace=NAMESPACE)
    if answer.status not in (200, 204) and "details" in answer.json():  # an absent key has none
        reason, outcome = (answer.error[name].partition("_")[2] for name in ("reason", "outcome"))
        raise CommandFailedError(f"{reason} {outcome.lower()}")
    assert answer.status in (200, 204, 404)


def requests(
    cluster: ProcessCluster, client: holdfast.Client, node: NodeProcess, channel: grpc.aio.Channel
) -> dict[str, Request]:
    cache, devices = CacheStub(channel), DevicesStub(channel)
    key = cache_pb2.Key(namespace=NAMESPACE, key=b"unary")
    get = cache_pb2.GetRequest(key=key, get=cache_pb2.Get(level=types_pb2.LEVEL_LINEARIZABLE))
    put = cache_pb2.PutRequest(key=key, put=cache_pb2.Put(value=b"1"))
    get_device = devices_pb2.DevicesGetRequest(namespace=NAMESPACE, device="stub")
    update = devices_pb2.DevicesUpdateRequest(namespace=NAMESPACE, device="stub", desired='{"a":1}')
    return {
        "SDK stream read": partial(client.get, "stream", level=holdfast.Level.LINEARIZABLE),
        "SDK stream write": partial(client.put, "stream", "1"),
        "unary stub read": partial(cache.Get, get, timeout=TIMEOUT_S),
        "unary stub write": partial(cache.Put, put, timeout=TIMEOUT_S),
        "SDK devices read": partial(client.devices.get, "sdk"),
        "SDK devices write": partial(client.devices.update, "sdk", {"a": 1}),
        "devices stub read": partial(devices.Get, get_device, timeout=TIMEOUT_S),
        "devices stub write": partial(devices.Update, update, timeout=TIMEOUT_S),
        "HTTP read": partial(asyncio.to_thread, over_http, node, "GET"),
        "HTTP write": partial(asyncio.to_thread, over_http, node, "PUT"),
        "admin read": partial(admin, cluster, "plan", "list"),
        "admin write": partial(admin, cluster, "plan", "pause", "merge"),
    }


async def cell_of(request: Request) -> str:
    """How a request ends, in the words of the table."""
    try:
        await request()
    except holdfast.HoldfastError as failure:
        return f"{failure.reason.name} {failure.outcome and failure.outcome.name.lower()}"
    except grpc.aio.AioRpcError as failure:
        attached = failure.trailing_metadata().get("holdfast-error-bin")
        if not isinstance(attached, bytes):
            return f"gRPC status {failure.code().name}"
        found = types_pb2.Error.FromString(attached)
        return f"{Reason(found.reason).name} {holdfast.Outcome(found.outcome).name.lower()}"
    except CommandFailedError as failure:
        return str(failure)
    return OK


async def observe(cluster: ProcessCluster, placement: Placement, fault: str) -> dict[str, str]:
    """The SDK connects before the fault. Stubs call a node that runs and, if possible, must forward."""
    async with holdfast.connect(cluster.endpoints, namespace=NAMESPACE, timeout_s=TIMEOUT_S) as client:
        leader = cluster.leader(group_of(placement))
        wait_for_end = await asyncio.to_thread(FAULTS[fault], cluster, placement)
        ending = asyncio.ensure_future(asyncio.to_thread(wait_for_end or (lambda: None)))
        node = min(filter(NodeProcess.is_running, cluster.nodes.values()), key=lambda node: node is leader)

        async def until_the_end(request: Request) -> str:
            while (cell := await cell_of(request)) == OK and not ending.done():
                pass
            return cell

        async with grpc.aio.insecure_channel(node.address) as channel:
            named = requests(cluster, client, node, channel)
            cells = await asyncio.gather(*map(until_the_end, named.values()))
        await ending
    return dict(zip(named, cells, strict=True))


def row_of(fault: str, home: Path) -> dict[str, str]:
    module = NODE_MODULES.get(fault, "holdfast_node")
    with (
        running(
            home, module=module, extra=SMALL_SEGMENTS, environment={"HOLDFAST_WEB_MODE": "on"}
        ) as cluster,
        closing(Placement(cluster)) as placement,
    ):
        placement.pause()
        Holdfast(cluster.endpoints).json(
            "namespace", "create", NAMESPACE, "--hashed", "--noevict", "--shards", "1"
        )
        return asyncio.run(observe(cluster, placement, fault))


@pytest.mark.parametrize("fault", TABLE)
def test_every_entry_reports_a_fault_as_the_table_says(fault: str, tmp_path: Path) -> None:
    """Reason and outcome depend on the fault, not on the entry."""
    read, write, admin_read, admin_write = TABLE[fault]
    expected = {"admin read": admin_read, "admin write": admin_write}
    for entry in DATA_ENTRIES:
        expected |= {f"{entry} read": read, f"{entry} write": write}

    assert row_of(fault, tmp_path) == expected
