"""A node process, a database server, and the code of jobs in this process. A lane runs a seed at a time."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, closing
from typing import NamedTuple
from unittest import mock

import holdfast
from holdfast._admin.clients import admin_of
from holdfast._admin.jobs import Jobs
from holdfast._shared.jobs.records import Job
from holdfast.v1 import placement_pb2
from holdfast_worker.destinations import Database
from holdfast_worker.procedures import Tracker
from holdfast_worker.run import RetryError, Run
from holdfast_worker.write_behind import job as write_behind
from holdfast_worker.write_behind import setup

from tests.differential import databases
from tests.integration.process_cluster import ProcessCluster

TIMEOUT_S = 90
KEYS_MAX = 16


class Stage:
    def __init__(self, cluster):
        self.lanes: list[Lane] = []
        self._cluster, self._restarting = cluster, asyncio.Lock()
        self._spared = set()

    async def spared(self, call):
        """Keeps the kills of other lanes away from an admin call, which is not retried once it was sent."""
        async with self._restarting:
            self._spared.add(task := asyncio.ensure_future(call))
        task.add_done_callback(self._spared.discard)
        return await task

    async def kill_node(self):
        async with self._restarting:
            if self._spared:
                await asyncio.wait(self._spared)
            self._cluster.nodes[1].kill()
            await asyncio.to_thread(self._cluster.start)


class Lane(NamedTuple):
    """clients: of namespaces of its own, by their numbers of shards."""

    database: databases.Database
    clients: dict[int, holdfast.Client]


@asynccontextmanager
async def staged(dialect, folder, lanes):
    async with AsyncExitStack() as stack:

        def connect(namespace):
            connecting = holdfast.connect(cluster.endpoints, namespace=namespace, timeout_s=TIMEOUT_S)
            return stack.enter_async_context(connecting)

        async def client_of(name, shards):
            wanted = placement_pb2.Namespace(
                name=name, limits={"keys": KEYS_MAX}, eviction_policy="fifo", hashed=shards > 1, replicas=1
            )  # fmt: skip
            await admin.create_namespace(
                placement_pb2.CreateNamespaceRequest(namespace=wanted, shards=shards)
            )
            return await connect(name)

        async def add_lane(name):
            database = stack.enter_context(closing(await asyncio.to_thread(new_database, name)))
            stage.lanes.append(
                Lane(database, {count: await client_of(f"{name}-{count}", count) for count in (1, 2)})
            )

        stack.enter_context(mock.patch.object(write_behind, "REPORT_S", 30))  # nobody reads the figures
        new_database = stack.enter_context(databases.server_of(dialect, folder))
        cluster = stack.enter_context(closing(ProcessCluster(folder / "cluster", nodes=1)))
        cluster.start(init=True)
        stage, admin = Stage(cluster), admin_of(client := await connect("default"))
        await Jobs(client).create_namespace()
        await asyncio.gather(*(add_lane(f"lane{number}") for number in range(lanes)))
        yield stage


class HeldJob:
    """Calls a job as a worker does, but without a lease, so that it stops and starts at once.

    Attributes:
        loses_confirmation: the call ends after its next commit, as if it had lost its lease.
        failures: the messages with which calls have ended.
    """

    def __init__(self, client, url, tasks: asyncio.TaskGroup):
        self.loses_confirmation, self.failures = False, Counter()
        self._client, self._url, self._tasks = client, url, tasks
        self._job = self._task = None
        self._state = {}
        self._verdict = asyncio.get_running_loop().create_future()

    async def create(self, prefix, mapping) -> str:
        """Returns why the job is refused, if it is."""
        space = self._client.namespace  # each lane has a database of its own, and so a destination
        job = Job(namespace=space, name=mapping.table, kind="write-behind", destination=space)
        request = setup.Request(
            mapping=mapping, prefix=prefix.encode(), copy=False, creates_table=False, queue_bytes=None,
            waits=False
        )  # fmt: skip
        self._job = (await setup.create(Tracker(self._client, print), job, request)).job
        self.start()
        return await self._verdict

    def start(self):
        self._task = self._task or self._tasks.create_task(self._work())

    async def stop(self):
        if task := self._task:
            self._task = None
            task.cancel()
            await asyncio.wait([task])

    async def troubles(self) -> list[str]:
        """For the report of a seed that has not come to its end."""
        found = list(self.failures)

        async def note(page):
            found.extend(f"{each.key!r}: {each.refusal}" for each in page.changes)

        if self._job:
            await self._client.changes.follow(self._job.consumer, note, once=True, refused=True, lease_s=None)
        return found

    async def delete(self):
        if self._job:
            await Jobs(self._client).delete(self._job)
            await self._client.changes.drop(self._job.consumer, discard=True, timeout_s=TIMEOUT_S)

    async def _work(self):
        while self._task:
            try:
                await write_behind.work(
                    Run(self._job, self._client, Database(self._url), self._state, self._save)
                )
            except (RetryError, holdfast.HoldfastError) as error:
                if isinstance(error, RetryError) and not self._verdict.done():
                    self._verdict.set_result(str(error))
                    return
                self.failures[str(error)] += 1
                await asyncio.sleep(0.05 * self.failures.total())

    async def _save(self, state):
        if self.loses_confirmation:
            self.loses_confirmation = False
            raise RetryError("lost confirmation")
        self._state = state
        if not self._verdict.done():
            self._verdict.set_result("")
