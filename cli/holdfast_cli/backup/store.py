"""Reads and writes the files of backups, in a local folder or any store that fsspec supports.

    PLACE/CLUSTER-TIME/shard-GROUP.gz    gzip of holdfast.v1.Records, each behind its length (u32 big endian)
    PLACE/CLUSTER-TIME/shard-GROUP.enc   in place of it: the same, encrypted
    PLACE/CLUSTER-TIME/manifest.json     written last, and deleted first
    PLACE/CLUSTER-TIME/running.lock      in a local folder, until the backup is complete (run_lock.py)

Invariant: a folder with a manifest is a complete backup. Retention deletes only files with these names.
"""

from __future__ import annotations

import contextlib
import errno
import gzip
import hashlib
import os
import re
import zlib
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, Self

import fsspec
from fsspec.implementations.local import LocalFileSystem
from fsspec.spec import AbstractBufferedFile
from google.protobuf.message import DecodeError as WireError
from holdfast._shared import atomic_files
from holdfast.v1 import backup_pb2 as pb
from holdfast_raft.platform import operating_system

from holdfast_cli.backup import place, run_lock
from holdfast_cli.backup.encryption import Key, NotAuthenticError
from holdfast_cli.backup.manifest import Image, Manifest, Summary
from holdfast_cli.commands import CommandError

MANIFEST: Final = "manifest.json"
MANIFEST_BYTES_MAX: Final = 64 << 20
CHUNK_BYTES_MAX: Final = 2 << 20
BLOCK_BYTES: Final = 8 << 20  # the block size for object stores
_TIME: Final = "%Y%m%dT%H%M%S.%f"
_FOLDER: Final = re.compile(r"(.+)-([0-9]{8}T[0-9]{6}\.[0-9]{3})Z")
# These stores have no folders, and `makedirs` would create a misspelt bucket.
_WITH_BUCKETS: Final = re.compile(r"(s3a?|gc?s|az|abfss?)://")
_OURS: Final = re.compile(r"shard-[0-9]+\.(gz|enc)|manifest\.json(\.new)?|running\.lock")


class DamagedBackupError(CommandError):
    """Raised when a backup is damaged and cannot be restored."""

    def __init__(self, what: str) -> None:
        super().__init__(f"{what}. Copy the backup again, or use another one")


class MissingError(CommandError):
    """The store has no such folder or bucket."""


@contextlib.contextmanager
def _using(where: str) -> Iterator[None]:
    try:
        yield
    except CommandError:
        raise
    except FileNotFoundError as error:
        raise MissingError(f"cannot use {where}: not found ({error.strerror or error})") from None
    except Exception as error:  # noqa: BLE001 - each store has errors of its own
        why = getattr(error, "strerror", None) or f"{type(error).__name__}: {error}"
        if getattr(error, "errno", None) == errno.EROFS:
            why += ". Under systemd, name the folder in the unit's ReadWritePaths"
        raise CommandError(f"cannot use {where}: {why}") from None


class Folder:
    """A backup, or the place that holds backups. Its methods raise CommandError.

    Attributes:
        key: The key that encrypts everything here except summaries, or None for no encryption.
        named_cluster: The cluster id in the folder's name, or empty if that is not a backup's name.
        named_ms: The time in the folder's name, or 0 if that is not a backup's name.
    """

    def __init__(self, url: str, key: Key | None = None) -> None:
        self.key = key
        self._url = url.removesuffix(f"/{MANIFEST}").rstrip("/") or url
        place.check(url)
        self.shown = place.check(self._url)
        with _using(self.shown):
            self._fs, self._path = fsspec.core.url_to_fs(self._url)
        self._is_local = isinstance(self._fs, LocalFileSystem)
        self._has_lock = False
        self.name: str = self._path.rpartition("/")[2]
        self.named_cluster, self.named_ms = "", 0
        if match := _FOLDER.fullmatch(self.name):
            with contextlib.suppress(ValueError):
                when = datetime.strptime(match[2], _TIME).replace(tzinfo=UTC)
                self.named_cluster, self.named_ms = match[1], round(1000 * when.timestamp())

    def _names(self) -> list[str]:
        with _using(self.shown):
            self._fs.invalidate_cache()
            return [path.rstrip("/").rpartition("/")[2] for path in self._fs.ls(self._path, detail=False)]

    # ---- a place ----

    def new_backup(self, cluster_id: str, now_ms: int) -> Folder:
        """Creates the folder for a new backup, and checks that it can be written and listed.

        A local folder is readable only by its owner.
        """
        when = datetime.fromtimestamp(now_ms / 1000, UTC).strftime(_TIME)[:-3]
        folder = Folder(f"{self._url}/{cluster_id}-{when}Z", self.key)
        with _using(self.shown):
            if self._is_local:
                Path(folder._path).mkdir(mode=0o700, parents=True)
            elif not _WITH_BUCKETS.match(self.shown):
                self._fs.makedirs(folder._path, exist_ok=True)
            self._fs.pipe_file(f"{folder._path}/{MANIFEST}.new", b"\n")
        folder._names()
        return folder

    def backups(self) -> list[Folder]:
        """Returns the backups in this folder, complete or not, or the folder itself if it is one."""
        names = self._names()
        if any(map(_OURS.fullmatch, names)):
            return [self]
        return [Folder(f"{self._url}/{name}", self.key) for name in sorted(names) if _FOLDER.fullmatch(name)]

    # ---- a backup ----

    @contextlib.contextmanager
    def being_written(self) -> Iterator[None]:
        """Marks the backup as running during the block, and deletes it if the block fails."""
        try:
            with contextlib.ExitStack() as stack:
                if self._is_local and os.name == "posix":
                    with _using(self.shown):
                        stack.enter_context(run_lock.held(Path(self._path)))
                    self._has_lock = True
                yield
        except BaseException:
            with contextlib.suppress(CommandError):
                self.delete()
            raise

    def delete_if_stopped(self) -> bool:
        """Deletes an unfinished backup whose process is known to have ended. Returns whether it did."""
        is_stopped = self._is_local and run_lock.take_over(Path(self._path)) and not self.is_complete()
        if is_stopped:
            self.delete()
        return is_stopped

    def is_complete(self) -> bool:
        return MANIFEST in self._names()

    def summary(self) -> Summary:
        """Reads the backup's summary, which does not need the encryption key."""
        return self._decoded(Summary.decode)

    def manifest(self) -> Manifest:
        needed = self.summary().key_id
        if needed is None and self.key:  # anybody who can write to the place could have made it
            raise CommandError(f"{self.shown} is not encrypted: if you expect that, leave out --key-file")
        if needed and not self.key:
            raise CommandError(f"{self.shown} is encrypted: give the file with key {needed} in --key-file")
        if self.key and needed != self.key.id:
            raise CommandError(
                f"{self.shown} is encrypted with key {needed}, but the key file has {self.key.id}"
            )
        return self._decoded(lambda data: Manifest.decode(data, self.key))

    def _decoded[T](self, decode: Callable[[bytes], T]) -> T:
        if not self.is_complete():
            raise DamagedBackupError(
                f"{self.shown} has no {MANIFEST}: it is unfinished, or was copied in part"
            )
        with _using(self.shown), self._fs.open(f"{self._path}/{MANIFEST}") as file:
            data = file.read(MANIFEST_BYTES_MAX)
        try:
            return decode(data)
        except ValueError as error:
            raise DamagedBackupError(f"{self.shown}/{MANIFEST} {error}") from None

    def finish(self, manifest: Manifest) -> None:
        """Completes the backup by deleting unused shard images and writing the manifest."""
        needed = {run_lock.NAME, *(self._file(image.group) for image in manifest.images)}
        with contextlib.suppress(CommandError):  # a store may forbid deleting
            self._remove(set(self._names()) - needed)
        path, data = f"{self._path}/{MANIFEST}", manifest.encode(self.key)
        if len(data) > MANIFEST_BYTES_MAX:
            raise CommandError(
                f"the settings, users and groups take {len(data)} bytes, at most {MANIFEST_BYTES_MAX} are"
                " allowed: back up some namespaces at a time, with -n"
            )
        with _using(self.shown):
            if not self._is_local:
                self._fs.pipe_file(path, data)
                return
            with atomic_files.replacing(Path(path), mode=None, is_only_writer=True) as new:
                new.write(data)
                new.flush()
                for name in self._names():
                    _sync(f"{self._path}/{name}")
                if self._has_lock:  # this fails if another process is deleting the backup
                    Path(self._path, run_lock.NAME).unlink()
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

    def _file(self, group: int) -> str:
        return f"shard-{group:d}.{'enc' if self.key else 'gz'}"

    def writer(self, group: int) -> ImageWriter:
        name = self._file(group)
        with _using(self.shown):
            return ImageWriter(self._fs.open(f"{self._path}/{name}", "wb", BLOCK_BYTES), self, name)

    def read(self, image: Image) -> Iterator[pb.Records]:
        """Yields the records of an image.

        Raises DamagedBackupError if the image is damaged, possibly only after the last record.
        """
        name = self._file(image.group)
        where, keys = f"{self.shown}/{name}", 0
        with _using(where):
            try:
                with self._fs.open(f"{self._path}/{name}", "rb", BLOCK_BYTES) as file:
                    counted = _Counted(file)
                    plain: Any = self.key.decrypting(counted.read, name.encode()) if self.key else counted
                    with gzip.GzipFile(fileobj=plain, mode="rb") as source:
                        while head := source.read(4):
                            records = pb.Records.FromString(
                                source.read(min(int.from_bytes(head), CHUNK_BYTES_MAX))
                            )
                            keys += len(records.places)
                            yield records
            except FileNotFoundError:
                raise DamagedBackupError(f"{where} is missing") from None
            except EOFError, gzip.BadGzipFile, zlib.error, WireError:
                raise DamagedBackupError(f"{where} is truncated or damaged") from None
            except NotAuthenticError:
                raise DamagedBackupError(
                    f"{where} is truncated, damaged or belongs to another shard"
                ) from None
        if (counted.size, counted.digest.hexdigest(), keys) != (image.size, image.sha256, image.keys):
            raise DamagedBackupError(f"{where} is damaged or belongs to another backup: its checksum differs")


class _Counted:
    """A file wrapper that tracks the size and digest of the data that passes through it."""

    def __init__(self, file: Any) -> None:
        self.file, self.size, self.digest = file, 0, hashlib.sha256()

    def count(self, data: bytes) -> bytes:
        self.size += len(data)
        self.digest.update(data)
        return data

    def read(self, size: int) -> bytes:
        return self.count(self.file.read(size))


class ImageWriter(_Counted):
    """Writes the file of one image. Use as a context manager. Methods raise CommandError."""

    def __init__(self, file: Any, folder: Folder, name: str) -> None:
        super().__init__(file)
        self._where = folder.shown
        self._gzip = zlib.compressobj(1, wbits=16 + zlib.MAX_WBITS)
        self._encryptor = folder.key.encryptor(name.encode()) if folder.key else None

    def add(self, records: pb.Records) -> None:
        data = records.SerializeToString()
        self._write(self._gzip.compress(len(data).to_bytes(4) + data))

    def _write(self, data: bytes, *, is_last: bool = False) -> None:
        if self._encryptor is not None:
            data = self._encryptor.update(data) + (self._encryptor.finalize() if is_last else b"")
        with _using(self._where):
            self.file.write(self.count(data))
            if is_last:
                self.file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None:
                self._write(self._gzip.flush(), is_last=True)
                return
        except BaseException:
            self._abandon()
            raise
        self._abandon()

    def _abandon(self) -> None:
        """Aborts the upload, ignoring errors because they would hide the original one."""
        with contextlib.suppress(Exception):
            if isinstance(self.file, AbstractBufferedFile):
                self.file.closed = True
                self.file.discard()
            else:
                self.file.close()


def _sync(path: str | Path) -> None:
    handle = os.open(path, os.O_RDONLY if os.name == "posix" else os.O_RDWR)
    try:
        operating_system.sync(handle)
    finally:
        os.close(handle)
