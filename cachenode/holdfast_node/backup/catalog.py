"""The catalog and restore methods of holdfast.v1.Backup, served by the placement leader.

A restore is recorded as a row of the access table, so every node obeys it, even after a restart.

Invariants:
- A namespace is replaced only after all nodes have durably recorded that it is closed.
- A namespace is replaced only if it is empty, or if its keys came from a restore.
- A namespace is marked as staged before it is replaced, and only EndRestore reopens it.
- A namespace is reopened only once all its shards have the restored groups.
- A duplicate request changes nothing, however late it arrives during its restore.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from google.protobuf.message import DecodeError as WireError
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.protocol.shard_messages import map_message
from holdfast.errors import Reason, error
from holdfast.keys import NAMESPACE as NAMESPACE_NAME
from holdfast.shardmap import Shard
from holdfast.v1 import backup_pb2 as pb
from holdfast.v1 import placement_pb2

from holdfast_node.access import gaps
from holdfast_node.access import table as t
from holdfast_node.access.authorizer import LOCAL
from holdfast_node.access.changes import Change
from holdfast_node.access.table import ENABLED, RESTORE, RESTORED, AccessTable, Rows
from holdfast_node.backup import users
from holdfast_node.backup.refusals import check_covers, not_empty
from holdfast_node.cache.policy import Consumer, Mirror, Role
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.node.access_sync import SPREAD_S
from holdfast_node.node.node import NodeCore
from holdfast_node.placement import namespaces
from holdfast_node.placement.cluster import Namespace, Refusal, ids
from holdfast_node.placement.commands import SetGroups, SetPlanning
from holdfast_node.placement.policies.node_choice import new_namespace
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.messages import invalid
from holdfast_node.requests.methods import Handler
from holdfast_node.rpc.placement import convert, name_reuse
from holdfast_node.rpc.placement.access_service import AccessWriter
from holdfast_node.rpc.placement.confirmation import confirm_groups
from holdfast_node.rpc.placement.leader import LeaderAction, Leading

ALL_NODES_S = 3.0
"""How long a step waits for all nodes. For nodes that are up, it waits until the caller's deadline."""
POLL_S = 0.05
ENTRY_BYTES = 256 << 10
ROW_BYTES_MAX = 256 << 10
"""The size limit for an access row in a backup, which is twice the size of the largest role."""
_SAVED = (t.USER, t.ROLE, t.TOKEN, t.NAMESPACE, t.REVOKED)
_ONLY_STRICTER = (t.NAMESPACE, t.REVOKED)
"""The rows that give nobody a permission, and so stay although the backup lacks them."""


def require_restore(table: AccessTable, restore_id: int) -> pb.Restore:
    """Returns the restore in progress, or raises HoldfastError if none has this id."""
    restore: pb.Restore | None = table.get(RESTORE)
    if restore is None or not restore_id or restore.id != restore_id:
        raise error(
            Reason.CONDITION_FAILED, "this restore has ended, or another one has taken over", field="id"
        )
    return restore


async def cluster_known_for(call: Call, context: NodeContext) -> None:
    """Waits until the node knows its cluster, unless the caller is the local administrator.

    The exception applies once the node knows its incarnation. It lets the administrator back up a node that
    has lost its access table. The cluster may be below the floor, so that the survivors of a lost majority
    can be backed up before their recovery.
    """
    if not (context.incarnation and call.caller.name == LOCAL):
        await context.cluster_known()


def _saved_rows(table: AccessTable) -> dict[str, bytes]:
    return {key: row for key, row in table.rows.items() if key.startswith((*_SAVED, t.DELETED))}


def _add_rules(catalog: pb.Catalog, spaces: Mapping[str, Namespace]) -> None:
    """Adds the rules for devices. A restored cluster has yet to adopt the keys that come with them."""
    for message in catalog.namespaces:
        if rules := spaces[message.name].device_rules._replace(is_adopted=False).message():
            message.device_rules.CopyFrom(rules)


def restored_namespace(saved: placement_pb2.Namespace, target: Namespace | None, level: int) -> Namespace:
    """Returns the namespace that replaces `target`. No backup makes a fenced primary take writes again."""
    mirror = Mirror.of(saved.mirror).after_loss()
    if target is not None and target.mirror.role == Role.SUPERSEDED:
        mirror = target.mirror
    return convert.requested_namespace(saved, level)._replace(
        mirror=mirror,
        home=saved.home,
        consumers=tuple(map(Consumer.of, saved.consumers)),
        device_rules=DeviceRules.of(saved.device_rules),
    )


def _gap_rows(leading: Leading, name: str) -> Rows:
    """Returns the row that marks the consumers of a restored namespace, because backups have no queues."""
    spaces = leading.state.namespaces
    existing = (each for space in spaces.values() for each in space.consumers)
    return gaps.with_gaps(leading.state.access, existing, spaces[name].consumers if name in spaces else ())


def _check_readable(rows: Rows) -> None:
    if max(map(len, rows.values()), default=0) > ROW_BYTES_MAX:
        raise invalid("catalog.access", f"is damaged: a row may have {ROW_BYTES_MAX} bytes")
    try:
        for kind in _SAVED:
            for _ in AccessTable(1, rows).each(kind):
                pass
    except WireError:
        raise invalid("catalog.access", "is damaged") from None


class CatalogCalls:
    def __init__(
        self,
        context: NodeContext,
        core: NodeCore,
        writer: AccessWriter,
        count: Callable[[int, Shard, Call], Awaitable[int]],
    ) -> None:
        """Creates the handlers.

        `count` returns the number of keys in a closed shard, given the id of the restore.
        """
        self._count = count
        self._context = context
        self._core = core
        self._writer = writer

    def handlers(self) -> dict[str, Handler]:
        """Returns the handlers by method name."""
        acts: dict[str, LeaderAction] = {
            "BeginRestore": self._begin, "StageNamespace": self._stage, "EndRestore": self._end,
        }  # fmt: skip
        handlers = {name: self._writer.leader.handler(act) for name, act in acts.items()}
        return handlers | {"GetCatalog": self._catalog}

    async def _catalog(self, request: pb.GetCatalogRequest, call: Call) -> Any:
        if not request.own_copy:
            return await self._writer.leader.at_leader(self._get, request, call)
        context, core = self._context, self._core
        await cluster_known_for(call, context)
        shards, table = context.routing.live_map(), context.authorizer.table
        catalog = pb.Catalog(
            cluster_id=context.cluster_id,
            incarnation=context.incarnation,
            feature_level=context.feature_level,
            namespaces=convert.known_namespaces(core.namespaces, shards),
            planning=convert.planning_message(core.placement.state.planning) if core.placement else None,
            access=_saved_rows(table),
            access_enabled=table.enabled or not context.authorizer.is_known.is_set(),
        )
        _add_rules(catalog, core.namespaces)
        return pb.GetCatalogResponse(
            catalog=catalog,
            map=map_message(shards),
            first_groups=[shard.group for shard in shards.shards],  # any could be a first group
            restore=table.get(RESTORE),
            access_version=table.version,
            now_ms=context.wall_ms(),
        )

    async def _get(self, leading: Leading, _: Any) -> pb.GetCatalogResponse:
        state, loads = leading.state, leading.loads.current_shards()
        catalog = pb.Catalog(
            cluster_id=self._context.cluster_id,
            incarnation=state.incarnation,
            feature_level=state.level,
            namespaces=[
                convert.namespace_message(space, state.shards_of(name), loads)
                for name, space in sorted(state.namespaces.items())
            ],
            planning=convert.planning_message(state.planning),
            access=_saved_rows(state.access),
            access_enabled=state.access.enabled,
        )
        _add_rules(catalog, state.namespaces)
        return pb.GetCatalogResponse(
            catalog=catalog,
            map=map_message(leading.controller.map()),
            first_groups=[row.group for row in state.shards.values() if not row.plan],
            restore=state.access.get(RESTORE),
            now_ms=self._context.wall_ms(),
        )

    async def _store_everywhere(self, leading: Leading, restore: pb.Restore) -> None:
        version = await self._writer.commit(leading, {RESTORE: restore.SerializeToString()})
        within_s = max(ALL_NODES_S, leading.call.deadline - self._context.now())
        if behind := await self._writer.sync.spread(version, within_s):
            raise error(Reason.BUSY, f"nodes {ids(behind)} have not stored that a restore is under way")

    async def _begin(self, leading: Leading, request: pb.BeginRestoreRequest) -> pb.BeginRestoreResponse:
        names = set(request.namespaces)
        if (
            not request.id
            or len(names) > namespaces.NAMESPACES_MAX
            or not all(map(NAMESPACE_NAME.match, names))
        ):
            raise invalid("namespaces", "must be 1..64 of [a-z0-9._-] each, and `id` is required")
        async with self._writer.lock:
            if leading.state.access.rows.get(RESTORED, b"").startswith(b"%d " % request.id):
                raise error(Reason.CONDITION_FAILED, "this restore has ended", field="id")
            restore = leading.state.access.get(RESTORE) or pb.Restore()
            check_covers(names, restore.staged)
            for name in sorted((names - set(restore.staged)) & leading.state.namespaces.keys()):
                if refusal := namespaces.consumers_refusal(leading.state.namespaces[name]):
                    raise convert.refusal(refusal)
            self._writer.check_nodes(need_tls=request.access_enabled)
            if restore.id != request.id:
                del restore.replaced[:]
            restore.id, restore.namespaces[:] = request.id, sorted(names)
            await self._store_everywhere(leading, restore)
        return pb.BeginRestoreResponse(restore=restore)

    async def _stage(self, leading: Leading, request: pb.StageNamespaceRequest) -> pb.StageNamespaceResponse:
        target = leading.state.namespaces.get(request.namespace.name)
        namespace = restored_namespace(request.namespace, target, leading.state.level)
        cuts, shard_bytes = tuple(request.cuts), tuple(request.shard_bytes)
        if shard_bytes and len(shard_bytes) != len(cuts) + 1:
            raise invalid("shard_bytes", f"needs {len(cuts) + 1} sizes or none, but has {len(shard_bytes)}")
        groups = convert.requested_groups(request.groups)
        if groups.is_adopted and leading.state.level < SAFE_DEFAULTS_LEVEL:
            raise invalid("groups", "can be restored only after `holdfast cluster upgrade --finalize`")
        async with self._writer.lock:
            restore = require_restore(leading.state.access, request.id)
            if namespace.name not in restore.namespaces:
                raise invalid("namespace", "was not named in BeginRestore")
            if namespace.name in restore.replaced:
                return pb.StageNamespaceResponse(epoch=leading.state.epoch)
            rest = namespaces.without(leading.state, namespace.name)
            if isinstance(rest, Refusal):
                raise convert.refusal(rest)
            if down := [node for node in rest.members() if not leading.loads.node(node).is_up]:
                raise error(Reason.BUSY, f"nodes {ids(down)} do not report: start them, or remove them")
            command = new_namespace(rest, leading.loads, leading.now_ms, namespace, 1, cuts, shard_bytes)
            if isinstance(command, Refusal):
                raise convert.refusal(command)
            await self._check_empty(leading, restore, namespace.name)
            removed = await name_reuse.before_restore(self._writer, leading, namespace)
            restore.staged[:] = sorted({*restore.staged, namespace.name})
            await self._store_everywhere(leading, restore)
            answer = await self._writer.leader.propose(leading, command._replace(replace=True), dry_run=False)
            if groups.is_adopted:
                await self._writer.leader.propose(leading, SetGroups(namespace.name, groups), dry_run=False)
            restore.replaced.append(namespace.name)
            rows = {RESTORE: restore.SerializeToString(), **_gap_rows(leading, namespace.name)}
            await self._writer.commit(leading, rows)
        return pb.StageNamespaceResponse(epoch=answer.epoch, explanation=removed)

    async def _check_empty(self, leading: Leading, restore: pb.Restore, name: str) -> None:
        if name in restore.staged:
            return
        for shard in leading.controller.map().shards:
            if shard.namespace != name:
                continue
            # Running workers keep keys in the jobs namespace, so there the count itself fails if a job
            # exists.
            if await self._count(restore.id, shard, leading.call) and name != JOBS_NAMESPACE:
                raise not_empty(name)

    async def _end(self, leading: Leading, request: pb.EndRestoreRequest) -> pb.EndRestoreResponse:
        ended = b"%d %s" % (request.id, b"aborted" if request.abort else b"finished")
        async with self._writer.lock:
            if leading.state.access.rows.get(RESTORED) == ended:
                return pb.EndRestoreResponse()
            restore = require_restore(leading.state.access, request.id)
            if request.abort and set(restore.staged).difference(request.emptied):
                raise error(Reason.CONDITION_FAILED, "the restore has begun to load keys: abort it again")
            if restore.staged:
                await self._old_shards_removed(leading, restore)
            for name in () if request.abort else restore.staged:
                await confirm_groups(leading, name, self._context.now)
            last: Rows = {RESTORE: b""}
            if restore.whole_cluster and request.abort:
                last = t.awaiting_restore(founder_only=restore.founder_only)
            elif restore.whole_cluster or (request.replace_users and not request.abort):
                last = {**last, **await self._restore_settings(leading, request, restore)}
            version = await self._writer.commit(leading, {**last, RESTORED: ended})
        await self._writer.sync.spread(version, SPREAD_S)
        return pb.EndRestoreResponse()

    async def _old_shards_removed(self, leading: Leading, restore: pb.Restore) -> None:
        """Waits until no node can serve the replaced shards, and raises BUSY on timeout."""
        state, deadline = leading.state, self._context.now() + ALL_NODES_S
        while True:
            planned = {part.group for plan in state.plans.values() for part in plan.sources}
            planned |= {part.group for plan in state.plans.values() for part in plan.targets}
            needed = {state.placement.group, *state.shards, *planned}
            reports = {node: last.report for node, last in leading.controller.last_reports.items()}
            behind = [
                node
                for node in state.members()
                if node not in reports
                or reports[node].epoch < state.epoch
                or any(
                    replica.group not in needed and not replica.sealed for replica in reports[node].replicas
                )
            ]
            if not behind:
                return
            loads = leading.controller.loads()
            are_up = all(loads.node(node).is_up for node in behind)
            if self._context.now() > (
                max(deadline, leading.call.deadline - 2 * POLL_S) if are_up else deadline
            ):
                names = ", ".join(restore.staged)
                raise error(Reason.BUSY, f"nodes {ids(behind)} do not know the new shards of {names} yet")
            await asyncio.sleep(POLL_S)

    async def _restore_settings(
        self, leading: Leading, request: pb.EndRestoreRequest, restore: pb.Restore
    ) -> Rows:
        """Commits the backup's users, and returns the rows left for the entry that ends the restore.

        A cluster that has already served clients keeps its planner and namespace settings.
        """
        catalog, is_new = request.catalog, restore.whole_cluster
        kinds = tuple(kind for kind in _SAVED if is_new or kind != t.NAMESPACE)
        change = Change(leading.state.access, (), leading.now_ms)
        change.rows = {key: row for key, row in catalog.access.items() if key.startswith(kinds)}
        _check_readable(catalog.access)
        users.check_deleted_users(catalog, leading.state.access.rows, leading.now_ms)
        homes = {name: space.home for name, space in leading.state.namespaces.items()}
        change.rows |= users.fit_permissions(catalog, leading.state.access.rows, homes).rows
        self._writer.check_unused(AccessTable(1, change.rows).revoked())
        if catalog.access_enabled:  # until now, anybody could make a user
            others = leading.state.access.rows.keys() - change.rows.keys()
            others = {key for key in others if not key.startswith(_ONLY_STRICTER)}
            change.rows |= {key: b"" for key in sorted(others) if key.startswith(kinds)}
        elif restore.founder_only:  # access control stays on, so the cluster keeps its administrator
            change.rows.pop(t.USER + "admin", None)
        change.finish(by_token=False)
        if catalog.access_enabled:
            change.rows[ENABLED] = b"1"
            self._writer.check_nodes(need_tls=True)
        if is_new:
            paused = convert.policies(catalog.planning.paused, "catalog.planning")
            command = SetPlanning(paused, (), convert.requested_limits(catalog.planning))
            await self._writer.leader.propose(leading, command, dry_run=False)
        # This order lets `admin` retry after an interruption, and commits revocations before any user.
        last = {key: change.rows.pop(key) for key in t.FIRST_PERMISSIONS if key in change.rows}
        rows, size = {}, 0
        for key, row in sorted(change.rows.items()):
            rows[key], size = row, size + len(key) + len(row)
            if size > ENTRY_BYTES:
                await self._writer.commit(leading, rows)
                rows, size = {}, 0
        return rows | last
