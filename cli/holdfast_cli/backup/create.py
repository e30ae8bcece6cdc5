"""Creates a backup: takes images of shards until they cover every namespace without a gap.

Invariant: it returns a complete backup that was read back, or raises and leaves no manifest.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Sequence

import grpc
import holdfast
from holdfast._shared import retry
from holdfast._shared.network.direct import EOF
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Replica, Shard
from holdfast.v1 import backup_pb2 as pb
from holdfast.v1.types_pb2 import Mirror

from holdfast_cli.backup.client import BackupClient, as_temporary
from holdfast_cli.backup.manifest import Image, Manifest, pieces
from holdfast_cli.backup.sources import Sources
from holdfast_cli.backup.store import Folder, ImageWriter
from holdfast_cli.commands import CommandError, Options
from holdfast_cli.output import count_text, range_text
from holdfast_cli.placement.progress_display import ProgressDisplay


async def create(
    options: Options, place: Folder, only: Sequence[str], load_percent: int, *, salvage: bool = False
) -> Folder:
    """Returns the folder of the new backup. only: these namespaces; empty: all. salvage: see `Sources`."""
    async with BackupClient(options.endpoints, options.timeout_s, **options.credentials) as client:
        sources = Sources(client, salvage=salvage)
        first, created_ms = await client.patiently(lambda _: sources.catalog()), time.time_ns() // 1_000_000
        folder = place.new_backup(first.catalog.cluster_id, created_ms)
        try:
            with ProgressDisplay("backup", is_quiet=True) as display:
                imaging = _Imaging(client, sources, folder, first, only, load_percent, display)
                catalog, images = await imaging.run()
            flaws = [imaging.flaws[image] for image in images if image in imaging.flaws]
            partial = bool(only or flaws)
            warnings = (*sources.warnings, *flaws, *_unstored(catalog), *_not_primary(catalog))
            manifest = Manifest(created_ms, holdfast.__version__, partial, catalog, images, warnings)
            verify(folder, manifest)
            folder.finish(manifest)
        except BaseException:
            with contextlib.suppress(CommandError):
                folder.delete()
            raise
        await client.record(pb.RecordBackupRequest(partial=manifest.partial))
    return folder


def _unstored(catalog: pb.Catalog) -> list[str]:
    """Warns of writes that may be neither in the backup nor in a database."""
    return [
        f"consumer {each.name} of namespace {space.name} had not stored {count_text(count, 'change')}. The"
        " backup has no queues, so it lacks the removals among them, and the values that were evicted"
        for space in catalog.namespaces
        for each in space.consumers
        if each.stores and (count := each.figures.keys + each.figures.refused)
    ]


def _not_primary(catalog: pb.Catalog) -> list[str]:
    """Warns of namespaces whose writes another cluster takes."""
    return [
        f"namespace {space.name} has only the changes that had reached it from its primary,"
        f" {space.mirror.peer}: see `holdfast mirror status`"
        for space in catalog.namespaces
        if space.mirror.role in {Mirror.ROLE_FOLLOWING, Mirror.ROLE_PROMOTING, Mirror.ROLE_SUPERSEDED}
    ]


def verify(folder: Folder, manifest: Manifest) -> None:
    """Reads all files. Raises DamagedBackupError."""
    for image in manifest.images:
        for _ in folder.read(image):
            pass


class _Imaging:
    def __init__(
        self, client: BackupClient, sources: Sources, folder: Folder, first: pb.GetCatalogResponse,
        only: Sequence[str], load_percent: int, display: ProgressDisplay,
    ) -> None:  # fmt: skip
        self.flaws: dict[Image, str] = {}  # of salvaged images
        self._client = client
        self._sources = sources
        self._folder = folder
        self._only = only
        self._load_percent = load_percent
        self._display = display
        self._images: list[Image] = []
        self._missing: list[Shard] = []
        self._unread: Shard | None = None  # in the latest step
        self._known = first

    async def run(self) -> tuple[pb.Catalog, tuple[Image, ...]]:
        try:
            while await self._client.patiently(self._step):
                pass
        except HoldfastError as problem:
            if self._unread is None or not retry.may_pass(problem.reason):
                raise
            what = f"{_named(self._unread)} on nodes {_nodes(self._unread)} cannot be read"
            advice = "" if self._sources.salvage else "; --salvage saves what the remaining replicas have"
            raise error(problem.reason, f"{what}: {problem.message}{advice}") from None
        catalog = self._known.catalog
        if self.flaws and not any(image.log_index for image in self._images):
            raise CommandError("nothing can be salvaged: no node that answers has data of these shards")
        used = {image for space in catalog.namespaces for _, image in pieces(self._images, space.name)}
        return catalog, tuple(image for image in self._images if image in used)

    async def _step(self, attempt: int) -> bool:
        """Takes one image. False: by a fresh catalog, none is missing."""
        self._unread = None
        if attempt or not self._missing:
            self._adopt(await as_temporary(self._sources.catalog()))
        if not self._missing:
            return False
        shard = self._unread = self._missing.pop()
        replica = self._sources.replica_of(shard)
        try:
            self._images.append(await self._image(shard, replica) if replica else self._no_image(shard))
        except (grpc.aio.AioRpcError, TimeoutError, HoldfastError):
            if replica:
                self._sources.note_failure(replica.address)
            raise
        return True

    def _adopt(self, known: pb.GetCatalogResponse) -> None:
        staged = known.restore.staged  # they have no keys of their own yet, and are left out
        if known.restore.whole_cluster or set(self._only).intersection(staged):
            message = "a restore of these keys is awaited or unfinished: see `holdfast backup restore`"
            raise error(Reason.CONDITION_FAILED, message)
        if (known.catalog.incarnation or 1) != (self._known.catalog.incarnation or 1):
            raise error(Reason.CONDITION_FAILED, "the cluster was created again during the backup")
        shards, spaces = wire.shard_map(known.map), known.catalog.namespaces
        for name in set(self._only).difference(shards.namespaces()):
            raise error(Reason.UNKNOWN_NAMESPACE, f"the cluster has no namespace {name!r}")
        for space in [s for s in spaces if s.name in staged or (self._only and s.name not in self._only)]:
            spaces.remove(space)
        new = set(known.first_groups).difference(self._known.first_groups)
        created_again = {shard.namespace for shard in shards.shards if shard.group in new}
        self._images = [image for image in self._images if image.namespace not in created_again]
        gaps = [
            (s.name, keys) for s in spaces for keys, image in pieces(self._images, s.name) if image is None
        ]
        self._missing = list(
            {shard.group: shard for gap in gaps for shard in shards.overlapping(*gap)}.values()
        )
        self._known = known

    def _no_image(self, shard: Shard) -> Image:
        """An empty one, so that the other shards of the namespace can be restored."""
        with self._folder.writer(shard.group) as writer:
            pass
        image = _described(shard, pb.ReadShardResponse(), writer)
        self.flaws[image] = f"{_named(shard)} is MISSING: none of nodes {_nodes(shard)} could be read"
        return image

    async def _image(self, shard: Shard, replica: Replica) -> Image:
        address, or_stale = replica.address, self._sources.salvage
        request = pb.ReadShardRequest(group=shard.group, load_percent=self._load_percent, or_stale=or_stale)
        call, timeout_s = self._client.stub(address).ReadShard(request), self._client.timeout_s
        before, keys = sum(image.keys for image in self._images), 0
        total = sum(space.keys for space in self._known.catalog.namespaces)
        try:
            head = await asyncio.wait_for(call.read(), timeout_s)
            with self._folder.writer(shard.group) as writer:
                while (response := await asyncio.wait_for(call.read(), timeout_s)) is not EOF:
                    writer.add(response.records)
                    keys += len(response.records.places)
                    self._display.show(before + keys, total, f"{before + keys} keys")
        finally:
            call.cancel()
        if head is EOF or keys != head.keys:
            raise error(Reason.STOPPED, f"the node at {address} has not sent all of shard {shard.group}")
        image = _described(shard, head, writer)
        if head.stale:
            self.flaws[image] = f"{_named(shard)} may be STALE: node {replica.node} had no majority for it"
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
