"""The life of the `fleet` workload's site: rounds under the faults, then a restore and a full node.

The last two come after the other checkers have what they need, because a full node refuses the clients'
writes too.
"""

from __future__ import annotations

import asyncio
import random
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Final

import holdfast
import holdfast.admin
from holdfast._admin.jobs import Jobs

from holdfast_chaos.checkers.services.site import Values
from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.holdfast_cli import CommandFailedError, checked_cli
from holdfast_chaos.cluster.node_process import NodeEndedError
from holdfast_chaos.verdict import STUCK_S
from holdfast_chaos.workloads.recorder import Recorder
from holdfast_chaos.workloads.site_users import INDEXED, NAMESPACE, SiteUsers, answer_of

STORE: Final = "store"
"""A namespace without a chosen policy of eviction, whose keys fill a node."""
MEMORY_MIB: Final = 256
"""The memory limit of the node that is filled, which is the lowest that a node accepts."""
VALUE_BYTES: Final = 512 << 10
FILL_MIB_MAX: Final = MEMORY_MIB // 2
"""More than such a node has for keys."""
FILL_PAUSE_S: Final = 0.01
"""The pause between two values, so that the node notices in time that it is full."""
ROUND_PAUSE_S: Final = 0.5
CALL_S: Final = 10.0


async def create_namespace(cluster: Cluster) -> None:
    """Creates the site's namespace, before the time of the load begins."""
    async with _connect_admin(cluster) as admin:
        await admin.create_namespace(
            NAMESPACE, eviction="noevict", hashed=True, shards=2, indexed_paths=INDEXED
        )


def _connect_admin(cluster: Cluster) -> AbstractAsyncContextManager[holdfast.admin.AdminClient]:
    return holdfast.admin.connect(cluster.endpoints, timeout_s=STUCK_S)


async def _keys_of(client: holdfast.Client) -> set[bytes]:
    return {item.key async for item in client.scan(keys_only=True)}


class Site:
    """Drives a site on a running cluster. A step that fails is noted, and ends the site."""

    def __init__(self, cluster: Cluster, recorder: Recorder, rng: random.Random) -> None:
        self._cluster, self._recorder, self._rng = cluster, recorder, rng
        self._has_failed = False
        self._users: SiteUsers
        self._admin: holdfast.admin.AdminClient

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """Keeps the connections open for the block."""
        async with _connect_admin(self._cluster) as self._admin, self._connect(NAMESPACE) as client:
            self._users = SiteUsers(client, self._recorder, self._rng)
            yield

    async def run(self, is_over: Callable[[], bool]) -> None:
        """Creates the devices, and plays whole rounds until the load is over."""
        async with self._noting_failure("set up the site"):
            await self._users.set_up()
        while not is_over() and not self._has_failed:
            async with self._noting_failure("play a round"):
                await self._users.play_round()
            await asyncio.sleep(ROUND_PAUSE_S)

    async def conclude(self, say: Callable[[str], None]) -> None:
        """Restores the site from a backup, and then fills a node, on a cluster without faults."""
        for name, step in (("restore the site", self._restore), ("fill a node", self._fill_a_node)):
            if not self._has_failed:
                say(f"{self._recorder.now_s:.0f} s: {name}")
                async with self._noting_failure(name):
                    await step()

    @asynccontextmanager
    async def _noting_failure(self, step: str) -> AsyncIterator[None]:
        try:
            yield
        except* (holdfast.HoldfastError, CommandFailedError, NodeEndedError, TimeoutError) as errors:
            error = errors.exceptions[0]
            self._has_failed = True
            self._users.note("failure", text=f"could not {step}: {type(error).__name__}: {error}")

    def _connect(self, namespace: str) -> AbstractAsyncContextManager[holdfast.Client]:
        return holdfast.connect(self._cluster.endpoints, namespace=namespace, timeout_s=CALL_S)

    # ---- the restore ----

    async def _restore(self) -> None:
        """Goes back to a backup, after the devices have moved on from it."""
        users, folder = self._users, self._cluster.home / "backups"
        settings = await self._settings()
        await self._command("backup", "create", str(folder), "-n", NAMESPACE, "--load", "100")
        users.note("backup")
        await users.play_round()
        await answer_of(self._delete_jobs)
        await self._admin.delete_namespace(NAMESPACE)
        (backup,) = folder.iterdir()
        await self._command("backup", "restore", str(backup), "-n", NAMESPACE, "--no-users")
        users.note("restore", before=settings, after=await self._settings())
        await users.audit()
        await users.catch_up()
        await users.play_round()
        shutil.rmtree(folder)

    async def _delete_jobs(self) -> None:
        jobs = Jobs(self._users.client)
        for entry in await jobs.entries(NAMESPACE):
            await jobs.delete(entry.job)

    async def _settings(self) -> Values:
        namespace = await answer_of(partial(self._admin.get_namespace, NAMESPACE))
        if namespace is None:
            return {}
        return {"eviction": namespace.eviction, "indexed_paths": sorted(namespace.indexed_paths)}

    async def _command(self, *words: str) -> None:
        await checked_cli(*words, "--endpoints", self._cluster.endpoints, "--timeout", f"{STUCK_S:g}s")

    # ---- the full node ----

    async def _fill_a_node(self) -> None:
        """Fills a node with keys that have no TTL, uses the site meanwhile, and looks for the keys."""
        await self._admin.create_namespace(STORE)
        await self._shrink_a_node()
        async with self._connect(STORE) as client:
            keys, refusal = await self._fill(client)
            self._users.note("full", refusal=refusal)
            await self._users.play_full_round()
            stored = await answer_of(partial(_keys_of, client))
            lost = [key for key in keys if key.encode() not in stored]
            self._users.note("permanent_keys", written=len(keys), lost=lost)
        await self._admin.delete_namespace(STORE)

    async def _shrink_a_node(self) -> None:
        """Restarts a node of `STORE` with little memory, choosing one with the most shards of the site."""
        (store,) = await self._admin.list_shards(STORE)
        shards = await self._admin.list_shards(NAMESPACE)
        of_site = [replica.node for shard in shards for replica in shard.replicas]
        chosen = max((replica.node for replica in store.replicas), key=of_site.count)
        node = self._cluster.nodes[self._cluster.number_of(chosen)]
        await asyncio.to_thread(node.stop, STUCK_S)
        node.start(environment={"HOLDFAST_MEMORY_LIMIT_BYTES": f"{MEMORY_MIB}MiB"})
        await node.ready()

    async def _fill(self, client: holdfast.Client) -> tuple[list[str], str | None]:
        """Returns the keys that were stored, and the refusal of the next, or None if none was refused."""
        keys: list[str] = []
        for number in range((FILL_MIB_MAX << 20) // VALUE_BYTES):
            key = f"permanent-{number}"
            try:
                await answer_of(partial(client.put, key, self._rng.randbytes(VALUE_BYTES)), may_be_full=True)
            except holdfast.OutOfSpaceError as error:
                return keys, str(error)
            keys.append(key)
            await asyncio.sleep(FILL_PAUSE_S)
        return keys, None
