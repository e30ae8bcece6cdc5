"""The runs of settings_runs.py on a whole cluster, under kills, splits, merges and a restore.

tests/virtual/settings_runs.py gives it nodes in virtual time, and tests/integration/settings_runs.py real
processes. Faults happen beside the steps, and a worker is killed at the end of each step that needs it.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from copy import deepcopy
from functools import partial

import holdfast
from holdfast._admin.connection import Connection
from holdfast._admin.methods import Admin
from holdfast._shared import system
from holdfast._shared.retry import is_transient
from holdfast.errors import HoldfastError
from holdfast.v1 import devices_pb2, groups_pb2, placement_pb2, rollouts_pb2
from holdfast_chaos.cluster.admin import CALL_ERRORS
from holdfast_cli.backup import create, restore, store

from tests.property.settings_runs import NAMES, STEPS, Run

NAMESPACE = "fleet"
CALL_S = 60
ON_NODES = STEPS | {"canary": 6, "stages": 2, "abort": 2, "undo": 4}


class OnNodes:
    """The site of a run. A subclass has `worker` and `start_for_restore` for its cluster."""

    def __init__(self, cluster, folder):
        self.cluster, self.folder, self.at_end = cluster, folder, AsyncExitStack()
        self.connect = partial(holdfast.connect, cluster.endpoints, timeout_s=CALL_S)

    async def open(self):
        self.client = await self.at_end.enter_async_context(self.connect(namespace=NAMESPACE))
        self.admin = await self.at_end.enter_async_context(Connection.to(self.cluster.endpoints, CALL_S))

    async def create_namespace(self):
        await self.cluster.admin.pause_planner()
        namespace = {"name": NAMESPACE, "eviction": "EVICTION_NOEVICT"}
        request = placement_pb2.CreateNamespaceRequest(namespace=namespace, cuts=[b"c"])
        await self.cluster.admin.call_until_answered(Admin.create_namespace, request)

    async def patiently(self, call):
        """Repeats a call whose outcome a kill has left unknown, as the manual permits."""
        async with asyncio.timeout(CALL_S):
            while True:
                try:
                    return await call()
                except HoldfastError as error:
                    if not (is_transient(error.reason) or isinstance(error, holdfast.UnknownOutcomeError)):
                        raise
                await asyncio.sleep(0.2)

    async def write(self, request):
        request.request_id = system.random_bytes(8).hex()
        return await self.client.devices._call(request, CALL_S)

    async def erase(self, name):
        await self.client.delete(name)

    async def export(self):
        request, lines = devices_pb2.DevicesFindRequest(as_export=True), []
        while True:
            page = await self.client.devices._call(request, CALL_S)
            lines += page.exported
            if not page.next:
                return lines
            request.page = page.next

    async def rollouts(self, method, name, **fields):
        fields |= {"request_id": name} if method == "Start" else {}
        request = getattr(rollouts_pb2, f"Rollouts{method}Request")(namespace=NAMESPACE, name=name, **fields)
        call = partial(getattr(self.admin, f"rollouts_{method.lower()}"), request)
        answer = await self.patiently(call)
        while method == "Survey" and answer.next:
            request.page, answer.next = answer.next, b""
            answer.MergeFrom(await self.patiently(call))
        return answer

    async def delete_group(self, name):
        request_id = system.random_bytes(8).hex()
        request = groups_pb2.GroupsDeleteRequest(namespace=NAMESPACE, name=name, request_id=request_id)
        return await self.patiently(partial(self.admin.groups_delete, request))

    async def back_up(self):
        return await create.create(self.admin, store.Folder(str(self.folder / "backups")), (), 100, _show)

    async def await_placement(self):
        """Nodes that wait for a restore are not ready."""
        request = placement_pb2.ListNodesRequest()
        async with asyncio.timeout(CALL_S):
            while True:
                nodes = (await self.cluster.admin.call_until_answered(Admin.list_nodes, request)).nodes
                if all(node.heard_ms_ago for node in nodes):
                    return
                await asyncio.sleep(0.2)

    async def restore(self, backup):
        """The cluster is lost, and a new one takes its addresses."""
        await self.at_end.aclose()
        await self.start_for_restore()
        async with Connection.to(self.cluster.endpoints, CALL_S) as admin:
            await restore.restore(
                admin, backup, {}, _show, lambda name: self.connect(namespace=name),
                other_cluster=False, users=None, restart_ttls=False, dry_run=False,
            )  # fmt: skip
        await self.cluster.all_ready()
        await self.open()


def _show(*_):
    pass


class Faults:
    """Kills nodes, and splits and merges the shards between the devices."""

    def __init__(self, run, seed):
        self.run, self.cluster, self.random = run, run.site.cluster, random.Random(f"faults {seed}")

    @asynccontextmanager
    async def happening(self):
        is_over = asyncio.Event()

        async def repeat(*faults):
            while not is_over.is_set():
                await asyncio.sleep(self.random.uniform(0, 3))
                with suppress(*CALL_ERRORS):  # a plan may meet a kill
                    await self.random.choice(faults)()

        tasks = [asyncio.create_task(repeat(fault)) for fault in (self.kill, self.reshape)]
        try:
            yield
            is_over.set()
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def kill(self):
        """Mostly one node, and sometimes all."""
        every = [*self.cluster.nodes.values()]
        nodes = every if self.random.random() < 0.15 else [self.random.choice(every)]
        self.run.note("kill", *(node.number for node in nodes))
        for node in nodes:
            node.kill()
        await asyncio.sleep(self.random.uniform(0, 2))
        for node in nodes:
            node.start()
        await self.cluster.all_ready()

    async def reshape(self):
        admin = self.cluster.admin
        request = placement_pb2.GetMapRequest(namespace=NAMESPACE)
        shards = (await admin.call_until_answered(Admin.get_map, request)).map.shards
        cut = self.random.choice(NAMES[1:]).encode()
        at = max(at for at, shard in enumerate(shards) if shard.start <= cut)
        if shards[at].start == cut:
            kind, plan = "merge", await admin.merge(shards[at - 1].group, shards[at].group)
        else:
            kind, plan = "split", await admin.split(shards[at].group, cut)
        if (await admin.wait_for_plan(plan)).phase == "done":
            self.run.note(kind, cut)


async def perform(seed, site, steps):
    """Takes a backup after a third of the steps, and returns to it after two thirds. Counts the steps."""
    run = Run(seed, site)
    faults = Faults(run, seed)

    async def go_on():
        async with faults.happening():
            for kind in run.random.choices([*ON_NODES], [*ON_NODES.values()], k=steps // 3):
                await run.step(kind)
                await asyncio.sleep(run.random.random() / 2)

    await site.create_namespace()
    async with site.at_end:
        await site.open()
        await run.perform(steps=0)
        await go_on()
        run.note("backup")
        backup, saved = await site.back_up(), deepcopy((run.model, run.undoable, run.started))
        await go_on()
        run.note("restore")
        await site.restore(backup)
        run.model, run.undoable, run.started = saved
        await run.compare()
        await go_on()
    return run.counts
