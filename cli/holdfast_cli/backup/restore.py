"""Restores a backup: checks it, closes the namespaces, fills new shards, and opens them all in one step.

Invariants:
- The cluster is not changed before every file was read and every namespace was found empty and
  possible to create.
- Clients never see a part of the keys. After a failure the namespaces stay closed, until the restore is
  retried or aborted.
- A cache that does not fit loses keys, which is no failure. If other keys do not fit, the restore gives its
  memory back, so that the namespaces that are serving can still grow.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

from holdfast._admin import survey
from holdfast._admin.connection import Connection
from holdfast._admin.methods import Admin
from holdfast._shared import floor
from holdfast._shared.consumers import has_consumers_text
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.v1 import access_pb2, placement_pb2
from holdfast.v1 import backup_pb2 as pb
from holdfast_node.backup.refusals import check_covers, not_empty

from holdfast_cli.backup import jobs, limits, memory, permissions
from holdfast_cli.backup.manifest import Manifest, image_ranges
from holdfast_cli.backup.retries import RETRY_TIMEOUT_FACTOR, call_idempotent, with_retries
from holdfast_cli.backup.store import Folder
from holdfast_cli.commands import EXIT_UNKNOWN, CommandError, note
from holdfast_cli.output import count_text
from holdfast_cli.progress_display import Show

WRITES_IN_FLIGHT = 4
FULL_PAUSE_S = 0.5
"""The pause before retrying a write to a full node.

Nodes repack a shard a few seconds after its keys arrive, so they may be full only until then.
"""
FULL_CACHE_S = 5.0
"""How long a shard that evicts waits for that. Its remaining keys are then left out."""
REVISIONS_AFTER_BACKUP = 1 << 32
"""An upper bound on the revisions that a shard used between its backup and its loss.

It only matters if this machine's clock is behind.
"""
UNFINISHED = (
    "the namespaces that were closed for the restore stay closed: run the command again, or run"
    " `holdfast backup restore --abort`"
)


class _Work(NamedTuple):
    """Everything that a restore will write to the cluster.

    Attributes:
        names: The new name of each namespace to restore, by its name in the backup.
        users: Whether the backup's users replace the cluster's users.
    """

    folder: Folder
    manifest: Manifest
    names: Mapping[str, str]
    settings: list[access_pb2.NamespaceAccess]
    users: bool
    jobs_left_out: Collection[str] = ()

    def records(self, namespace: str) -> Iterator[tuple[pb.Records, int]]:
        """Yields a namespace's records in key order, each page with the stamp of its image.

        Raises DamagedBackupError if an image is damaged.
        """
        if self.names[namespace] == JOBS_NAMESPACE:
            images = [each for each in self.manifest.images if self.names[each.namespace] == each.namespace]
            return iter(jobs.restored(self._saved(namespace), self.jobs_left_out, images))
        return self._saved(namespace)

    def _saved(self, namespace: str) -> Iterator[tuple[pb.Records, int]]:
        for keys, image in image_ranges(self.manifest.images, namespace):
            assert image is not None, "a manifest has no gap"
            for records in self.folder.read(image):
                yield _within(records, keys), image.stamp_ms


async def restore(
    admin: Connection, folder: Folder, names: Mapping[str, str], show: Show, connect: jobs.Connect, *,
    other_cluster: bool, users: bool | None, dry_run: bool,
) -> dict[str, Any]:  # fmt: skip
    """Restores the backup in `folder`, and returns the outcome as JSON fields.

    `names` maps namespaces in the backup to their new names, or is empty to restore all of them. `users` says
    whether to replace the cluster's users, or is None if no option specifies it.
    """
    manifest, is_all = folder.manifest(), not names
    for name in names.keys() - manifest.namespaces:
        raise error(
            Reason.UNKNOWN_NAMESPACE, f"the backup has no namespace {name!r}, only {manifest.namespaces}"
        )
    names = names or {name: name for name in manifest.namespaces}
    known = await _catalog(admin, is_first=True)
    if known.catalog.feature_level < floor.LEVEL_MIN:  # a node that awaits a restore sends no welcome
        raise floor.too_old(admin.endpoints[0], known.catalog.feature_level)
    saved = manifest.catalog
    _check_cluster(saved, known.catalog, other_cluster=other_cluster)
    names, notes = await jobs.choose(connect, names, known)
    manifest = manifest._replace(images=tuple(each for each in manifest.images if each.namespace in names))
    users = permissions.should_restore_users(saved, known, requested=users, is_all=is_all)
    has_permissions, more = permissions.access_after_restore(saved, known, users=users)
    notes += more
    work = _Work(folder, manifest, names, permissions.namespace_settings(saved, known.catalog, names), users)
    if users:
        permissions.add_settings(saved, work.settings)
    else:
        saved.ClearField("access")
        saved.access_enabled = False
    nodes, _ = await survey.nodes(admin)
    if saved.access_enabled and any(node.tls not in ("", "require") for node in nodes):
        raise _refused(
            "the backup has access control on, which needs TLS on all nodes: set up TLS, or add --no-users"
        )
    check_covers(names.values(), known.restore.staged)
    _check_no_consumers(names.values(), known)
    steps = _Steps(admin, known)
    await steps.check_empty(set(names.values()) - {JOBS_NAMESPACE})
    notes += [] if known.restore.whole_cluster else _keep_limits(work, known.catalog)
    notes += _keep_consumers(work)
    shortage = memory.shortage(saved, known.catalog, names, nodes)
    if names.get(JOBS_NAMESPACE) == JOBS_NAMESPACE:
        paths, more = jobs.of_other_namespaces(work.records(JOBS_NAMESPACE), names, saved, known.catalog)
        work, notes = work._replace(jobs_left_out=paths), notes + more
    keys = sum(len(records.places) for name in names for records, _ in work.records(name))
    await steps.check_creatable(work)
    if dry_run:
        notes += shortage
    else:
        for text in shortage:  # while there is still time to interrupt it
            note(f"warning: {text}")
        await steps.run(work, show)
    notes += [
        f"namespace {name} lacks at least {count_text(count, 'key')} of the backup: keys expire during a"
        " restore too, and a cache evicts what does not fit the nodes"
        for name, count in steps.missing.items()
    ]
    summary = manifest.summary(folder.key)
    return {
        "backup": folder.shown, "namespaces": sorted(names.values()),
        "keys": keys - sum(steps.missing.values()), "missing_keys": steps.missing,
        "whole_cluster": known.restore.whole_cluster, "users": users, "dry_run": dry_run,
        "rights_enabled": has_permissions,
        "incarnation": summary.incarnation, "created_ms": summary.created_ms, "user_count": summary.users,
        "access_settings": sorted(each.name for each in work.settings), "notes": notes,
    }  # fmt: skip


def _keep_limits(work: _Work, present: pb.Catalog) -> list[str]:
    """Keeps the limits of target namespaces that already exist, and returns notes for the operator."""
    targets = {namespace.name: namespace for namespace in present.namespaces}
    notes = []
    for saved in work.manifest.catalog.namespaces:
        if (target := targets.get(work.names.get(saved.name, ""))) is not None:
            notes += limits.keep_own(saved, target, (records for records, _ in work.records(saved.name)))
    return notes


def _keep_consumers(work: _Work) -> list[str]:
    """Drops the consumers of renamed namespaces, and returns notes about the consumers that stay."""
    notes = []
    for saved in work.manifest.catalog.namespaces:
        if work.names.get(saved.name) != saved.name:
            saved.ClearField("consumers")
        elif saved.consumers:
            notes.append(
                f"namespace {saved.name} keeps changes for {', '.join(each.name for each in saved.consumers)}"
                " from now on. Resume or drop these consumers, or their queues fill up"
            )
    return notes


async def abort(admin: Connection) -> list[str]:
    """Ends an unfinished restore. Returns its namespaces, which are empty and open again."""
    known = await _catalog(admin, is_first=True)
    if not known.restore.id:
        raise _refused("there is no unfinished restore")
    if not known.restore.staged:  # this path works even while a node is down
        await call_idempotent(admin, Admin.end_restore, pb.EndRestoreRequest(id=known.restore.id, abort=True))
        return list(known.restore.namespaces)
    steps = _Steps(admin, known)
    staged = (await steps.begin(known.restore.namespaces, access_enabled=False)).staged
    try:
        await steps.empty_staged()
        await steps.end(pb.EndRestoreRequest(abort=True, emptied=staged))
    except HoldfastError as exc:  # earlier steps have had their effect, even if this one was refused
        raise CommandError(f"{exc.message}; {UNFINISHED}", EXIT_UNKNOWN) from None
    return list(known.restore.namespaces)


async def _catalog(admin: Connection, *, is_first: bool = False) -> pb.GetCatalogResponse:
    return await with_retries(admin, lambda _: admin.get_catalog(pb.GetCatalogRequest()), is_first=is_first)


def _check_cluster(saved: pb.Catalog, present: pb.Catalog, *, other_cluster: bool) -> None:
    if saved.cluster_id != present.cluster_id and not other_cluster:
        raise _refused(
            f"the backup is from cluster {saved.cluster_id!r}, but this is {present.cluster_id!r}: if that"
            " is intended, add --other-cluster"
        )
    if saved.feature_level > present.feature_level:
        raise _refused(
            f"the backup needs feature level {saved.feature_level}: see `holdfast cluster upgrade`"
        )


def _check_no_consumers(names: Collection[str], known: pb.GetCatalogResponse) -> None:
    """Refuses to restore into namespaces that have consumers.

    The cluster would only refuse once the restore begins.
    """
    for target in known.catalog.namespaces:
        if target.consumers and target.name in names and target.name not in known.restore.staged:
            raise _refused(has_consumers_text(target.name, [each.name for each in target.consumers]))


class _Steps:
    """Performs the steps of one restore against the cluster.

    Attributes:
        missing: The number of keys that each namespace lacks at the end, if it lacks any.
    """

    def __init__(self, admin: Connection, known: pb.GetCatalogResponse) -> None:
        self.missing: dict[str, int] = {}
        self._sent: Counter[str] = Counter()
        self._full_groups: set[int] = set()
        self._admin = admin
        self._id = secrets.randbits(52) + 1
        self._staged: Collection[str] = known.restore.staged
        self._map = wire.shard_map(known.map)
        self._epoch = 0

    async def check_empty(self, names: Collection[str]) -> None:
        """Checks that the target namespaces are empty, without disturbing clients.

        `run` checks again once clients can no longer write.
        """
        for replica in (await survey.replicas(self._admin)).replicas:
            name = replica.status.shard.namespace
            is_current = replica.role == "leader" and self._map.group(replica.group)
            if replica.status.keys and is_current and name in names and name not in self._staged:
                raise not_empty(name)

    async def check_creatable(self, work: _Work) -> None:
        """Dry-runs the creation of each namespace, under an unused name because it may exist."""
        for saved in work.manifest.catalog.namespaces:
            if (name := work.names.get(saved.name)) is None:
                continue
            request = placement_pb2.CreateNamespaceRequest(
                namespace=saved, cuts=_cuts(work.manifest, saved.name), dry_run=True
            )
            request.namespace.name = f"restore-{self._id}"
            try:
                await call_idempotent(self._admin, Admin.create_namespace, request)
            except HoldfastError as exc:
                # The limits on namespaces and shards would count a target that the restore replaces.
                if exc.field in ("namespace.name", "shards") and name in self._map.namespaces():
                    continue
                message = f"namespace {name} cannot be restored, so nothing was changed: {exc.message}"
                raise error(exc.reason, message) from None

    async def run(self, work: _Work, show: Show) -> None:
        manifest, names = work.manifest, work.names
        has_begun, advice = False, UNFINISHED
        try:
            begun = await self.begin(names.values(), access_enabled=manifest.catalog.access_enabled)
            has_begun = True
            await self._refresh_map()
            for name in set(names.values()).intersection(self._map.namespaces()).difference(begun.staged):
                # Running workers have keys in the namespace of jobs. `jobs.choose` has found no job there.
                if name != JOBS_NAMESPACE and await self._count(name, revision=0):
                    if not begun.staged:
                        await self.end(pb.EndRestoreRequest(abort=True))
                        has_begun = False
                    raise not_empty(name)
            restored = [each for each in manifest.catalog.namespaces if each.name in names]
            await self._fill_all(work, memory.in_order(manifest, restored), show)
            for saved in restored:
                if (missing := await self._count_missing(names[saved.name], memory.evicts(saved))) > 0:
                    self.missing[names[saved.name]] = missing
            for each in work.settings:
                request = access_pb2.SetNamespaceAccessRequest(namespace=each)
                await call_idempotent(self._admin, Admin.set_namespace_access, request)
            advice = f"it may have finished: see `holdfast cluster health`. If not, {UNFINISHED}"
            await self.end(pb.EndRestoreRequest(catalog=manifest.catalog, replace_users=work.users))
        except (HoldfastError, CommandError) as exc:
            is_refusal = isinstance(exc, HoldfastError) and exc.reason in _BEFORE_ANY_CHANGE
            # An earlier attempt to begin may have taken effect.
            if is_refusal and not has_begun and (await _catalog(self._admin)).restore.id != self._id:
                raise
            raise CommandError(f"{exc.message}; {advice}", EXIT_UNKNOWN) from None

    async def begin(self, names: Collection[str], *, access_enabled: bool) -> pb.Restore:
        request = pb.BeginRestoreRequest(id=self._id, namespaces=names, access_enabled=access_enabled)
        return (await call_idempotent(self._admin, Admin.begin_restore, request)).restore

    async def stage(self, namespace: placement_pb2.Namespace, cuts: list[bytes], sizes: list[int]) -> None:
        request = pb.StageNamespaceRequest(id=self._id, namespace=namespace, cuts=cuts, shard_bytes=sizes)
        staged = await call_idempotent(self._admin, Admin.stage_namespace, request)
        if staged.explanation:
            note(staged.explanation)
        self._epoch = staged.epoch
        await self._refresh_map()

    async def empty_staged(self) -> None:
        """Deletes the keys that the restore has written. Their namespaces stay closed."""
        known = await _catalog(self._admin)
        for namespace in known.catalog.namespaces:
            if namespace.name in known.restore.staged:
                await self.stage(namespace, [], [])

    async def end(self, request: pb.EndRestoreRequest) -> None:
        request.id = self._id
        await call_idempotent(self._admin, Admin.end_restore, request)

    async def _refresh_map(self) -> None:
        self._map = wire.shard_map((await _catalog(self._admin)).map)

    async def _fill_all(self, work: _Work, namespaces: list[placement_pb2.Namespace], show: Show) -> None:
        try:
            for namespace in namespaces:
                await self._fill(work, namespace, show)
        except HoldfastError as exc:
            if exc.reason is Reason.OUT_OF_SPACE:
                await self._free_memory()
            raise

    async def _free_memory(self) -> None:
        try:
            known = await _catalog(self._admin)
            if known.restore.id == self._id:  # or somebody else has ended it, or taken it over
                attempt = _Steps(self._admin, known)  # one attempt can replace a namespace only once
                await attempt.begin(known.restore.namespaces, access_enabled=False)
                await attempt.empty_staged()
        except HoldfastError as exc:
            note(f"warning: the restored keys take their memory until you abort the restore: {exc.message}")

    async def _fill(self, work: _Work, saved: placement_pb2.Namespace, show: Show) -> None:
        """Replaces a namespace with the backup's copy. Its shards have the same ranges, so the keys fit."""
        manifest, name = work.manifest, work.names[saved.name]
        namespace = placement_pb2.Namespace()
        namespace.CopyFrom(saved)
        namespace.name = name
        if name != saved.name:  # the other cluster knows nothing of this copy
            namespace.ClearField("mirror")
        await self.stage(namespace, _cuts(manifest, saved.name), memory.of_shards(manifest, saved))
        revision = max(
            time.time_ns() // 1000, *(image.revision + REVISIONS_AFTER_BACKUP for image in manifest.images)
        )
        await self._count(name, revision)  # so that empty shards get the revision too
        total = sum(image.keys for image in manifest.images)
        write = partial(self._write, name, memory.evicts(saved))
        writing: list[asyncio.Task[None]] = []
        try:
            for records, stamp_ms in work.records(saved.name):
                writing.append(asyncio.create_task(write(records, stamp_ms, revision)))
                self._sent[name] += len(records.places)
                show(self._sent.total(), total, f"{self._sent.total()} keys")
                if len(writing) >= WRITES_IN_FLIGHT:
                    await writing.pop(0)
            await asyncio.gather(*writing)
        finally:
            for task in writing:
                task.cancel()
            await asyncio.gather(*writing, return_exceptions=True)

    async def _count(self, name: str, revision: int) -> int:
        """Counts a namespace's keys by sending each shard an empty write that carries `revision`."""
        place, keys = b"", 0
        while True:
            place, held = await with_retries(
                self._admin, partial(self._send, name, place, pb.Records(), 0, revision)
            )
            keys += held
            if not place:
                return keys

    async def _count_missing(self, name: str, evicts: bool) -> int:
        """Returns how many keys a namespace has lost so far. Its shards may still be evicting."""
        try:
            return self._sent[name] - await self._count(name, revision=0)
        except HoldfastError as exc:
            if exc.reason is not Reason.OUT_OF_SPACE:
                raise
            return int(evicts)  # a shard cannot be counted while its node is full

    async def _write(
        self, name: str, evicts: bool, records: pb.Records, stamp_ms: int, revision: int
    ) -> None:
        """Writes records, waiting for room where a node is full. A shard that evicts waits only once."""
        waited_s = 0.0
        while records.places:
            send = partial(self._send, name, records.places[0], records, stamp_ms, revision)
            try:
                end, _ = await with_retries(self._admin, send)
            except HoldfastError as exc:
                shard = self._map.at(name, records.places[0])
                if exc.reason is not Reason.OUT_OF_SPACE or shard is None:
                    raise
                patience_s = FULL_CACHE_S if evicts else RETRY_TIMEOUT_FACTOR * self._admin.timeout_s
                if waited_s < patience_s and shard.group not in self._full_groups:
                    waited_s += FULL_PAUSE_S
                    await asyncio.sleep(FULL_PAUSE_S)
                    continue
                if not evicts:
                    raise
                self._full_groups.add(shard.group)
                end = shard.range.end
            records = _within(records, KeyRange(end, b"")) if end else pb.Records()

    async def _send(
        self, name: str, place: bytes, records: pb.Records, stamp_ms: int, revision: int, attempt: int
    ) -> tuple[bytes, int]:
        """Writes to the shard that holds `place` the records that fall within its key range.

        Returns the end of the shard's range and its number of keys.
        """
        if attempt:
            await self._refresh_map()
        shard = self._map.at(name, place)
        if shard is None:
            raise _refused(f"namespace {name} was deleted during the restore")
        request = pb.WriteRecordsRequest(
            id=self._id, group=shard.group, epoch=self._epoch, records=_within(records, shard.range),
            stamp_ms=stamp_ms, revision=revision,
        )  # fmt: skip
        leader = self._admin.at(shard.address_of(shard.leader) or shard.replicas[0].address)
        return shard.range.end, (await leader.write_records(request)).keys


_BEFORE_ANY_CHANGE = (
    Reason.CONDITION_FAILED,
    Reason.INVALID,
    Reason.PERMISSION_DENIED,
    Reason.UNAUTHENTICATED,
)


def _cuts(manifest: Manifest, namespace: str) -> list[bytes]:
    return [keys.start for keys, _ in image_ranges(manifest.images, namespace)[1:]]


def _within(records: pb.Records, keys: KeyRange) -> pb.Records:
    places = records.places
    first, last = bisect_left(places, keys.start), bisect_left(places, keys.end) if keys.end else len(places)
    if last - first == len(places):
        return records
    return pb.Records(places=places[first:last], records=records.records[first:last])


def _refused(message: str) -> HoldfastError:
    return error(Reason.CONDITION_FAILED, message)
