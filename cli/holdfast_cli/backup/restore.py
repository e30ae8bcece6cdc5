"""Restores a backup: checks it, closes the namespaces, fills new shards, and opens them all in one step.

Invariants:
- The cluster is not changed before every file was read and every namespace was found empty and
  possible to create.
- Clients never see a part of the keys. After a failure the namespaces stay closed, until the restore is
  retried or aborted.
- Keys that may be evicted are left out if they do not fit, which is no failure. If other keys do not fit,
  the restore gives its memory back, so that the namespaces that are serving can still grow.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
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
from holdfast.v1.group_rules_pb2 import GroupRules
from holdfast.v1.mirrors_pb2 import MirrorsReadGroupsRequest
from holdfast_node.backup.refusals import check_covers, not_empty
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL

from holdfast_cli.backup import expiry, jobs, memory, permissions, settings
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

    clock: expiry.Clock
    folder: Folder
    manifest: Manifest
    names: Mapping[str, str]
    settings: list[access_pb2.NamespaceAccess]
    users: bool
    jobs_left_out: Collection[str] = ()

    def records(self, namespace: str) -> Iterator[tuple[pb.Records, int]]:
        """Yields a namespace's records in key order, each page with the time from which its TTLs count.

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
                yield _within(records, keys), self.clock.stamp_ms(image)


async def restore(
    admin: Connection, folder: Folder, names: Mapping[str, str], show: Show, connect: jobs.Connect, *,
    other_cluster: bool, users: bool | None, restart_ttls: bool, dry_run: bool,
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
    clock = expiry.Clock(known.now_ms, manifest.ahead_ms, restarts_ttls=restart_ttls)
    access = permissions.namespace_settings(saved, known.catalog, names)
    work = _Work(clock, folder, manifest, names, access, users)
    if users:
        permissions.add_settings(saved, work.settings)
        notes += permissions.fit_users(saved, known, names)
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
    steps = _Steps(admin, known, restarts_ttls=restart_ttls)
    await steps.check_empty(set(names.values()) - {JOBS_NAMESPACE})
    notes += _settle_settings(work, known, is_all=is_all) + await _replaced_groups(admin, work, known)
    if names.get(JOBS_NAMESPACE) == JOBS_NAMESPACE:
        paths, more = jobs.of_other_namespaces(work.records(JOBS_NAMESPACE), names, saved, known.catalog)
        work, notes = work._replace(jobs_left_out=paths), notes + more
    counts = {new_name: _count_keys(work, name) for name, new_name in names.items()}  # this reads all files
    shares = {name: counts[new_name].permanent_share for name, new_name in names.items()}
    shortage = memory.shortage(saved, known.catalog, names, nodes, shares)
    await steps.check_creatable(work)
    if dry_run:
        notes += shortage
        steps.absent = {name: count.absent(None) for name, count in counts.items()}
    else:
        for text in shortage:  # while there is still time to interrupt it
            note(f"warning: {text}")
        await _run(steps, work, show, notes)
    key_fields, more = _key_fields(sum(count.total for count in counts.values()), steps.absent)
    summary = manifest.summary(folder.key)
    return {
        "backup": folder.shown, "namespaces": sorted(names.values()), **key_fields,
        "whole_cluster": known.restore.whole_cluster, "users": users, "dry_run": dry_run,
        "rights_enabled": has_permissions,
        "incarnation": summary.incarnation, "created_ms": summary.created_ms, "user_count": summary.users,
        "access_settings": sorted(each.name for each in work.settings), "notes": notes + more,
    }  # fmt: skip


async def _run(steps: _Steps, work: _Work, show: Show, notes: list[str]) -> None:
    """Runs the restore. If it fails it prints the notes, because a retry finds the settings replaced."""
    try:
        await steps.run(work, show)
    except CommandError, asyncio.CancelledError:
        for text in notes:
            note(text)
        raise


def _count_keys(work: _Work, namespace: str) -> expiry.KeyCount:
    count = expiry.KeyCount()
    for records, stamp_ms in work.records(namespace):
        count.add(records, stamp_ms)
    return count


def _key_fields(total: int, absent: Mapping[str, tuple[int, int]]) -> tuple[dict[str, Any], list[str]]:
    """Returns the JSON fields that count the restored, expired and missing keys, and notes on the latter."""
    expired = {name: count for name, (count, _) in absent.items() if count}
    missing = {name: count for name, (_, count) in absent.items() if count}
    notes = [
        f"namespace {name} is without {count_text(count, 'key')} that expired since the backup. To rescue"
        " expired keys, restore with --restart-ttls"
        for name, count in expired.items()
    ]
    notes += [
        f"namespace {name} lacks at least {count_text(count, 'key')} of the backup: a cache evicts what does"
        " not fit the nodes"
        for name, count in missing.items()
    ]
    keys = total - sum(expired.values()) - sum(missing.values())
    return {"keys": keys, "expired_keys": expired, "missing_keys": missing}, notes


def _settle_settings(work: _Work, known: pb.GetCatalogResponse, *, is_all: bool) -> list[str]:
    """Gives the backup's namespaces the settings that they will have, and returns notes for the operator."""
    catalog, is_new = work.manifest.catalog, known.restore.whole_cluster
    targets = {namespace.name: namespace for namespace in known.catalog.namespaces}
    notes = settings.of_planner(catalog, known.catalog, is_restored=is_new) if is_all or is_new else []
    for saved in catalog.namespaces:
        if (name := work.names.get(saved.name)) is None:
            continue
        notes += settings.update_eviction(saved, catalog.feature_level, known.catalog.feature_level)
        if name != saved.name:  # neither its readers nor the other cluster know of this copy
            saved.ClearField("consumers")
            saved.ClearField("mirror")
        if (target := targets.get(name)) is not None:
            records = (expiry.unexpired(*page) for page in work.records(saved.name))
            notes += [] if is_new else settings.keep_own(saved, target, records)
            notes += settings.replaced(saved, target)
        if saved.consumers:
            notes.append(
                f"namespace {name} keeps changes for {', '.join(each.name for each in saved.consumers)} from"
                " now on. Resume these consumers or their jobs, or drop them, or their queues fill up"
            )
    return notes


async def _replaced_groups(admin: Connection, work: _Work, known: pb.GetCatalogResponse) -> list[str]:
    """Returns notes on the groups of existing namespaces that the restore changes or deletes."""
    if known.restore.whole_cluster or known.catalog.feature_level < SAFE_DEFAULTS_LEVEL:
        return []
    notes, existing = [], {each.name for each in known.catalog.namespaces} - {*known.restore.staged}
    for saved, name in work.names.items():
        if name in existing:
            request = MirrorsReadGroupsRequest(namespace=name)
            own = await call_idempotent(admin, Admin.mirrors_read_groups, request)
            notes += settings.of_groups(name, work.manifest.groups.get(saved, GroupRules()), own.groups)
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
        absent: How many keys of each namespace have expired by the end, and how many others it lacks.
    """

    def __init__(
        self, admin: Connection, known: pb.GetCatalogResponse, *, restarts_ttls: bool = False
    ) -> None:
        self.absent: dict[str, tuple[int, int]] = {}
        self._restarts_ttls = restarts_ttls
        self._sent: defaultdict[str, expiry.KeyCount] = defaultdict(expiry.KeyCount)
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
                self.absent[names[saved.name]] = await self._count_absent(names[saved.name], saved)
            for each in work.settings:
                request = access_pb2.SetNamespaceAccessRequest(namespace=each)
                await call_idempotent(self._admin, Admin.set_namespace_access, request)
            advice = f"it may have finished: see `holdfast cluster health`. If not, {UNFINISHED}"
            # A cluster that waits for its restore takes the catalog's users anyway.
            replaces = work.users and not begun.whole_cluster
            await self.end(pb.EndRestoreRequest(catalog=manifest.catalog, replace_users=replaces))
        except (HoldfastError, CommandError) as exc:
            is_refusal = isinstance(exc, HoldfastError) and exc.reason in _BEFORE_ANY_CHANGE
            # An earlier attempt to begin may have taken effect.
            if is_refusal and not has_begun and (await _catalog(self._admin)).restore.id != self._id:
                raise
            raise CommandError(f"{exc.message}; {advice}", EXIT_UNKNOWN) from None

    async def begin(self, names: Collection[str], *, access_enabled: bool) -> pb.Restore:
        request = pb.BeginRestoreRequest(id=self._id, namespaces=names, access_enabled=access_enabled)
        return (await call_idempotent(self._admin, Admin.begin_restore, request)).restore

    async def stage(self, request: pb.StageNamespaceRequest) -> None:
        request.id = self._id
        staged = await call_idempotent(self._admin, Admin.stage_namespace, request)
        if staged.explanation:
            note(staged.explanation)
        self._epoch = staged.epoch
        await self._refresh_map()

    async def empty_staged(self) -> None:
        """Deletes the keys that the restore has written. Their namespaces stay closed."""
        known = await _catalog(self._admin)
        no_groups = GroupRules(is_adopted=known.catalog.feature_level >= SAFE_DEFAULTS_LEVEL)
        for namespace in known.catalog.namespaces:
            if namespace.name in known.restore.staged:
                await self.stage(pb.StageNamespaceRequest(namespace=namespace, groups=no_groups))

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
        request = pb.StageNamespaceRequest(
            namespace=saved,
            cuts=_cuts(manifest, saved.name),
            shard_bytes=memory.of_shards(manifest, saved),
            groups=manifest.groups.get(saved.name),
        )
        request.namespace.name = name
        await self.stage(request)
        revision = max(
            time.time_ns() // 1000, *(image.revision + REVISIONS_AFTER_BACKUP for image in manifest.images)
        )
        await self._count(name, revision)  # so that empty shards get the revision too
        total = sum(image.keys for image in manifest.images)
        write = partial(self._write_all, name, revision, lambda sent: show(sent, total, f"{sent} keys"))
        if saved.eviction != saved.EVICTION_EXPIRING:
            await write(work.records(saved.name), evicts=memory.evicts(saved))
            return
        for has_ttl in (False, True):  # the keys that may be left out take the room that remains
            pages = work.records(saved.name)
            await write(((expiry.by_ttl(page, has_ttl=has_ttl), ms) for page, ms in pages), evicts=has_ttl)

    async def _write_all(
        self, name: str, revision: int, show: Callable[[int], None], pages: Iterable[tuple[pb.Records, int]],
        *, evicts: bool,
    ) -> None:  # fmt: skip
        writing: list[asyncio.Task[None]] = []
        try:
            for records, stamp_ms in pages:
                writing.append(asyncio.create_task(self._write(name, evicts, records, stamp_ms, revision)))
                self._sent[name].add(records, stamp_ms)
                show(sum(count.total for count in self._sent.values()))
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

    async def _count_absent(self, name: str, saved: placement_pb2.Namespace) -> tuple[int, int]:
        """Returns how many keys have expired, and how many others are lost. Shards may still be evicting."""
        try:
            return self._sent[name].absent(await self._count(name, revision=0))
        except HoldfastError as exc:
            if exc.reason is not Reason.OUT_OF_SPACE:
                raise
            expired, _ = self._sent[name].absent(None)
            return expired, int(memory.evicts(saved))  # a shard cannot be counted while its node is full

    async def _write(
        self, name: str, evicts: bool, records: pb.Records, stamp_ms: int, revision: int
    ) -> None:
        """Writes records, waiting for room where a node is full. A shard that evicts waits only once."""
        waited_s, records = 0.0, expiry.unexpired(records, stamp_ms)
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
            stamp_ms=stamp_ms, revision=revision, restart_ttls=self._restarts_ttls,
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
