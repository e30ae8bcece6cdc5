"""The files of backups, in a folder or in anything that fsspec reaches.

    PLACE/CLUSTER-TIME/shard-GROUP.gz    gzip of holdfast.v1.Records, each behind its length (u32 big endian)
    PLACE/CLUSTER-TIME/manifest.json     written last, and deleted first

Invariant: a folder with a manifest is a complete backup. Retention deletes only files with these names.
"""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import os
import re
import zlib
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import fsspec
from google.protobuf.message import DecodeError as WireError
from holdfast.v1 import backup_pb2 as pb

from holdfast_cli.backup.manifest import Image, Manifest, file_of
from holdfast_cli.commands import CommandError

MANIFEST: Final = "manifest.json"
MANIFEST_BYTES_MAX: Final = 64 << 20
CHUNK_BYTES_MAX: Final = 2 << 20
BLOCK_BYTES: Final = 8 << 20  # of an object store
ABANDONED_MS: Final = 86_400_000
_TIME: Final = "%Y%m%dT%H%M%S.%f"
_FOLDER: Final = re.compile(r"(.+)-([0-9]{8}T[0-9]{6}\.[0-9]{3})Z")
# They have no folders, and `makedirs` would create a misspelt bucket.
_WITH_BUCKETS: Final = re.compile(r"(s3a?|gc?s|az|abfss?)://")
_OURS: Final = re.compile(r"shard-[0-9]+\.gz|manifest\.json(\.new)?")


class DamagedBackupError(CommandError):
    """The backup cannot be restored."""

    def __init__(self, what: str) -> None:
        super().__init__(f"{what}. Copy the backup again, or use another one")


@contextlib.contextmanager
def _using(where: str) -> Iterator[None]:
    try:
        yield
    except CommandError:
        raise
    except Exception as problem:  # noqa: BLE001 - each store has errors of its own
        why = getattr(problem, "strerror", None) or f"{type(problem).__name__}: {problem}"
        raise CommandError(f"cannot use {where}: {why}") from None


class Folder:
    """A backup, or the place that holds backups. Methods raise CommandError."""

    def __init__(self, url: str) -> None:
        self._url = url.removesuffix(f"/{MANIFEST}").rstrip("/") or url
        self.shown = re.sub(r"(://[^/:@]*):[^/]*@", r"\1@", self._url)  # without a password
        if not url.strip():
            raise CommandError("give a folder or a URL such as s3://bucket/backups")
        with _using(self.shown):
            self._fs, self._path = fsspec.core.url_to_fs(self._url)
        self._is_local = "file" in self._fs.protocol
        self.name: str = self._path.rpartition("/")[2]

    def _names(self) -> list[str]:
        with _using(self.shown):
            self._fs.invalidate_cache()
            return [path.rstrip("/").rpartition("/")[2] for path in self._fs.ls(self._path, detail=False)]

    # ---- a place ----

    def new_backup(self, cluster_id: str, now_ms: int) -> Folder:
        """The folder for a backup. Only its owner can read it."""
        when = datetime.fromtimestamp(now_ms / 1000, UTC).strftime(_TIME)[:-3]
        found = Folder(f"{self._url}/{cluster_id}-{when}Z")
        with _using(found.shown):
            if self._is_local:
                Path(found._path).mkdir(mode=0o700, parents=True)
            elif not _WITH_BUCKETS.match(self._url):
                self._fs.makedirs(found._path, exist_ok=True)
        return found

    def backups(self) -> list[Folder]:
        """This folder if it is a backup; otherwise those in it, oldest first, complete or not."""
        names = self._names()
        if any(map(_OURS.fullmatch, names)):
            return [self]
        found = sorted((match[2], match[0]) for name in names if (match := _FOLDER.fullmatch(name)))
        return [Folder(f"{self._url}/{name}") for _, name in found]

    def newest(self) -> Folder:
        """This backup, or the newest complete one in this place. It never takes one of some namespaces."""
        found = self.backups()
        if found == [self]:
            return self
        if len({_FOLDER.sub(r"\1", each.name) for each in found}) > 1:
            raise CommandError(
                f"{self.shown} has backups of several clusters: name one of `holdfast backup list`"
            )
        for each in reversed(found):
            if each.is_complete() and not each.manifest().partial:
                return each
        raise CommandError(
            f"{self.shown} has no complete backup of a whole cluster: see `holdfast backup list`"
        )

    def prune(self, latest: Folder, keep: int) -> list[str]:
        """Keeps the newest backups that are like the latest one. Returns the names of those deleted.

        Backups of another incarnation stay: after a disaster, those of the empty new cluster must not replace
        them. Unfinished ones are deleted after a day.
        """
        own, deleted = latest.manifest(), []
        abandoned = datetime.fromtimestamp((own.created_ms - ABANDONED_MS) / 1000, UTC).strftime(_TIME)
        for each in reversed(self.backups()):
            match = _FOLDER.fullmatch(each.name)
            if match is None or match[1] != own.catalog.cluster_id or each.name >= latest.name:
                continue
            with contextlib.suppress(DamagedBackupError):
                if each.is_complete():
                    if _series(each.manifest()) != _series(own) or (keep := keep - 1) > 0:
                        continue
                elif match[2] > abandoned:
                    continue
                each.delete()
                deleted.append(each.name)
        return deleted

    # ---- a backup ----

    def is_complete(self) -> bool:
        return MANIFEST in self._names()

    def manifest(self) -> Manifest:
        if not self.is_complete():
            raise DamagedBackupError(
                f"{self.shown} has no {MANIFEST}: it is unfinished, or was copied in part"
            )
        with _using(self.shown), self._fs.open(f"{self._path}/{MANIFEST}") as file:
            try:
                return Manifest.decode(file.read(MANIFEST_BYTES_MAX))
            except ValueError as problem:
                raise DamagedBackupError(f"{self.shown}/{MANIFEST} {problem}") from None

    def finish(self, manifest: Manifest) -> None:
        """Makes the backup complete, and removes the images that it does not use."""
        self._remove(set(self._names()) - {image.file for image in manifest.images})
        path = f"{self._path}/{MANIFEST}"
        with _using(self.shown):
            if not self._is_local:
                self._fs.pipe_file(path, manifest.encode())
                return
            Path(f"{path}.new").write_bytes(manifest.encode())
            for name in self._names():
                _sync(f"{self._path}/{name}")
            Path(f"{path}.new").replace(path)
            for folder in (self._path, Path(self._path).parent) if os.name == "posix" else ():
                _sync(folder)

    def delete(self) -> None:
        self._remove(set(self._names()))
        with contextlib.suppress(OSError):  # it has other files, or the store has no folders
            self._fs.rmdir(self._path)

    def _remove(self, names: set[str]) -> None:
        with _using(self.shown):
            for name in sorted(filter(_OURS.fullmatch, names)):  # the manifest first
                self._fs.rm_file(f"{self._path}/{name}")

    def writer(self, group: int) -> ImageWriter:
        with _using(self.shown):
            return ImageWriter(self._fs.open(f"{self._path}/{file_of(group)}", "wb", BLOCK_BYTES), self.shown)

    def read(self, image: Image) -> Iterator[pb.Records]:
        """The keys of an image. Raises DamagedBackupError, at the latest after the last of them."""
        where, keys = f"{self.shown}/{image.file}", 0
        with _using(where):
            try:
                with self._fs.open(f"{self._path}/{image.file}", "rb", BLOCK_BYTES) as file:
                    counted: Any = _Counted(file)
                    with gzip.GzipFile(fileobj=counted, mode="rb") as source:
                        while head := source.read(4):
                            records = pb.Records.FromString(
                                source.read(min(int.from_bytes(head), CHUNK_BYTES_MAX))
                            )
                            keys += len(records.places)
                            yield records
            except FileNotFoundError:
                raise DamagedBackupError(f"{where} is missing") from None
            except (EOFError, gzip.BadGzipFile, zlib.error, WireError):
                raise DamagedBackupError(f"{where} is cut or damaged") from None
        if (counted.size, counted.digest.hexdigest(), keys) != (image.size, image.sha256, image.keys):
            raise DamagedBackupError(f"{where} is damaged or of another backup: its checksum differs")


class _Counted:
    """A file with the size and the digest of what has passed."""

    def __init__(self, file: Any) -> None:
        self.file, self.size, self.digest = file, 0, hashlib.sha256()

    def count(self, data: bytes) -> bytes:
        self.size += len(data)
        self.digest.update(data)
        return data

    def read(self, size: int) -> bytes:
        return self.count(self.file.read(size))


class ImageWriter(_Counted):
    """Writes the file of one image. Methods raise CommandError."""

    def __init__(self, file: Any, where: str) -> None:
        super().__init__(file)
        self._where = where
        self._gzip = zlib.compressobj(1, wbits=16 + zlib.MAX_WBITS)

    def add(self, records: pb.Records) -> None:
        data = records.SerializeToString()
        with _using(self._where):
            self.file.write(self.count(self._gzip.compress(len(data).to_bytes(4) + data)))

    def close(self) -> None:
        with _using(self._where), contextlib.closing(self.file):
            self.file.write(self.count(self._gzip.flush()))


def _series(manifest: Manifest) -> tuple[int, list[str]]:
    return manifest.catalog.incarnation or 1, manifest.namespaces if manifest.partial else []


def _sync(path: str | Path) -> None:
    handle = os.open(path, os.O_RDONLY if os.name == "posix" else os.O_RDWR)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
