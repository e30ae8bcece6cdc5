"""The handlers of holdfast.v1.Tables, and the guards that keep other writers from a followed table's keys."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from holdfast._shared import rollouts
from holdfast._shared.device_names import DEVICE_BYTES_MAX
from holdfast._shared.device_rules import OwningTable
from holdfast._shared.job_keys import JOBS_NAMESPACE, PARTS
from holdfast._shared.jobs import tables
from holdfast._shared.jobs.deletion import has_ended, in_the_way
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.records import Job
from holdfast._shared.protocol.arguments import check_name, checked_namespace
from holdfast._shared.retry import is_transient
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE, KeyRange
from holdfast.v1 import backup_pb2, cache_pb2, placement_pb2
from holdfast.v1 import tables_pb2 as pb

from holdfast_node.devices.service import DevicesService
from holdfast_node.jobs.listing import read_jobs
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.cluster import Namespace
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler, Method, methods_of
from holdfast_node.rpc.guards import Guards
from holdfast_node.rpc.placement.leader import LeaderCalls, Leading
from holdfast_node.shard.shard import Shard
from holdfast_node.tables.waits import TableWaits, following_jobs

RETRY_S: Final = 1.0
_DELETE_MARKER: Final = cache_pb2.Operation(key=tables.MARKER_KEY, delete=cache_pb2.Delete())


class TablesService:
    def __init__(
        self, context: NodeContext, core: NodeCore, leader: LeaderCalls, devices: DevicesService
    ) -> None:
        self._context, self._core, self._leader, self._devices = context, core, leader, devices
        self._waits = TableWaits(devices.own_store, devices.in_task, context.now)
        self._emptied: set[str] = set()  # the namespaces whose markers are still to be deleted

    def methods(self) -> list[Method]:
        return methods_of(pb, "Tables", {"Wait": self._wait, "Claim": self._claim, "Release": self._release})

    def guards(self) -> Guards:
        return {"Placement/SetNamespace": self._set_namespace, "Backup/BeginRestore": self._begin_restore}

    async def _enter(self, request: Any) -> None:
        await self._context.formed()
        request.namespace = checked_namespace(request.namespace or DEFAULT_NAMESPACE)
        if request.name or not isinstance(request, pb.TablesWaitRequest):
            check_name(request.name, "name")

    async def _wait(self, request: pb.TablesWaitRequest, call: Call) -> pb.TablesWaitResponse:
        await self._enter(request)
        if self._context.authorizer.is_active:
            call.caller.enter(request.namespace)
        current_ms = await self._waits.wait(request.namespace, request.name, call.deadline)
        return pb.TablesWaitResponse(current_ms=current_ms)

    # ---- ownership ----

    async def _claim(self, request: pb.TablesClaimRequest, call: Call) -> Any:
        await self._enter(request)
        return await self._leader.at_leader(self._claim_at_leader, request, call)

    async def _claim_at_leader(self, leading: Leading, request: pb.TablesClaimRequest) -> Any:
        name, store = request.namespace, self._devices.store(JOBS_NAMESPACE, leading.call)
        entries = (await read_jobs(store, [f"{part}{name}/" for part in PARTS])).entries
        job = next((each.job for each in entries if each.job.name == request.name), None)
        if job is None or (job.kind, job.id, job.paused) != (tables.KIND, request.job_id, False):
            raise messages.invalid("name", f"there is no running job {request.name} with this id")
        if (space := leading.state.namespaces.get(name)) is None:
            raise self._context.routing.unknown_namespace(name)
        if space.mirror.is_copy:
            raise error(Reason.READ_ONLY, space.mirror.refusal_text())
        _check_is_only_writer(job, space, entries)
        if job.settings.get("devices"):
            self._devices.check_namespace(name)
            label, prefix = (str(job.settings.get(it, ""))[:DEVICE_BYTES_MAX] for it in ("table", "prefix"))
            table = OwningTable(label, job.name, job.id, request.has_labels, prefix)
            owner = await self._devices.rules.set_table(leading, name, job.name, table)
            if owner not in ("", job.name):
                advice = f"use another namespace, or run `holdfast follow delete {name}/{owner}`"
                raise error(Reason.CONDITION_FAILED, f"namespace {name} already follows a table: {advice}")
        return pb.TablesClaimResponse()

    async def _release(self, request: pb.TablesReleaseRequest, call: Call) -> Any:
        await self._enter(request)
        return await self._leader.at_leader(self._release_at_leader, request, call)

    async def _release_at_leader(self, leading: Leading, request: pb.TablesReleaseRequest) -> Any:
        owner = await self._devices.rules.set_table(leading, request.namespace, request.name, None)
        if owner == request.name:
            await self._devices.store(request.namespace, leading.call).ask(_DELETE_MARKER)
        return pb.TablesReleaseResponse(released=owner == request.name)

    # ---- other writers ----

    def notice_deletion(self, shard: Shard, _: KeyRange) -> None:
        """Has the job compare everything if a range of its documents is deleted. This is a range guard."""
        if shard.state.policy.device_rules.table and (name := shard.entry.namespace) not in self._emptied:
            self._emptied.add(name)
            self._devices.in_task(self._delete_marker(name), lambda _: None)

    async def _delete_marker(self, namespace: str) -> None:
        while namespace in self._emptied:
            self._emptied.remove(namespace)
            try:
                await self._devices.own_store(namespace).ask(_DELETE_MARKER)
            except HoldfastError as failure:
                if not is_transient(failure.reason) or namespace in self._emptied:  # another task has it
                    return
                self._emptied.add(namespace)
                await asyncio.sleep(RETRY_S)

    async def _following(self, namespace: str, call: Call) -> list[Entry]:
        """A job checks for write-behind too, so the guarded call goes on if the jobs cannot be read."""
        if JOBS_NAMESPACE in self._core.namespaces and not call.is_forwarded:
            now = self._context.now()
            brief = Call(call.caller, now, (call.deadline - now) / 4)
            with suppress(HoldfastError):
                return await following_jobs(self._devices.store(JOBS_NAMESPACE, brief), namespace)
        return []

    async def _set_namespace(
        self, proceed: Handler, request: placement_pb2.SetNamespaceRequest, call: Call
    ) -> Any:
        """Refuses write-behind on keys that follow a table."""
        for entry in await self._following(request.name, call) if request.set_consumer.stores else ():
            if _overlaps(entry.job, request.set_consumer.prefix):
                raise in_the_way(f"these keys follow a table, by the job {entry.job.path}", [entry])
        return await proceed(request, call)

    async def _begin_restore(
        self, proceed: Handler, request: backup_pb2.BeginRestoreRequest, call: Call
    ) -> Any:
        """Refuses to bring back cached values that a job has invalidated. Devices are compared instead."""
        for name in self._core.namespaces.keys() & set(request.namespaces):
            for entry in await self._following(name, call):
                if not entry.job.settings.get("devices"):
                    raise in_the_way(f"job {entry.job.path} would not notice the restored keys", [entry])
        return await proceed(request, call)


def _check_is_only_writer(job: Job, space: Namespace, entries: Sequence[Entry]) -> None:
    """Raises CONDITION_FAILED. Several jobs may invalidate the same cached keys."""
    is_for_devices = bool(job.settings.get("devices"))
    for consumer in space.consumers:
        if consumer.stores and _overlaps(job, consumer.prefix):
            why = f"consumer {consumer.name} writes the same keys to a database, as write-behind does"
            raise error(Reason.CONDITION_FAILED, f"{why}: delete its job first")
    for other in entries:
        if is_for_devices and _is_ordinary_rollout(other):
            why = f"rollout {other.job.name} gives the devices values of their own"
            raise error(Reason.CONDITION_FAILED, f"{why}: let it end, or abort it")
        if other.job.kind == tables.KIND and bool(other.job.settings.get("devices")) != is_for_devices:
            why = f"job {other.job.path} follows a table too, and one would delete the other's devices"
            raise error(Reason.CONDITION_FAILED, f"{why}: give devices and cached keys separate namespaces")


def _overlaps(job: Job, prefix: bytes) -> bool:
    own = b"" if job.settings.get("devices") else str(job.settings.get("prefix", "")).encode()
    return own.startswith(prefix) or prefix.startswith(own)


def _is_ordinary_rollout(entry: Entry) -> bool:
    plan = entry.job.settings.get("plan")
    is_standing = isinstance(plan, dict) and plan.get("standing")
    return entry.job.kind == rollouts.KIND and not is_standing and not has_ended(entry)
