"""Reads and changes the jobs of a cluster, with the caller's rights. Leases are taken in lease.py."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeVar

import msgspec
from holdfast import Client, Compare, Item, Step
from holdfast._session import unary
from holdfast._shared.job_keys import (
    DEFINITIONS,
    JOBS_NAMESPACE,
    LEASES,
    PARTS,
    STATES,
    STATUSES,
    WORKERS,
)
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.protocol.arguments import checked_namespace
from holdfast.errors import HoldfastError, InvalidError, Reason
from holdfast.keys import NAMESPACE
from holdfast.v1 import access_pb2, placement_pb2

from holdfast_worker.records import Job, Status, Worker

DEFINITION_BYTES_MAX: Final = 256 << 10
POLL_S: Final = 0.1

Record = TypeVar("Record")


class Entry(NamedTuple):
    """A job with all that is stored about it but its state.

    Attributes:
        revision: of the definition.
        status: the latest, which may be of an earlier definition. None: no worker has held the job.
        holder: the worker that has the lease. Empty: none.
        flaw: why the definition cannot be read. `job` then has only namespace and name.
    """

    job: Job
    revision: int
    status: Status | None = None
    holder: str = ""
    flaw: str = ""

    @property
    def phase(self) -> str:
        """A phase of `Status`, or: waiting (for a worker), pausing, paused."""
        latest = self.status.phase if self.status and self.status.revision == self.revision else ""
        if self.job.paused:
            return "pausing" if self.holder else "paused"
        if latest in {"stopped", "done"}:
            return latest
        return (latest or "starting") if self.holder else "waiting"


def entry_of(path: str, revision: int, definition: bytes, status: bytes | None, lease: bytes | None) -> Entry:
    """Decodes the values of a job's keys. Any administrator may have written anything there."""
    namespace, _, name = path.partition("/")
    try:
        job = msgspec.json.decode(definition, type=Job)
        # Rights are checked on the key, so a definition must not name another namespace.
        flaw = "" if (job.namespace, job.name) == (namespace, name) else f"it calls itself {job.path[:140]!r}"
    except (ValueError, RecursionError) as problem:
        flaw = str(problem)
    if flaw:
        job = Job(namespace=namespace, name=name, kind="", id="", created_ms=0)
    holder = "" if lease is None else (decoded(lease, Worker) or Worker(name="unknown")).name
    return Entry(job, revision, decoded(status, Status), holder, flaw)


def decoded(value: bytes | None, form: type[Record]) -> Record | None:
    """None if there is no value, or it has another form."""
    try:
        return None if value is None else msgspec.json.decode(value, type=form)
    except (ValueError, RecursionError):
        return None


class Jobs:
    """The jobs of the cluster to which a client is connected. Methods raise HoldfastError."""

    def __init__(self, client: Client) -> None:
        """client: of any namespace. It stays the caller's to close."""
        self.client = Client(
            client._backend, client._watches, namespace=JOBS_NAMESPACE, timeout_s=client.timeout_s
        )

    async def create(self, job: Job) -> Entry:
        """Stores a new job, and creates the namespace of jobs if needed. Create its consumer before."""
        check(job)
        await self._create_namespace()
        key = DEFINITIONS + job.path
        steps = [Step.put(key, msgspec.json.encode(job)), *(Step.delete(p + job.path) for p in PARTS[1:])]
        if not (written := await self.client.txn([Compare.absent(key)], steps)):
            advice = f"choose another name, or run `holdfast job delete {job.path}`"
            raise invalid("name", f"job {job.path} already exists: {advice}")
        return Entry(job, written.revision)

    async def get(self, namespace: str, name: str) -> Entry | None:
        """None: there is no such job."""
        path = f"{namespace}/{name}"
        definition, status, lease = await self._values(path, DEFINITIONS, STATUSES, LEASES)
        if definition[1] is None:
            return None
        return entry_of(path, definition[0], definition[1], status[1], lease[1])

    async def state(self, job: Job) -> dict[str, Any]:
        """What the job has last saved."""
        ((_, value),) = await self._values(job.path, STATES)
        return decoded(value, dict[str, Any]) or {}

    async def change(self, job: Job, **fields: Any) -> Entry:
        """Writes the definition again with these fields of `Job`. So it also starts a stopped job."""
        check(msgspec.structs.replace(job, **fields))
        key = DEFINITIONS + job.path
        while True:
            stored = await self.client.get(key)
            # As plain JSON, so that the fields of newer releases stay.
            document = decoded(stored.value, dict[str, Any])
            if document is None or document.get("id") != job.id:
                raise invalid("name", f"job {job.path} was deleted or replaced meanwhile")
            value = msgspec.json.encode(document | fields)
            unchanged = Compare.revision(key, stored.revision)
            if written := await self.client.txn(
                [unchanged], [Step.put(key, value), Step.get(LEASES + job.path)]
            ):
                return entry_of(job.path, written.revision, value, None, written.results[1].value)

    async def delete(self, job: Job) -> None:
        """Removes its keys. Its consumer stays."""
        await self.client.txn([], [Step.delete(part + job.path) for part in PARTS])

    async def wait(self, job: Job, until: Callable[[Entry], bool], timeout_s: float) -> Entry | None:
        """The job once `until` is true of it, or when the time is up. None: it was deleted."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout_s
        while (entry := await self.get(job.namespace, job.name)) and not until(entry) and clock() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        return entry

    async def entries(self, namespace: str | None = None) -> list[Entry]:
        """The jobs of a namespace. Default: of all that the caller may see."""
        namespaces = (namespace,) if namespace else await self.namespaces(to_read=True)
        found: dict[str, dict[str, Item]] = {DEFINITIONS: {}, STATUSES: {}, LEASES: {}}
        for prefix in prefixes_of(namespaces):
            for part, items in found.items():
                items.update({path_in(part, item.key): item for item in await self._scan(part + prefix)})

        def value(part: str, path: str) -> bytes | None:
            return found[part][path].value if path in found[part] else None

        return [
            entry_of(path, item.revision, item.value or b"", value(STATUSES, path), value(LEASES, path))
            for path, item in found[DEFINITIONS].items()
        ]

    async def workers(self) -> list[Worker]:
        """Those that run. A worker announces itself only once the namespace of jobs exists."""
        return [worker for item in await self._scan(WORKERS) if (worker := decoded(item.value, Worker))]

    async def namespaces(self, *, to_read: bool = False) -> tuple[str, ...] | None:
        """Those whose jobs the caller may change, or read. None: all."""
        me = access_pb2.WhoAmIResponse.FromString(await self.call("Access/WhoAmI", b""))
        right = access_pb2.Right
        administered = {r.namespace for r in me.rights if r.permission == right.PERMISSION_ADMIN}
        readable = {r.namespace for r in me.rights if r.permission == right.PERMISSION_READ and not r.prefix}
        everything = {"*", JOBS_NAMESPACE} & readable if to_read else set()
        return None if not me.enabled or "*" in administered or everything else tuple(sorted(administered))

    async def call(self, method: str, request: bytes) -> bytes:
        """Calls a method that is safe to repeat, on any node."""
        session: Any = self.client._backend
        return await unary.call(session, f"/holdfast.v1.{method}", request, self.client.timeout_s)

    async def _create_namespace(self) -> None:
        if await self.exist():
            return
        request = placement_pb2.CreateNamespaceRequest(
            namespace=placement_pb2.Namespace(
                name=JOBS_NAMESPACE, eviction=placement_pb2.Namespace.EVICTION_NOEVICT, unit_parts=1
            )
        )
        try:
            await self.call("Placement/CreateNamespace", request.SerializeToString())
        except InvalidError as problem:
            if "already exists" not in problem.message:
                raise

    async def exist(self) -> bool:
        """Whether the cluster has the namespace of jobs."""
        answer = placement_pb2.ListNamespacesResponse.FromString(
            await self.call("Placement/ListNamespaces", b"")
        )
        return any(each.name == JOBS_NAMESPACE for each in answer.namespaces)

    async def _values(self, path: str, *parts: str) -> list[tuple[int, bytes | None]]:
        """Revisions and values."""
        try:
            readings = await asyncio.gather(*(self.client.get(part + path) for part in parts))
        except HoldfastError as problem:
            if problem.reason is not Reason.UNKNOWN_NAMESPACE:
                raise
            return [(0, None)] * len(parts)
        return [(reading.revision, reading.value) for reading in readings]

    async def _scan(self, prefix: str) -> list[Item]:
        try:
            return [item async for item in self.client.scan(prefix=prefix)]
        except HoldfastError as problem:
            if problem.reason is not Reason.UNKNOWN_NAMESPACE:
                raise
            return []


def prefixes_of(namespaces: tuple[str, ...] | None) -> list[str]:
    """What the paths of their jobs begin with."""
    return [""] if namespaces is None else [f"{namespace}/" for namespace in namespaces]


def path_in(part: str, key: bytes) -> str:
    return key.decode(errors="replace").removeprefix(part)


def check(job: Job) -> None:
    """Raises InvalidError unless the job may be stored. Call it before you create its consumer."""
    checked_namespace(job.namespace)
    if job.namespace == JOBS_NAMESPACE:
        raise invalid("namespace", f"{JOBS_NAMESPACE} stores the jobs, and cannot have one")
    for field, name in (("name", job.name), ("destination", job.destination or "none")):
        if not NAMESPACE.match(name):
            allowed = "1 to 64 of a-z, 0-9, '.', '_' and '-', starting and ending with a letter or digit"
            raise invalid(field, f"{name[:200]!r} is not a valid name: use {allowed}")
    settings = json.dumps(job.settings)
    if len(settings) > DEFINITION_BYTES_MAX:
        raise invalid("settings", f"have {len(settings)} bytes; the limit is {DEFINITION_BYTES_MAX}")
