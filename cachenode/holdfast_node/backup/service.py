"""Reads and writes the keys of shards for backups. catalog.py has the methods of the placement leader."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

from holdfast._shared import system
from holdfast._shared.any_node import call_any
from holdfast._shared.floor import LEVEL_MIN
from holdfast._shared.protocol.shard_messages import shard_message
from holdfast._shared.retry import Policy
from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Shard as MapEntry
from holdfast.v1 import backup_pb2 as pb
from holdfast.v1.placement_pb2 import GetSuccessorsRequest
from holdfast_raft.errors import RaftError

from holdfast_node.backup.catalog import CatalogCalls, cluster_known_for, require_restore
from holdfast_node.backup.times import BackupTimes
from holdfast_node.cache.encoding.commands import RestoredKeys, encode_restored
from holdfast_node.cache.encoding.snapshot import Image
from holdfast_node.cache.keyspace.record import counted_bytes
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.quotas.memory import CRITICAL_SHARE, HIGH_SHARE, PINNED_SHARE
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler, Method, methods_of
from holdfast_node.rpc.callbacks import caught_up, result_of
from holdfast_node.rpc.permissions import authorize
from holdfast_node.rpc.placement.access_service import AccessWriter
from holdfast_node.rpc.placement.plan_calls import get_successors
from holdfast_node.shard.errors import from_raft, stopped
from holdfast_node.shard.shard import Shard

LOAD_PERCENT_DEFAULT = 20
READERS_MAX = 4
STALLED_S = 120.0
"""Timeout for a stalled reader, whose image keeps old values in memory."""
MEMORY_CHECK_S = 0.1
SUCCESSORS_S = 1.0
PROPOSAL_S = 10.0
COUNT_S = 3.0
"""How long a write of records and a count of keys may take, unless the caller's deadline is later."""


class BackupService:
    def __init__(
        self,
        context: NodeContext,
        core: NodeCore,
        writer: AccessWriter,
        times: BackupTimes,
        forwarder: Forwarder,
    ) -> None:
        self._times = times
        self._context = context
        self._core = core
        self._forwarder = forwarder
        self._leader = writer.leader
        self._catalog = CatalogCalls(context, core, writer, self._count)
        self._readers = asyncio.Semaphore(READERS_MAX)

    def methods(self) -> list[Method]:
        """Returns the gRPC methods of the Backup service."""
        own: dict[str, Handler] = {
            "ReadShard": self._read_shard,
            "RecordBackup": self._record,
            "WriteRecords": self._write_records,
        }
        return methods_of(pb, "Backup", self._catalog.handlers() | own)

    def _shard(self, group: int) -> Shard:
        shard = self._context.routing.group(group)
        if shard is None:
            raise error(Reason.WRONG_SHARD, f"shard {group} has no replica on this node")
        return shard

    async def _refuse_earlier_id(self, group: int, call: Call) -> None:
        """Raises WRONG_SHARD with the successors of an ended shard, if the placement leader answers."""
        if self._context.routing.group(group) is not None or self._context.routing.map.group(group):
            return
        request = GetSuccessorsRequest(group=group)
        try:
            answer = await self._leader.if_led(get_successors, request, call, within_s=SUCCESSORS_S)
        except HoldfastError:
            return
        if answer is not None and answer.explanation:
            raise error(Reason.WRONG_SHARD, answer.explanation)

    async def _read_shard(self, request: pb.ReadShardRequest, call: Call) -> None:
        await cluster_known_for(call, self._context)
        await self._refuse_earlier_id(request.group, call)
        shard = self._shard(request.group)
        if self._readers.locked():
            raise error(Reason.BUSY, f"this node is sending {READERS_MAX} shards", retry_after_ms=1000)
        async with self._readers:
            is_stale = request.or_stale and not shard.group.has_quorum()
            if not is_stale:
                await caught_up(shard)
            if shard.group.stopped:  # its state may be half applied, or emptied
                raise stopped(shard.group)
            if closed := self._context.authorizer.closed(
                shard.entry.namespace, call.caller.name, for_backup=True
            ):
                raise closed
            await self._send_with_memory_guard(shard, request, call, is_stale)

    async def _send_with_memory_guard(
        self, shard: Shard, request: pb.ReadShardRequest, call: Call, stale: bool
    ) -> None:
        image, sending = shard.state.freeze(), asyncio.timeout(None)
        guard = asyncio.create_task(self._end_when_full(image, sending))
        try:
            async with sending:
                await self._send_image(shard, image, request, call, stale)
        except TimeoutError:
            if sending.expired():
                message = "this node has no memory for the shard's old values while so many are overwritten"
                raise error(Reason.BUSY, message, retry_after_ms=1000) from None
            raise error(Reason.DEADLINE, f"the backup took no keys for {STALLED_S:g} s") from None
        finally:
            guard.cancel()
            image.release()

    async def _send_image(
        self, shard: Shard, image: Image, request: pb.ReadShardRequest, call: Call, stale: bool
    ) -> None:
        rest = 100 / min(request.load_percent or LOAD_PERCENT_DEFAULT, 100) - 1
        stamp_ms = shard.time_ms()
        head = pb.ReadShardResponse(
            shard=shard_message(shard.entry),
            index=shard.group.applied_index,
            revision=image.revision,
            stamp_ms=stamp_ms,
            ahead_ms=max(0, stamp_ms - self._context.wall_ms()),
            keys=image.key_count,
            stale=stale,
            memory_bytes=shard.state.sizes.memory_bytes,
        )
        if shard.groups.revision > request.groups_revision:
            head.groups.CopyFrom(shard.groups.message())
        async with asyncio.timeout(STALLED_S):
            await call.send(head)
        began = system.thread_cpu()
        for places, records in image.records():
            if not call.caller.is_local:
                await self._context.authorizer.settled()
            authorize(call.caller, "Backup/ReadShard", request)  # access may have been revoked
            response = pb.ReadShardResponse(records=pb.Records(places=places, records=records))
            await asyncio.sleep(
                0
                if self._is_under_memory_pressure(image, HIGH_SHARE)
                else rest * (system.thread_cpu() - began)
            )
            async with asyncio.timeout(STALLED_S):
                await call.send(response)
            began = system.thread_cpu()

    def _is_under_memory_pressure(self, image: Image, used_share: float) -> bool:
        """Returns whether memory use exceeds `used_share` and the image pins a large part of it."""
        memory = self._core.agent.memory
        is_high = memory.used_bytes > used_share * memory.limit_bytes
        return is_high and image.pinned_bytes > memory.limit_bytes * PINNED_SHARE

    async def _end_when_full(self, image: Image, sending: asyncio.Timeout) -> None:
        while not self._is_under_memory_pressure(image, CRITICAL_SHARE):  # noqa: ASYNC110 - reports wake nobody
            await asyncio.sleep(MEMORY_CHECK_S)
        sending.reschedule(0)

    async def _record(self, request: pb.RecordBackupRequest, _: Call) -> pb.RecordBackupResponse:
        self._times.record(self._context.wall_ms() // 1000, is_partial=request.partial)
        return pb.RecordBackupResponse()

    async def _count(self, restore_id: int, entry: MapEntry, call: Call) -> int:
        """Counts a shard's keys through an empty log entry, so that no earlier write is missed."""
        request = pb.WriteRecordsRequest(id=restore_id, group=entry.group)

        async def send(address: str, left_s: float) -> Any:
            if address == self._context.address_of(self._context.node):
                return await self._write_records(request, call)
            return await self._forwarder.ask(address, request, left_s)

        addresses = [each.address for each in entry.replicas]
        timeout_s = max(COUNT_S, call.deadline - self._context.now())
        try:
            return int((await call_any(addresses, send, Policy(), timeout_s)).keys)
        except HoldfastError as exc:  # NOT_LEADER would seem to come from the placement group
            if exc.reason is Reason.CONDITION_FAILED:
                raise
            message = f"cannot tell whether namespace {entry.namespace} is empty: {exc.message}"
            raise error(Reason.BUSY, message) from None

    async def _write_records(self, request: pb.WriteRecordsRequest, call: Call) -> Any:
        shard = self._shard(request.group)
        stamp_ms = request.stamp_ms
        if not request.restart_ttls:
            stamp_ms = max(stamp_ms, self._context.wall_ms())
        records = request.records
        keys = RestoredKeys(list(records.places), list(records.records), stamp_ms, request.revision)
        self._check_write(shard, request, keys)
        deadline = max(self._context.now() + PROPOSAL_S, call.deadline)
        outcome = await result_of(partial(shard.propose, partial(encode_restored, keys=keys), deadline))
        if isinstance(outcome, RaftError):
            raise from_raft(outcome, shard.entry)
        if not outcome.result:
            raise error(Reason.WRONG_SHARD, f"shard {request.group} has ended")
        restore = self._context.authorizer.restore
        if not keys.places and restore and shard.entry.namespace not in restore.staged:
            # This was the last count before all its keys are replaced.
            for guard in self._context.range_guards:
                guard(shard, shard.entry.range)
        return pb.WriteRecordsResponse(keys=outcome.result[0][0].number)

    def _check_write(self, shard: Shard, request: pb.WriteRecordsRequest, keys: RestoredKeys) -> None:
        entry, state = shard.entry, shard.state
        restore = require_restore(self._context.authorizer.table, request.id)
        if entry.namespace not in (restore.staged if request.revision else restore.namespaces):
            raise messages.invalid("group", f"is of namespace {entry.namespace}, which is not being restored")
        try:
            keys.checked()
        except ValueError as exc:
            raise messages.invalid("records", str(exc)) from None
        if keys.places and not (min(keys.places) in entry.range and max(keys.places) in entry.range):
            raise messages.invalid("records", "has keys of another shard")
        if not shard.is_leader:
            leader = self._context.address_of(shard.leader or 0)
            raise error(Reason.NOT_LEADER, f"this node does not lead shard {entry.group}", leader=leader)
        # With an outdated budget the shard could evict the keys, and queued writes would not be counted.
        bound = shard.memory_bound
        has_policy = self._core.epoch >= request.epoch and shard.has_wanted_policy()
        if not has_policy or state.level < LEVEL_MIN or shard.stats().queue_operations:
            raise error(Reason.BUSY, f"shard {entry.group} is not ready yet", retry_after_ms=50)
        if bound.is_paused:
            raise error(Reason.BUSY, f"shard {entry.group} waits for a snapshot", retry_after_ms=50)
        if (refusal := shard.refusal_of_growth()) is not None:
            raise refusal
        size_bytes = sum(map(counted_bytes, keys.places, keys.records, strict=False))
        if size_bytes and bound.budget_bytes and state.byte_count + size_bytes > bound.budget_bytes:
            raise error(Reason.OUT_OF_SPACE, bound.why)
