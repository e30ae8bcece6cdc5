"""Reads and changes the jobs of a cluster, with the caller's permissions. The worker takes the leases."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any, Final

import msgspec

from holdfast._admin.clients import admin_of, client_of, learn_namespace
from holdfast._shared.job_keys import DEFINITIONS, JOBS_NAMESPACE, LEASES, PARTS, STATES, STATUSES, WORKERS
from holdfast._shared.jobs.deletion import advising_if_full
from holdfast._shared.jobs.entries import Entry, check, decoded, entries_in, entry_of, workers_of
from holdfast._shared.jobs.records import Job, Worker
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.protocol.arguments import Compare, Step
from holdfast._shared.rollouts import KIND as ROLLOUT
from holdfast.changes import Backlog
from holdfast.changes._results import backlog_of
from holdfast.client import Client
from holdfast.errors import HoldfastError, InvalidError, Reason
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.types import Item
from holdfast.v1 import access_pb2, placement_pb2

POLL_S: Final = 0.1


def _administered(me: access_pb2.WhoAmIResponse) -> set[str]:
    return {right.namespace for right in me.rights if right.permission == right.PERMISSION_ADMIN}


class Jobs:
    """The jobs of the cluster to which a client is connected. Methods raise HoldfastError."""

    def __init__(self, client: Client) -> None:
        """Shares the connections of `client`, which may use any namespace. The caller still closes it."""
        self.client = client_of(client, JOBS_NAMESPACE)
        self._admin = admin_of(client)

    async def create(self, job: Job, **fields: Any) -> Entry:
        """Stores a new job, and creates the jobs namespace if necessary.

        Create the job's consumer first. `fields` override the corresponding fields of `job`.
        """
        check(job := msgspec.structs.replace(job, **fields))
        await self.create_namespace()
        key = DEFINITIONS + job.path
        steps = [Step.put(key, msgspec.json.encode(job)), *(Step.delete(p + job.path) for p in PARTS[1:])]
        with advising_if_full():
            written = await self.client.txn([Compare.absent(key)], steps)
        if not written:
            advice = f"choose another name, or run `holdfast job delete {job.path}`"
            raise invalid("name", f"job {job.path} already exists: {advice}")
        return Entry(job, written.revision)

    async def get(self, namespace: str, name: str) -> Entry | None:
        """Returns the entry of a job, or None if there is no such job."""
        path = f"{namespace}/{name}"
        definition, lease, status = await self._values(path, DEFINITIONS, LEASES, STATUSES)
        if definition[1] is None:
            return None
        return entry_of(path, definition[0], definition[1], status[1], lease[1])

    async def state(self, job: Job) -> dict[str, Any]:
        """Returns the state that the job last saved."""
        ((_, value),) = await self._values(job.path, STATES)
        return decoded(value, dict[str, Any]) or {}

    async def change(self, job: Job, *, if_unchanged: bool = False, **fields: Any) -> Entry:
        """Rewrites the job's definition with the given `Job` fields, which also restarts a stopped job.

        With `if_unchanged`, it fails unless `job` is still the latest definition.
        """
        check(msgspec.structs.replace(job, **fields))
        key = DEFINITIONS + job.path
        while True:
            stored = await self.client.get(key)
            present = entry_of(job.path, stored.revision, stored.value or b"", None, None)
            is_outdated = if_unchanged and present.job.generation != job.generation
            if present.flaw or present.job.id != job.id or is_outdated:
                raise invalid("name", f"job {job.path} was deleted or replaced in the meantime")
            value = msgspec.json.encode(present.changed(**fields))
            unchanged = Compare.revision(key, stored.revision)
            if written := await self.client.txn(
                [unchanged], [Step.put(key, value), Step.get(LEASES + job.path)]
            ):
                return entry_of(job.path, written.revision, value, None, written.results[1].value)

    async def delete(self, job: Job) -> None:
        """Deletes the job's keys, but not its consumer."""
        await self.client.txn([], [Step.delete(part + job.path) for part in PARTS])

    async def wait(self, job: Job, until: Callable[[Entry], bool], timeout_s: float) -> Entry | None:
        """Waits until the job satisfies `until` or the timeout passes, and returns the job's entry.

        Returns None if the job was deleted.
        """
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout_s
        # A phase depends on several keys, so this polls.
        while (entry := await self.get(job.namespace, job.name)) and not until(entry) and clock() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        return entry

    async def entries(self, namespace: str | None = None) -> list[Entry]:
        """Returns the jobs of a namespace, or by default all jobs that the caller may see."""
        return await self.entries_of((namespace,) if namespace else await self.namespaces(to_read=True))

    async def entries_of(self, namespaces: tuple[str, ...] | None) -> list[Entry]:
        """Returns the jobs of the given namespaces, or of all namespaces if `namespaces` is None."""
        prefixes = [""] if namespaces is None else [f"{namespace}/" for namespace in namespaces]
        items: list[Item] = []
        for part in (DEFINITIONS, LEASES, STATUSES):
            items += chain(*await asyncio.gather(*(self._scan(part + prefix) for prefix in prefixes)))
        return list(entries_in(items))

    async def live_rollout(self, namespace: str) -> Job | None:
        """Returns a rollout that may still write to the namespace's devices, or None if there is none."""
        entries = await self.entries(namespace)
        return next((each.job for each in entries if each.job.kind == ROLLOUT and each.phase != "done"), None)

    async def workers(self) -> list[Worker]:
        """Returns the running workers."""
        return workers_of(await self._scan(WORKERS)).running

    async def backlogs(self) -> dict[tuple[str, str], Backlog]:
        """Returns the backlog of each consumer, keyed by namespace and consumer name."""
        spaces = await self._list_namespaces()
        return {(s.name, each.name): backlog_of(each, s) for s in spaces for each in s.consumers}

    async def home_of(self, namespace: str) -> int | None:
        """Returns the namespace's `home` id, to be stored in `Job.home`, or None if there is no namespace."""
        return next((each.home for each in await self._list_namespaces() if each.name == namespace), None)

    async def namespaces(self, *, to_read: bool = False) -> tuple[str, ...] | None:
        """Returns the namespaces whose jobs the caller may change, or may read if `to_read` is set.

        Returns None if that applies to all namespaces.
        """
        me = await self._admin.who_am_i(access_pb2.WhoAmIRequest())
        right, administered = access_pb2.Right, _administered(me)
        readable = {r.namespace for r in me.rights if r.permission == right.PERMISSION_READ and not r.prefix}
        everything = {"*", JOBS_NAMESPACE} & readable if to_read else set()
        return None if not me.enabled or "*" in administered or everything else tuple(sorted(administered))

    async def own_namespace(self) -> str | None:
        """Returns the only namespace that the caller administers, or `default` without access control."""
        me = await self._admin.who_am_i(access_pb2.WhoAmIRequest())
        if not me.enabled:
            return DEFAULT_NAMESPACE
        administered = _administered(me) - {JOBS_NAMESPACE}
        return administered.pop() if len(administered) == 1 and "*" not in administered else None

    async def create_namespace(self) -> None:
        """Creates the namespace of jobs, unless it exists. The node chooses its settings."""
        try:
            if not await self.exist():
                wanted = placement_pb2.Namespace(name=JOBS_NAMESPACE)
                await self._admin.create_namespace(placement_pb2.CreateNamespaceRequest(namespace=wanted))
        except InvalidError as error:
            if error.field != "namespace.name" or not await self.exist():  # another client may have made it
                raise
        await learn_namespace(self.client, JOBS_NAMESPACE)

    async def exist(self) -> bool:
        """Returns whether the jobs namespace exists. Raises InvalidError if its settings could lose jobs."""
        for each in await self._list_namespaces():
            if each.name == JOBS_NAMESPACE:
                if each.eviction != each.EVICTION_NOEVICT or each.unit_parts != 1:
                    why = "was not made for jobs, and could lose them: move its keys away, and delete it"
                    raise invalid("namespace", f"{JOBS_NAMESPACE} {why}")
                return True
        return False

    async def _list_namespaces(self) -> Sequence[placement_pb2.Namespace]:
        return (await self._admin.list_namespaces(placement_pb2.ListNamespacesRequest())).namespaces

    async def _means_no_namespace(self, error: HoldfastError) -> bool:
        """Returns whether the error means that the jobs namespace is missing rather than hidden."""
        is_hidden = error.reason is Reason.PERMISSION_DENIED and error.field == "namespace"
        return (
            await self.namespaces(to_read=True) != ()
            if is_hidden
            else error.reason is Reason.UNKNOWN_NAMESPACE
        )

    async def _values(self, path: str, *parts: str) -> list[tuple[int, bytes | None]]:
        """Returns the revision and value of each of the given parts of a job."""
        try:
            readings = await asyncio.gather(*(self.client.get(part + path) for part in parts))
        except HoldfastError as error:
            if not await self._means_no_namespace(error):
                raise
            return [(0, None)] * len(parts)
        return [(reading.revision, reading.value) for reading in readings]

    async def _scan(self, prefix: str) -> list[Item]:
        try:
            return [item async for item in self.client.scan(prefix=prefix)]
        except HoldfastError as error:
            if not await self._means_no_namespace(error):
                raise
            return []
