"""Writes backups without a cluster."""

from __future__ import annotations

from holdfast.v1 import backup_pb2 as pb
from holdfast_cli.backup.manifest import Image, Manifest
from holdfast_cli.backup.store import Folder

DAY_MS = 86_400_000
START_MS = 20_000 * DAY_MS


def write(
    place, day, *, clock=None, index=None, keys=None, incarnation=7, rights=False, partial=False, key=None
):
    """day: by the cluster; clock: by the machine. index: of the logs. keys: how many, by namespace."""
    created_ms = START_MS + DAY_MS * (day if clock is None else clock)
    folder, keys, images = Folder(str(place), key).new_backup("prod", created_ms), keys or {"default": 20}, []
    for group, (name, count) in enumerate(keys.items(), 2):
        with folder.writer(group) as writer:
            writer.add(pb.Records(places=[b"card-%d" % i for i in range(count)], records=[bytes(17)] * count))
        position = (day if index is None else index, 1, START_MS + DAY_MS * day)
        images.append(Image(name, b"", b"", group, *position, count, writer.size, writer.digest.hexdigest()))
    catalog = pb.Catalog(
        cluster_id="prod", incarnation=incarnation, namespaces=[{"name": name} for name in keys],
        access={"user/ann": b"\n\3ann"}, access_enabled=rights,
    )  # fmt: skip
    folder.finish(Manifest(created_ms, "0", partial, catalog, tuple(images)))
    return folder
