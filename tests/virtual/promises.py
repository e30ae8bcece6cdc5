"""Users who run beside the workload of a schedule. Each relies on a promise that no history can show.

They keep going during all faults, but a promise counts only under the conditions in which it is made.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter
from contextlib import AsyncExitStack, aclosing, contextmanager, suppress
from functools import partial

import grpc
import holdfast
import holdfast.admin
from holdfast import HoldfastError, Mark, MarkKind
from holdfast._admin.methods import Admin as Rpc
from holdfast.patterns._outages import cluster as outages
from holdfast.patterns._outages.shards import CACHE_TIMEOUT_S, WaitPolicy
from holdfast.v1 import cache_pb2, placement_pb2
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_chaos.verdict import CheckResult, Finding, conclude

from tests.virtual.cluster import VirtualCluster
from tests.virtual.entrances import ENTRANCES, Device, NodeError
from tests.virtual.faults import FaultLog
from tests.virtual.stubs import StubChannel

SNAPSHOT = "a snapshot has the writes before it"
SESSION = "a session waits for an election"
LEADERS = "a new namespace has leaders"
NEXT_CALL = "after an admin call, the next call at any node works"
ABANDONED = "a write that was given up does not overwrite a newer one"
SETTING = b"setting/a"
TIMEOUT_S = 5.0
ONE_NODE_FAILS = (["kill-one"], ["kill-leader"], ["pause-leader"], ["pause-follower"])
IMPATIENT_S = 0.3
UNNOTICED_S = 0.35
"""A node does not notice a shorter pause, so a write may start this much after its timeout."""


class BrokenError(Exception):
    """A user has not got what was promised."""


def demand(holds: object, otherwise: str) -> None:
    if not holds:
        raise BrokenError(otherwise)


class Users:
    def __init__(self, cluster: VirtualCluster, faults: FaultLog, *, has_devices: bool = False) -> None:
        """has_devices: whether the default namespace can hold devices, because it does not evict."""
        self._has_devices = has_devices
        self._cluster = cluster
        self._world = cluster.world
        self._faults = faults
        self._judged: Counter[str] = Counter()
        self._violations: list[Finding] = []

    def result(self) -> CheckResult:
        return conclude("promises", violations=self._violations, stats=dict(self._judged))

    async def run(self) -> None:
        """Until it is cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for user in (self._write_and_watch, self._keep_sessions, self._give_up_writes, self._operate):
                tasks.create_task(user(self._world.rng_of(user.__name__)))

    @contextmanager
    def promise(self, rule: str, despite: tuple[list[str], ...] = ()):
        """The block must neither fail nor break a demand, unless it meets other faults than these."""
        began, problem = self._world.now, None
        try:
            yield
        except (BrokenError, HoldfastError, grpc.RpcError, TimeoutError) as failure:
            problem = f"{type(failure).__name__}: {failure}"
        faults = self._faults.since(began)
        if not faults or faults in despite:
            self._judged[rule] += 1
            if problem:
                self._world.say(f"BROKEN: {rule}: {problem}")
                self._violations.append(Finding(rule, problem))

    def _connect(self, **options):
        return holdfast.connect(self._cluster.endpoints, timeout_s=TIMEOUT_S, **options)

    # ---- a service that writes a setting, and then starts to watch it ----

    async def _write_and_watch(self, rng: random.Random) -> None:
        async with self._connect() as client:
            for number in itertools.count():
                await asyncio.sleep(rng.uniform(0.2, 1.0))
                with self.promise(SNAPSHOT):
                    written = await client.put(SETTING, str(number))
                    revisions = await snapshot_of(client, "setting/")
                    demand(revisions.get(SETTING, 0) >= written.revision, f"{written}, then {revisions}")

    # ---- a web server that keeps its sessions only here, as the Django backend does ----

    async def _keep_sessions(self, rng: random.Random) -> None:
        async with self._connect() as client:
            keys = [shard.start + b"-session" for shard in await self._cluster.admin.shards()]
            for key in itertools.cycle(keys):  # one request at a time, as in a synchronous worker
                await asyncio.sleep(rng.uniform(0.0, 0.25))
                await self._use_session(client, key, saves=rng.random() < 0.2)

    async def _use_session(self, client: holdfast.Client, key: bytes, *, saves: bool) -> None:
        call = partial(client.put, key, "logged in") if saves else partial(client.get, key)
        with self.promise(SESSION, despite=ONE_NODE_FAILS):
            known = outages.Cluster.of(client)
            answer = await known.attempt(key, call, CACHE_TIMEOUT_S, wait_policy=WaitPolicy.INSIST)
            demand(answer is not None, f"it has given up {'saving' if saves else 'loading'} {key}")

    # ---- impatient callers, who give a write up and then write a newer value elsewhere ----

    async def _give_up_writes(self, rng: random.Random) -> None:
        kinds = [kind for name, kind in ENTRANCES.items() if name != "device" or self._has_devices]
        async with self._connect() as client, asyncio.TaskGroup() as tasks:
            for number in itertools.count():
                await asyncio.sleep(rng.uniform(0.1, 0.4))
                entrance = rng.choice(kinds)(rng.choice(list(self._cluster.nodes.values())).address)
                tasks.create_task(self._give_up_write(client, entrance, f"impatient/{number}", rng))

    async def _give_up_write(self, client: holdfast.Client, entrance, key: str, rng: random.Random) -> None:
        """Half of the callers cancel the call. The others stay connected, as a proxy may."""
        began = self._world.now
        with suppress(HoldfastError, grpc.RpcError, TimeoutError):
            async with aclosing(entrance), AsyncExitStack() as stack:
                async with asyncio.timeout(IMPATIENT_S):
                    await entrance.open()
                await asyncio.sleep(rng.uniform(0.0, 1.0))
                writing = asyncio.create_task(_write_impatiently(entrance, key))
                stack.callback(writing.cancel)
                await asyncio.sleep(IMPATIENT_S)
                if writing.done():
                    return
                if rng.random() < 0.5:
                    writing.cancel()
                await asyncio.sleep(UNNOTICED_S)
                overwrite = _overwrite_device if isinstance(entrance, Device) else _overwrite_key
                self._judge_abandoned(await overwrite(client, key), type(entrance).__name__, began)

    def _judge_abandoned(self, value: bytes, entrance: str, began: float) -> None:
        """A network that delays a request, or a wrong clock, can still make it late."""
        if all(name.startswith(("pause-", "kill-", "slow-")) for name in self._faults.since(began)):
            self._judged[ABANDONED] += 1
            if value != b"new":
                self._violations.append(Finding(ABANDONED, f"the key has {value}, written by {entrance}"))

    # ---- a script that sets namespaces up, and uses each step at once ----

    async def _operate(self, rng: random.Random) -> None:
        async with AsyncExitStack() as stack:
            admins, stubs = [], []
            for node in self._cluster.nodes.values():
                connecting = holdfast.admin.connect(node.address, timeout_s=TIMEOUT_S)
                admins.append(await stack.enter_async_context(connecting))
                stubs.append(CacheStub(await stack.enter_async_context(StubChannel(node.address))))
            for number in itertools.count():
                script = _Script(self, self._cluster, rng, admins, stubs, f"team-{number}")
                await script.run()
                await asyncio.sleep(rng.uniform(2.0, 6.0))


class _Script:
    """The life of one namespace. Each call goes to a random node. It ends at its first failure."""

    def __init__(self, users: Users, cluster: VirtualCluster, rng, admins, stubs, name: str) -> None:
        self._users = users
        self._cluster = cluster
        self._rng = rng
        self._admins = admins
        self._stubs = stubs
        self._name = name

    @property
    def _admin(self) -> holdfast.admin.AdminClient:
        return self._rng.choice(self._admins)

    async def run(self) -> None:
        changes = self._rng.sample([self._limit, self._split_and_merge, self._transfer, self._move], 2)
        for step in (self._create, *changes, self._delete):
            has_succeeded = False
            with self._users.promise(NEXT_CALL):
                await step()
                has_succeeded = True
            if not has_succeeded:
                return

    async def _create(self) -> None:
        if self._rng.random() < 0.5:
            await self._admin.create_namespace(self._name)
        else:  # as a stub or the command line: the SDK also waits for all nodes to learn of it
            await self._create_by_one_call()
        await self._write_and_read()

    async def _create_by_one_call(self) -> None:
        at_node = self._cluster.admin.for_node(self._rng.choice(self._cluster.numbers))
        request = placement_pb2.CreateNamespaceRequest(namespace={"name": self._name})
        created = await at_node.call(Rpc.create_namespace, request, TIMEOUT_S)
        if "no leader yet" in created.explanation:  # the node waits for a second, and slow disks need longer
            return
        with self._users.promise(LEADERS):
            replicas = await self._cluster.admin.all_replicas()
            leaders = sorted(replica.group for replica in replicas if replica.is_leader)
            shards = await self._admin.list_shards(self._name)
            demand(all(shard.group in leaders for shard in shards), f"{shards} are not among {leaders}")

    async def _limit(self) -> None:
        await self._admin.change_namespace(self._name, limits=holdfast.admin.Limits(keys=1000))
        found = await self._admin.get_namespace(self._name)
        demand(found and found.limits.keys == 1000, f"after a change of the limits: {found}")

    async def _split_and_merge(self) -> None:
        (whole,) = await self._admin.list_shards(self._name)
        left, right = await self._finish(await self._admin.split_shard(whole.group, at="m"))
        await self._finish(await self._admin.merge_shards(left.group, right.group))

    async def _move(self) -> None:
        (shard,) = await self._admin.list_shards(self._name)
        nodes = self._rng.sample(self._cluster.numbers, 3)
        if set(nodes) != {replica.node for replica in shard.replicas}:
            await self._finish(await self._admin.move_shard(shard.group, nodes))

    async def _finish(self, plan: holdfast.admin.Plan) -> list[holdfast.admin.Shard]:
        await self._admin.wait_for_plan(plan.id, timeout_s=30)
        shards = await self._admin.list_shards(self._name)
        wanted = [shard.group for shard in plan.targets]
        demand([shard.group for shard in shards] == wanted, f"after {plan.kind} into {wanted}: {shards}")
        await self._write_and_read()
        return shards

    async def _transfer(self) -> None:
        (shard,) = await self._admin.list_shards(self._name)
        await self._admin.transfer_leader(shard.group)
        await self._write_and_read()

    async def _delete(self) -> None:
        await self._admin.delete_namespace(self._name)
        demand(await self._admin.get_namespace(self._name) is None, "a deleted namespace is still listed")
        with suppress(grpc.RpcError):
            await self._write_and_read()
            demand(False, "a deleted namespace takes writes")

    async def _write_and_read(self) -> None:
        key, value = cache_pb2.Key(namespace=self._name, key_text="z"), self._rng.randbytes(8)
        put = cache_pb2.PutRequest(key=key, put={"value": value})
        await self._rng.choice(self._stubs).Put(put, timeout=TIMEOUT_S)
        found = await self._rng.choice(self._stubs).Get(cache_pb2.GetRequest(key=key), timeout=TIMEOUT_S)
        demand(found.item.value == value, f"after a put of {value}: {found}")


async def _write_impatiently(entrance, key: str) -> None:
    with suppress(NodeError, grpc.RpcError, OSError):
        await entrance.put(key, "old", namespace="default", timeout_s=IMPATIENT_S)


async def _overwrite_key(client: holdfast.Client, key: str) -> bytes:
    """Returns the value that the key has a while later."""
    await client.put(key, "new")
    await asyncio.sleep(2.0)
    return (await client.get(key)).value


async def _overwrite_device(client: holdfast.Client, name: str) -> bytes:
    await client.devices.update(name, {"mode": "new"})
    await asyncio.sleep(2.0)
    return (await client.devices.get(name)).desired["mode"].encode()


async def snapshot_of(client: holdfast.Client, prefix: str) -> dict[bytes, int]:
    """The revisions of the keys that a new watch has shown when the shard of SETTING has caught up."""
    revisions = {}
    async with asyncio.timeout(TIMEOUT_S), client.watch(prefix=prefix, or_snapshot=True) as watch:
        async for item in watch:
            if not isinstance(item, Mark):
                revisions[item.key] = item.revision
            elif item.kind is MarkKind.CAUGHT_UP and item.start <= SETTING < (item.end or b"\xff"):
                break
    return revisions
