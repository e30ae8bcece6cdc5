"""Creates a backup: takes images of shards until they cover every namespace without a gap.

Invariant: it returns a complete backup that was read back, or raises and leaves no manifest.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Sequence

import holdfast
from holdfast._admin import survey
from holdfast._admin.connection import Connection
from holdfast._shared import retry
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Replica, Shard
from holdfast.v1 import backup_pb2 as pb
from holdfast.v1.group_rules_pb2 import GroupRules
from holdfast.v1.types_pb2 import Mirror
from holdfast_node.backup.users import record_absent

from holdfast_cli.backup.manifest import Image, Manifest, image_ranges
from holdfast_cli.backup.retries import with_retries
from holdfast_cli.backup.sources import Sources
from holdfast_cli.backup.store import Folder, ImageWriter
from holdfast_cli.commands import CommandError, note
from holdfast_cli.output import count_text, range_text
from holdfast_cli.progress_display import Show


async def create(
    admin: Connection, place: Folder, only: Sequence[str], load_percent: int, show: Show, *,
    salvage: bool = False,
) -> Folder:  # fmt: skip
    """Creates a backup in `place` and returns its folder.

    `only` lists the namespaces to save, or is empty for all of them. With `salvage`, shards that have no
    quorum are saved too.
    """
    sources = Sources(admin, salvage=salvage)
    first = await with_retries(admin, lambda _: sources.catalog(), is_first=True)
    await admin.check_endpoints()
    _delete_stopped(place, first.catalog.cluster_id)
    created_ms = time.time_ns() // 1_000_000
    folder = place.new_backup(first.catalog.cluster_id, created_ms)
    with folder.being_written():
        imaging = _Imaging(admin, sources, folder, first, only, load_percent, show)
        catalog, images = await imaging.run()
        flaws = [imaging.image_warnings[image] for image in images if image in imaging.image_warnings]
        partial = bool(only or flaws)
        skipped = () if only else imaging.unfinished_restores
        warnings = [*sources.warnings, *flaws, *_unstored(catalog), *_not_primary(catalog)]
        warnings += [f"namespace {name} is left out, because its restore is unfinished" for name in skipped]
        manifest = Manifest(
            created_ms,
            holdfast.__version__,
            partial,
            catalog,
            images,
            tuple(warnings),
            imaging.ahead_ms,
            skipped,
            imaging.groups,
        )
        verify(folder, manifest)
        folder.finish(manifest)
    await _record(admin, pb.RecordBackupRequest(partial=manifest.partial))
    return folder


def _delete_stopped(place: Folder, cluster_id: str) -> None:
    """Deletes this cluster's unfinished backups whose process has died, to free their space."""
    try:
        folders = [folder for folder in place.backups() if folder.named_cluster == cluster_id]
    except CommandError:  # the place is new, or creating the backup will report what is wrong with it
        return
    for folder in folders:
        try:
            if folder.delete_if_stopped():
                note(f"deleted {folder.shown}, which was stopped before it was complete")
        except CommandError as failure:
            note(f"warning: a stopped backup still takes room: {failure.message}")


async def _record(admin: Connection, request: pb.RecordBackupRequest) -> None:
    """Notifies every node of a finished backup, for its metrics. A failure is only a warning."""
    answers: list[pb.RecordBackupResponse | BaseException] = []
    with contextlib.suppress(HoldfastError):
        nodes, _ = await survey.nodes(admin)
        calls = (
            admin.at(node.address).record_backup(request, timeout_s=survey.timeout_for(admin, node))
            for node in nodes
            if node.address
        )
        answers = await asyncio.gather(*calls, return_exceptions=True)
    if all(isinstance(answer, BaseException) for answer in answers):
        note("warning: no node has recorded this backup in its metrics, because none has answered")


def _unstored(catalog: pb.Catalog) -> list[str]:
    """Returns warnings about writes that may be neither in the backup nor in a database."""
    return [
        f"consumer {each.name} of namespace {space.name} had not stored"
        f" {'an unknown number of changes' if space.uncounted_shards else count_text(count, 'change')}."
        " Backups do not include queues, so this one lacks the removals among those changes, and any values"
        " that were evicted"
        for space in catalog.namespaces
        for each in space.consumers
        if each.stores and ((count := each.figures.keys + each.figures.refused) or space.uncounted_shards)
    ]


def _not_primary(catalog: pb.Catalog) -> list[str]:
    """Returns warnings about mirrored namespaces whose primary is another cluster."""
    return [
        f"namespace {space.name} has only the changes that had reached it from its primary,"
        f" {space.mirror.peer}: see `holdfast mirror status`"
        for space in catalog.namespaces
        if space.mirror.role in {Mirror.ROLE_FOLLOWING, Mirror.ROLE_PROMOTING, Mirror.ROLE_SUPERSEDED}
    ]


def verify(folder: Folder, manifest: Manifest) -> None:
    """Reads every image of the backup, and raises DamagedBackupError if one is damaged."""
    for image in manifest.images:
        for _ in folder.read(image):
            pass


class _Imaging:
    def __init__(
        self, admin: Connection, sources: Sources, folder: Folder, first: pb.GetCatalogResponse,
        only: Sequence[str], load_percent: int, show: Show,
    ) -> None:  # fmt: skip
        self.image_warnings: dict[Image, str] = {}  # a warning for each salvaged image
        self.ahead_ms: dict[int, int] = {}
        self.groups: dict[str, GroupRules] = {}  # the newest that any image of a namespace has
        self._admin = admin
        self._sources = sources
        self._folder = folder
        self._only = only
        self._load_percent = load_percent
        self._show = show
        self._images: list[Image] = []
        self._memory_bytes: dict[Image, int] = {}  # lacks the empty images, which no node has sent
        self._missing: list[Shard] = []
        self._unread: Shard | None = None  # the shard that the latest step tried to read
        self._known = first

    @property
    def unfinished_restores(self) -> tuple[str, ...]:
        return tuple(self._known.restore.staged)

    async def run(self) -> tuple[pb.Catalog, tuple[Image, ...]]:
        try:
            while await with_retries(self._admin, self._step):
                pass
        except HoldfastError as exc:
            if self._unread is None or not retry.is_transient(exc.reason):
                raise
            what = f"{_named(self._unread)} on nodes {_nodes(self._unread)} cannot be read"
            advice = "" if self._sources.salvage else "; --salvage saves what the remaining replicas have"
            raise error(exc.reason, f"{what}: {exc.message}{advice}") from None
        catalog = self._known.catalog
        if self.image_warnings and not any(image.log_index for image in self._images):
            raise CommandError("nothing can be salvaged: no node that answers has data of these shards")
        used = set[Image]()
        for space in catalog.namespaces:
            images = {image for _, image in image_ranges(self._images, space.name) if image}
            if images <= self._memory_bytes.keys():  # the catalog's own figure lags behind the writes
                space.memory_bytes = sum(self._memory_bytes[image] for image in images)
            used |= images
        return catalog, tuple(image for image in self._images if image in used)

    async def _step(self, attempt: int) -> bool:
        """Backs up one more shard. Returns False if a fresh catalog shows that none is left."""
        self._unread = None
        if attempt or not self._missing:
            self._adopt(await self._sources.catalog())
        if not self._missing:
            return False
        shard = self._unread = self._missing.pop()
        replica = self._sources.replica_of(shard)
        try:
            self._images.append(await self._image(shard, replica) if replica else self._empty_image(shard))
        except HoldfastError:
            if replica:
                self._sources.record_failure(replica.address)
            raise
        return True

    def _adopt(self, known: pb.GetCatalogResponse) -> None:
        staged = known.restore.staged  # these namespaces have no keys of their own yet and are skipped
        if known.restore.whole_cluster or set(self._only).intersection(staged):
            message = (
                "these keys are waiting for a restore, or their restore is unfinished: see"
                " `holdfast backup restore`"
            )
            raise error(Reason.CONDITION_FAILED, message)
        if (known.catalog.incarnation or 1) != (self._known.catalog.incarnation or 1):
            raise error(Reason.CONDITION_FAILED, "the cluster was created again during the backup")
        shards, spaces = wire.shard_map(known.map), known.catalog.namespaces
        for name in set(self._only).difference(shards.namespaces()):
            raise error(Reason.UNKNOWN_NAMESPACE, f"the cluster has no namespace {name!r}")
        for space in [s for s in spaces if s.name in staged or (self._only and s.name not in self._only)]:
            record_absent(known.catalog, space)
            spaces.remove(space)
        new = set(known.first_groups).difference(self._known.first_groups)
        created_again = {shard.namespace for shard in shards.shards if shard.group in new}
        self._images = [image for image in self._images if image.namespace not in created_again]
        kept = {space.name for space in spaces} - created_again
        self.groups = {name: groups for name, groups in self.groups.items() if name in kept}
        gaps = [
            (s.name, keys)
            for s in spaces
            for keys, image in image_ranges(self._images, s.name)
            if image is None
        ]
        self._missing = list(
            {shard.group: shard for gap in gaps for shard in shards.overlapping(*gap)}.values()
        )
        self._known = known

    def _empty_image(self, shard: Shard) -> Image:
        """Writes an empty image of a lost shard, so that the namespace can still be restored."""
        with self._folder.writer(shard.group) as writer:
            pass
        image = _described(shard, pb.ReadShardResponse(), writer)
        self.image_warnings[image] = (
            f"{_named(shard)} is MISSING: none of nodes {_nodes(shard)} could be read"
        )
        return image

    async def _image(self, shard: Shard, replica: Replica) -> Image:
        address, or_stale = replica.address, self._sources.salvage
        request = pb.ReadShardRequest(group=shard.group, load_percent=self._load_percent, or_stale=or_stale)
        request.groups_revision = self.groups.get(shard.namespace, GroupRules()).revision
        before, keys = sum(image.keys for image in self._images), 0
        total = sum(space.keys for space in self._known.catalog.namespaces)
        async with contextlib.aclosing(self._admin.at(address).read_shard(request)) as pages:
            head = await anext(pages, None)
            with self._folder.writer(shard.group) as writer:
                async for page in pages:
                    writer.add(page.records)
                    keys += len(page.records.places)
                    self._show(before + keys, total, f"{before + keys} keys")
        if head is None or keys != head.keys:
            raise error(Reason.STOPPED, f"the node at {address} has not sent all of shard {shard.group}")
        image = _described(shard, head, writer)
        self._memory_bytes[image] = head.memory_bytes
        if head.HasField("groups"):
            self.groups[shard.namespace] = head.groups
        if head.ahead_ms:
            self.ahead_ms[shard.group] = head.ahead_ms
        if head.stale:
            self.image_warnings[image] = (
                f"{_named(shard)} may be STALE: node {replica.node} had no majority for it"
            )
        return image


def _described(shard: Shard, head: pb.ReadShardResponse, writer: ImageWriter) -> Image:
    return Image(
        shard.namespace, shard.range.start, shard.range.end, shard.group, head.index, head.revision,
        head.stamp_ms, head.keys, writer.size, writer.digest.hexdigest(),
    )  # fmt: skip


def _nodes(shard: Shard) -> str:
    return ", ".join(str(replica.node) for replica in shard.replicas)


def _named(shard: Shard) -> str:
    return f"shard {shard.group} ({shard.namespace}, {range_text(shard)})"
