"""Guards that protect jobs when namespaces are created, changed, deleted or replaced.

A job refers to its namespace by name, and a name can be reused. Three rules keep the old and the new owner of
a name apart:

- A namespace cannot be deleted while it has an unfinished job. Jobs that have ended are deleted with it.
- That check can race with the start of a job, and is skipped while jobs cannot be read. Any jobs left under a
  name are therefore deleted before a namespace of that name is created or restored.
- That cleanup is skipped too if jobs cannot be read and access control is off. A job that could continue in
  another namespace therefore stores its own namespace's `home` (`Job.home`), and does nothing in any other.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import deepcopy
from functools import partial
from typing import Any, Final

from holdfast._shared.documents.store import Store
from holdfast._shared.job_keys import DEFINITIONS, JOBS_NAMESPACE, PARTS, STATES
from holdfast._shared.jobs.deletion import check_deletion, in_the_way
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.kinds import job_warning
from holdfast._shared.jobs.records import Job
from holdfast._shared.logged_errors import logged_error
from holdfast._shared.text import count_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE, NAMESPACE, KeyRange
from holdfast.v1 import backup_pb2, cache_pb2, mirrors_pb2
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.jobs.listing import entries_of, read_jobs
from holdfast_node.limits import TXN_OPERATIONS_MAX
from holdfast_node.node.node import NodeCore
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler
from holdfast_node.rpc.guards import Guards
from holdfast_node.shard.shard import Shard

JOBS_AT_ONCE: Final = TXN_OPERATIONS_MAX // len(PARTS)

log = logging.getLogger(__name__)
BUDGET_BYTES: Final = 64 << 20
_CHANGEABLE: Final = frozenset(("name", "budget_bytes", "replicas", "dry_run"))


class JobGuards:
    """Guards that wrap namespace calls, and raise HoldfastError to refuse them."""

    def __init__(
        self,
        context: NodeContext,
        core: NodeCore,
        store: Callable[[str, Call], Store],
        list_namespaces: Handler,
    ) -> None:
        self._context, self._core, self._store, self._list_namespaces = context, core, store, list_namespaces

    def guards(self) -> Guards:
        return {
            "Placement/CreateNamespace": self.create,
            "Placement/SetNamespace": self._set,
            "Placement/DeleteNamespace": self._delete,
            "Backup/BeginRestore": self._begin_restore,
            "Backup/StageNamespace": self._stage,
            "Mirrors/Follow": self._follow,
        }

    async def create(self, proceed: Handler, request: pb.CreateNamespaceRequest, call: Call) -> Any:
        """Guards CreateNamespace by deleting the jobs of an earlier namespace with the same name.

        For the jobs namespace itself, it replaces the requested settings with fixed ones.
        """
        name, removed = request.namespace.name, 0
        if name == JOBS_NAMESPACE:
            await self._context.formed()
            request = _jobs_namespace_request(request)
        elif NAMESPACE.match(name) and not call.is_forwarded:
            trial = deepcopy(request)
            trial.dry_run = True
            check_free = partial(proceed, trial, call)
            removed = await self._remove_leftovers(name, check_free, call, dry_run=request.dry_run)
        response = await proceed(request, call)
        if removed:
            response.explanation += f". {_deleted_text(removed)} of an earlier namespace of this name"
        return response

    async def _remove_leftovers(
        self, name: str, check_free: Callable[[], Awaitable[object]], call: Call, *, dry_run: bool
    ) -> int:
        """Deletes the jobs left under an unused namespace name, and returns their number.

        The jobs are read before checking that the name is free, so none of them can belong to a new owner.
        """
        while True:
            try:
                entries = await self._leftovers(name, call)
            except HoldfastError:
                await check_free()
                raise
            if entries:
                await check_free()
            if dry_run or await self._remove(entries, call):
                return len(entries)

    async def _leftovers(self, name: str, call: Call) -> list[Entry]:
        """Returns the jobs left under a namespace name that is about to be reused."""
        try:
            return await self._entries(name, call, with_orphans=True)
        except HoldfastError as exc:
            if not self._context.authorizer.enabled:
                return []
            risk = f"the administrators of {name} could read those of an earlier one"
            raise _unreadable(risk, exc) from None

    async def _set(self, proceed: Handler, request: pb.SetNamespaceRequest, call: Call) -> Any:
        if request.name == JOBS_NAMESPACE:
            _check_change(request)
        response = await proceed(request, call)
        if not call.is_forwarded and (warning := job_warning(request.drop_consumer, request.name)):
            response.explanation += f". Warning: {warning}"
        return response

    async def _delete(self, proceed: Handler, request: pb.DeleteNamespaceRequest, call: Call) -> Any:
        name = request.name
        if call.is_forwarded or request.confirm != name or name not in self._core.namespaces:
            return await proceed(request, call)
        try:
            entries = await self._entries(name, call)
        except HoldfastError as exc:
            if name == JOBS_NAMESPACE:
                raise _unreadable(f"{name} may have some, whose queues would fill up", exc) from None
            response = await proceed(request, call)
            response.explanation += (
                ". The jobs cannot be read now: see `holdfast job list` for any of its own"
            )
        else:
            check_deletion(name, entries)
            response = await proceed(request, call)
            with suppress(HoldfastError):  # the namespace is gone; reusing its name retries this
                if entries and (request.dry_run or await self._remove(entries, call)):
                    response.explanation += f". {_deleted_text(len(entries))} that had ended"
        response.knows_jobs = True
        return response

    async def _begin_restore(
        self, proceed: Handler, request: backup_pb2.BeginRestoreRequest, call: Call
    ) -> Any:
        """Refuses to restore over existing jobs, before any namespace is closed.

        StageNamespace checks again, with `check_range`.
        """
        is_open = not _closes_jobs(self._context.authorizer.restore)
        if JOBS_NAMESPACE in request.namespaces and is_open and not call.is_forwarded:
            check_deletion(JOBS_NAMESPACE, await self._entries(JOBS_NAMESPACE, call))
        return await proceed(request, call)

    async def _stage(self, proceed: Handler, request: backup_pb2.StageNamespaceRequest, call: Call) -> Any:
        """Deletes leftover jobs before a restore creates a namespace under a free name.

        Nobody else can take the name during the restore.
        """
        restore, space = self._context.authorizer.restore, request.namespace
        is_valid = restore is not None and restore.id == request.id and space.name in restore.namespaces
        if is_valid and not _closes_jobs(restore) and not call.is_forwarded:
            listed = await self._list_namespaces(pb.ListNamespacesRequest(), call)
            if listed.warning:  # this node's own list may lack a namespace
                raise error(Reason.NO_QUORUM, listed.warning)
            is_ready = any(each.name == space.name for each in listed.namespaces)
            while not is_ready:
                leftovers = await self._leftovers(space.name, call)
                is_ready = await self._remove(
                    [each for each in leftovers if not _belongs_to(each.job, space)], call
                )
        return await proceed(request, call)

    async def _follow(self, proceed: Handler, request: mirrors_pb2.MirrorsFollowRequest, call: Call) -> Any:
        """Updates the `home` of a namespace's jobs when the namespace becomes a mirror.

        The namespace gets a new home but keeps its owner, so its jobs must follow.
        """
        before = self._core.namespaces.get(request.namespace or DEFAULT_NAMESPACE)
        response = await proceed(request, call)
        if before is None or call.is_forwarded or request.dry_run:
            return response
        try:
            entries = [
                each for each in await self._entries(before.name, call) if each.job.home == before.home
            ]
            if entries:
                spaces = (await self._list_namespaces(pb.ListNamespacesRequest(), call)).namespaces
                home = next((each.home for each in spaces if each.name == before.name), before.home)
                for entry in entries if home != before.home else ():
                    await set_home(self._store(JOBS_NAMESPACE, call), entry, home)
        except HoldfastError as exc:  # the jobs will stop, and say what to do
            log.warning("jobs.not_moved namespace=%s: %s", before.name, logged_error(exc))
        return response

    async def _entries(self, namespace: str, call: Call, *, with_orphans: bool = False) -> list[Entry]:
        """Returns the jobs of a namespace, or all jobs if given the jobs namespace itself."""
        if JOBS_NAMESPACE not in self._core.namespaces:
            return []
        now = self._context.now()
        brief = Call(call.caller, now, (call.deadline - now) / 2)  # the guarded call needs the other half
        prefixes = PARTS if namespace == JOBS_NAMESPACE else [f"{part}{namespace}/" for part in PARTS]
        return (
            await read_jobs(self._store(JOBS_NAMESPACE, brief), prefixes, with_orphans=with_orphans)
        ).entries

    async def _remove(self, entries: Sequence[Entry], call: Call) -> bool:
        return await remove_jobs(self._store(JOBS_NAMESPACE, call), entries)


async def remove_jobs(jobs: Store, entries: Sequence[Entry]) -> bool:
    """Deletes the jobs, but stops and returns False if one has changed since it was read."""
    for first in range(0, len(entries), JOBS_AT_ONCE):
        some = entries[first : first + JOBS_AT_ONCE]
        keys = [(part + entry.job.path).encode() for entry in some for part in PARTS]
        if not await _if_unchanged(jobs, some, [{"key": key, "delete": {}} for key in keys]):
            return False
    return True


def _closes_jobs(restore: backup_pb2.Restore | None) -> bool:
    return restore is not None and (restore.whole_cluster or JOBS_NAMESPACE in restore.namespaces)


def _belongs_to(job: Job, saved: pb.Namespace) -> bool:
    """Returns whether a job is known to belong to this namespace of a backup.

    The job may have been restored before its namespace.
    """
    if job.home is not None:
        return job.home == saved.home
    queues = [saved.mirror.consumer_id, *(each.id for each in saved.consumers)]
    return job.settings.get("consumer_id") in list(filter(None, queues))


def check_range(shard: Shard, keys: KeyRange) -> None:
    """Refuses the deletion of a range that covers a job, by raising CONDITION_FAILED.

    The job's queue would otherwise be left behind, and a rollout could no longer be undone.
    """
    for entry in entries_of(shard.state._space.pages) if shard.entry.namespace == JOBS_NAMESPACE else ():
        if any((part + entry.job.path).encode() in keys for part in (DEFINITIONS, STATES)):
            raise in_the_way(f"the range has the job {entry.job.path}", [entry])


async def set_home(jobs: Store, entry: Entry, home: int) -> bool:
    """Sets a job's `home`, and returns False if the job has changed since it was read.

    The generation is kept, so a job that has ended does not start again.
    """
    value = json.dumps(entry.changed(home=home) | {"generation": entry.job.generation}).encode()
    put = {"key": (DEFINITIONS + entry.job.path).encode(), "put": {"value": value}}
    return await _if_unchanged(jobs, [entry], [put])


async def _if_unchanged(jobs: Store, entries: Sequence[Entry], steps: list[Any]) -> bool:
    compares = [
        {"key": (DEFINITIONS + each.job.path).encode(), "revision": each.revision} for each in entries
    ]
    txn: Any = {"compares": compares, "then": steps}
    return (await jobs.ask(cache_pb2.Operation(txn=txn))).txn.succeeded


def _deleted_text(count: int) -> str:
    return f"This also deletes {count_text(count, 'job')}"


def _unreadable(risk: str, exc: HoldfastError) -> HoldfastError:
    message = f"the jobs cannot be read now ({exc.message}), and {risk}: see `holdfast cluster health`"
    return error(Reason.CONDITION_FAILED, message, field="jobs")


def _jobs_namespace_request(request: pb.CreateNamespaceRequest) -> pb.CreateNamespaceRequest:
    """Builds the request that creates the jobs namespace.

    The settings are fixed, because the administrator of any namespace may create it.
    """
    settings = pb.Namespace(
        name=JOBS_NAMESPACE, budget_bytes=BUDGET_BYTES, eviction=pb.Namespace.EVICTION_NOEVICT, unit_parts=1
    )
    return pb.CreateNamespaceRequest(namespace=settings, dry_run=request.dry_run)


def _check_change(request: pb.SetNamespaceRequest) -> None:
    """Rejects changes to the jobs namespace that could evict a job, delay a lease or copy jobs."""
    for field, _ in request.ListFields():
        if field.name not in _CHANGEABLE and not (field.name == "limits" and not request.limits.ListFields()):
            why = (
                f"cannot be set for {JOBS_NAMESPACE}, which stores the jobs: only its budget and replicas can"
            )
            raise messages.invalid(field.name, why)
