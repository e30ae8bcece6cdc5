"""The users and the operator of a cluster that runs for years, with a model of what it must hold."""

from __future__ import annotations

import asyncio
import math
from collections import Counter

import pytest
from google.protobuf.message_factory import GetMessageClass
from holdfast._shared import system
from holdfast.patterns import Lock
from holdfast.v1 import (
    access_pb2,
    backup_pb2,
    cache_pb2,
    cluster_pb2,
    devices_pb2,
    placement_pb2,
    rollouts_pb2,
    tracing_pb2,
)
from holdfast.v1.backup_pb2_grpc import BackupStub

from tests.virtual.consumers import consuming, seen
from tests.virtual.scenarios import ScenarioCluster

DAY_S = 86_400
TOKENS_A_STEP = 5
_MODULES = (
    access_pb2,
    backup_pb2,
    cache_pb2,
    cluster_pb2,
    devices_pb2,
    placement_pb2,
    rollouts_pb2,
    tracing_pb2,
)
_METHODS = {
    f"{service.name}/{method.name}": method
    for module in _MODULES
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
_VIEW_VERBS = ("Get", "List", "Explain", "WhoAmI", "Count", "Find")
# These need the name of one key, device, rollout, plan or shard.
_LOOK_UPS = ("Get", "GetMany", "GetPlan", "GetSuccessors")


class Years:
    """Changes the cluster, and compares it with the model.

    Attributes:
        keys: the value of each key of the default namespace, and when it expires by the test's clock.
        devices: the number of changes of each device, and the step of the latest.
        valid_tokens: the ids of the tokens that outlast the run.
        counts: what has been done and checked, for the report.
    """

    def __init__(self, cluster: ScenarioCluster) -> None:
        self.cluster = cluster
        self.keys: dict[bytes, tuple[bytes, float]] = {}
        self.devices: dict[str, tuple[int, int]] = {}
        self.valid_tokens: set[str] = set()
        self.counts: Counter[str] = Counter()
        self._revision = 0

    async def call(self, name: str, /, *, at: int = 1, **fields):
        """Makes a unary call, such as `Access/ListTokens`."""
        method = _METHODS[name]
        request, response = GetMessageClass(method.input_type), GetMessageClass(method.output_type)
        channel = self.cluster.stubs(at).channel
        send = channel.unary_unary(f"/holdfast.v1.{name}", request.SerializeToString, response.FromString)
        return await send(request(**fields), timeout=30)

    async def begin(self) -> None:
        """Creates what lasts for the whole run, including two clients."""
        await self.cluster.create("fleet", eviction="EVICTION_NOEVICT")
        self._cache, self._fleet = await self.cluster.client(), await self.cluster.client("fleet")
        await self.call("Access/SetUser", name="ci", create=True)
        await self.call("Access/RevokeCertificate", key="a" * 64, name="stolen")
        for days in (0, 3000):
            created = await self.call(
                "Access/CreateToken", user="ci", ttl_ms=1000 * DAY_S * days, never_expires=not days
            )
            self.valid_tokens.add(created.token.id)
            await self._put(self._cache, b"lasting/%d" % days, b"first", days)
        await self._put(self._cache, b"three years", b"first", 1100)

    # ---- churn ----

    async def write(self, step: int) -> None:
        for _ in range(TOKENS_A_STEP):
            await self.call("Access/CreateToken", user="ci", ttl_ms=60_000)
        async with await self.cluster.client() as client:
            for days in (0.5, 49.8, 400.5):
                await self._put(client, f"{days}/{step % 4}".encode(), b"%d" % step, days)
        await self._change_devices(step)
        self.counts.update(tokens=TOKENS_A_STEP)

    async def reshape(self, step: int) -> None:
        """Creates and ends four shards."""
        await self._use_a_namespace(f"tenant-{step}")
        (whole,) = await self.cluster.shards()
        await self.cluster.carry_out("SplitShard", group=whole.group, key=b"5")
        left, right = await self.cluster.shards()
        await self.cluster.carry_out("MergeShards", group=left.group, other=right.group)
        self.counts.update(namespaces=1, splits=1, merges=1)

    async def _put(self, client, key: bytes, value: bytes, days: float) -> None:
        written = await client.put(key, value, ttl=days * DAY_S or None)
        assert written.revision > self._revision
        self._revision = written.revision
        self.keys[key] = value, system.wall() + (days * DAY_S or math.inf)

    async def _change_devices(self, step: int) -> None:
        for name in ("veteran", f"lamp-{step}"):
            await self._fleet.devices.update(name, {"step": step})
            await self._fleet.devices.sync(name, reported={"step": step})
            self.devices[name] = self.devices.get(name, (0, 0))[0] + 2, step
            document = (await self.call("Devices/Get", namespace="fleet", device=name)).document
            assert document.heard_ms == pytest.approx(system.wall_ms(), abs=2000)
        for name in list(self.devices)[1:-2]:
            assert await self._fleet.devices.delete(name)
            del self.devices[name]

    async def _use_a_namespace(self, name: str) -> None:
        admin = await self.cluster.admin_client()
        await admin.create_namespace(name, eviction="noevict")
        consumer = await consuming(self.cluster, name, prefix=b"order")
        async with await self.cluster.client(name) as client, Lock(client, "lock").hold():
            await client.devices.update("lamp", {"on": True})
            await self.call("Devices/Get", namespace=name, device="lamp")
            await self.call("Devices/Sync", namespace=name, device="lamp", reported='{"on":true}')
            await client.put("order", name)
        pages = await consumer.take()
        assert seen(pages) == {"order": (cache_pb2.Event.KIND_PUT, name)}
        assert await consumer.confirm(pages) == 1
        await consumer.set(drop_consumer="c")
        await admin.delete_namespace(name)
        await admin.aclose()

    # ---- checks ----

    async def check_data(self) -> None:
        live = {key: entry for key, entry in self.keys.items() if entry[1] > system.wall()}
        self.counts.update({"keys expired": len(self.keys) - len(live), "keys checked": len(live)})
        self.keys = live
        found = {item.key: item async for item in self._cache.scan()}
        assert found.keys() == live.keys()
        for key, (value, expires_at) in live.items():
            assert found[key].value == value
            assert (found[key].ttl_ms or math.inf) / 1000 == pytest.approx(expires_at - system.wall(), abs=2)
        assert {item.key.decode() async for item in self._fleet.scan()} == self.devices.keys()
        for name, (changes, step) in self.devices.items():
            device = await self._fleet.devices.get(name)
            assert (device.version, device.desired, device.reported) == (changes, *[{"step": step}] * 2)
        assert self.valid_tokens <= {token.id for token in (await self.call("Access/ListTokens")).tokens}
        assert [each.name for each in (await self.call("Access/ListRevocations")).revocations] == ["stolen"]

    async def back_up(self) -> None:
        """Makes the calls of `holdfast backup create` for the default namespace."""
        keys = []
        for shard in await self.cluster.shards():
            request = backup_pb2.ReadShardRequest(group=shard.group)
            async for page in BackupStub(self.cluster.stubs(1).channel).ReadShard(request):
                keys += page.records.places
        assert sorted(keys) == sorted(self.keys)
        await self.call("Backup/RecordBackup")
        self.counts["backups"] += 1

    async def look_at(self, node: int) -> None:
        """Asks a node for its metrics and for every status, figure and list."""
        assert (await self.cluster.nodes[node].ask("/metrics"))[0] == 200
        calls = []
        for name, method in _METHODS.items():
            if method.name.startswith(_VIEW_VERBS) and method.name not in _LOOK_UPS:
                fields = {"namespace": "fleet"} if "namespace" in method.input_type.fields_by_name else {}
                if method.name in ("GetNamespaceFigures", "GetReadSample"):
                    fields = {"name": "fleet"}
                calls.append(self.call(name, at=node, **fields))
        await asyncio.gather(*calls)
        self.counts["status calls"] += len(calls)
