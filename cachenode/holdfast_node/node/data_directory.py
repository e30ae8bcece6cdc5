"""The data directory, which records the node that owns it and is locked by one process.

    LOCK             locked with flock while the process runs; contains its pid
    node.json        cluster, node, incarnation, the initial shards, whether their replicas were created;
                     the format, which is the stored feature level + 1; how it was to bootstrap its cluster
    members.json     the incarnation of each other node, as first met
    access.table     this node's copy of users, roles and tokens
    recovery         the latest recovery in which this node took part, or by which it was given up
    removed          exists once the node knows that it was removed or replaced
    admin.sock       with TLS: every caller there is an administrator
    restarted        when the node last ended because a replica had stopped
    cluster.nodes    with `seeds`: a synced copy of the cluster metadata, from when the nodes last changed
    events, samples, running    what this node remembers: see status/events/files.py

hints.py lists the other files.

Invariants:
- An empty directory becomes a node only with `init`. So a lost disk or a mistyped path never starts as an
  empty replica under an old name.
- An incarnation is random and made once, with the directory.
- The incarnation of a peer is on disk here before any of its messages counts. A node that lost its disk is
  another node (docs/internals/replication.md#replicas-and-connections).

Only the owner can read the directory. Files are replaced durably (write, fsync, rename, directory fsync),
which blocks the calling thread.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import logging
import os
import shutil
import threading
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, Self

from holdfast._shared import system
from holdfast._shared.atomic_files import TEMPORARY
from holdfast._shared.floor import LEVEL_MIN
from holdfast.shardmap import ShardMap
from holdfast.token import FIRST_INCARNATION
from holdfast_raft.node.intact_log import check_log
from holdfast_raft.platform.disk import Disk
from holdfast_raft.platform.file_disk import SameDirectory
from holdfast_raft.snapshots.files import stored_indexes
from holdfast_raft.wal.committed_index import CommittedIndexes
from holdfast_raft.wal.records import LogShortened
from holdfast_raft.wal.replay import Replay

from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.node.durable_files import replace_durably, sync_folder
from holdfast_node.node.hints import METADATA, Hints

log = logging.getLogger(__name__)

LOCK = "LOCK"
NODE = "node.json"
MEMBERS = "members.json"
METADATA_COPY = "cluster.nodes"
ACCESS = "access.table"
RECOVERY = "recovery"
REMOVED = "removed"
FORMAT = 1
"""The format version of members.json. That of node.json adds the stored feature level to it."""
RESTORE_OR_RESET = (
    "restore it from a backup of this directory. If there is none, `holdfast node reset` sets the directory"
    " aside, and the node can join again as a new one"
)
_AFTER_RESET = (
    "If the data is lost or was reset, join as a new node: replace `node`, [[nodes]] and [[namespaces]] by"
    " `seeds`, `address` and `advertise`"
)
_NO_LOCK = -1
# What an interrupted first start may leave behind.
_HARMLESS = frozenset({LOCK, NODE + TEMPORARY, "lost+found", "admin.sock"})


class DirectoryRefusedError(Exception):
    """The data directory cannot be used; the message explains why and what to do."""


class SecondProcessError(DirectoryRefusedError):
    """Another process runs with this node's identity."""

    def __init__(self, why: str, address: str, path: Path) -> None:
        """Builds the message from `why`, which names the other process, and our own address and path."""
        super().__init__(
            f"{why}. This process, at {address} with the data directory {path}, stops. If the directory is"
            " a copy, use it only while the original is stopped. To add a node, start it with `seeds`"
            " and a new data directory"
        )


class OutdatedError(DirectoryRefusedError):
    """The directory is an older copy: the cluster has newer data."""

    def __init__(self, node: int, address: str, path: Path) -> None:
        """Builds the error message. `node` at `address` is the peer that proves `path` to be outdated."""
        super().__init__(
            f"data directory {path} is an older copy: node {node} at {address} joined the cluster after the"
            " copy was made, and has met this node since. Start this node from its newest data directory. To"
            f" use this copy anyway, stop node {node} first"
        )


class RemovedError(DirectoryRefusedError):
    """The directory belongs to a node that its cluster has removed or replaced."""

    def __init__(self, node: int, path: Path) -> None:
        super().__init__(
            f"node {node} was removed from its cluster, or replaced, so its data in {path} is outdated and"
            " it serves nothing. Stop it. If this host has a newer disk, start it with that one. To join as"
            f" a new node, run `holdfast node reset --data {path}`, and start it with `seeds`"
        )


class ClusterExistsError(DirectoryRefusedError):
    """Raised when an empty node would bootstrap a cluster that already exists and knows its node id."""

    def __init__(self, address: str, directory: DataDirectory) -> None:
        """Builds the message. `address` is the peer that proves that the cluster exists."""
        name, node, _ = directory.identity
        reset = "" if directory.is_new else f"run `holdfast node reset --data {directory.path}` and "
        super().__init__(
            f"cluster {name!r} already exists: its node at {address} knows node {node} with another data"
            " directory. This empty node stops, because it could bootstrap a second cluster with that name."
            " If the cluster has lost its majority for good, run `holdfast recover plan` on a surviving"
            f" node. Then {reset}start this node with `seeds` in place of `node` and [[nodes]]. To replace"
            " the cluster instead, stop all its nodes first"
        )


class Identity(NamedTuple):
    """The node that a data directory belongs to."""

    cluster_id: str
    node: int
    incarnation: int


class BootstrapOptions(NamedTuple):
    """The options with which a new node bootstraps its cluster.

    They are stored because the node may crash before the bootstrap is complete.
    """

    for_restore: bool = False
    with_rights: bool = False
    spread_over: Sequence[str] = ()  # see config/first_map.py


class DataDirectory:
    """An open, locked data directory. Close it when the process ends."""

    def __init__(self, path: Path, lock: int, document: dict[str, Any], members: dict[int, int]) -> None:
        self.path = path
        self._writable_path = SameDirectory(path).path_of
        self.identity = _identity(document)
        self._document = document
        self._lock = lock
        self._updating = threading.Lock()
        self._members = members
        self._unwritten: set[int] = set()  # peers whose incarnation could not be written
        self.hints = Hints(path, self._writable_path)
        self.is_new = False
        """Whether this process has created the node."""

    @property
    def is_blank(self) -> bool:
        """Whether the node is one of several initial nodes and has met no other, so it has no data."""
        has_peers = any(len(nodes) > 1 for *_, nodes in self._document["shape"])
        return has_peers and not self._members and self.hints.read(METADATA) is None

    def undo_creation(self) -> None:
        """Empties a new, unused data directory again, so that the node cannot start without `init`."""
        if not (self.is_new and self.is_blank):
            return
        for entry in sorted(_own_entries(self.path), key=lambda entry: entry.name == NODE):
            if entry.is_dir():
                shutil.rmtree(entry)
            else:
                entry.unlink()

    @property
    def has_replicas(self) -> bool:
        """Whether the creation of the node's first replicas is on disk.

        From then on the WAL must contain them. If it does not, the WAL was lost.
        """
        return self._document.get("replicas") is True

    @property
    def wal_id(self) -> str:
        """The id of the WAL that contains the first replicas, or '' if there is none yet."""
        return str(self._document.get("wal", ""))

    def check_wal(self, disk: Disk, replay: Replay) -> None:
        """Checks for `Wal.open` that the WAL is this node's and is complete, or raises LogShortened."""
        if self.has_replicas and not replay.wal_id:
            raise LogShortened(f"the WAL is lost: {self.path} has no segment of it")
        if self.has_replicas and replay.wal_id.hex() != self.wal_id:
            raise LogShortened(f"the WAL in {self.path} does not belong to its node.json: files were mixed")
        check_log(replay, CommittedIndexes.read(disk, replay.wal_id), stored_indexes(disk))

    def replicas_made(self, wal_id: str) -> None:
        """Records that all initial replicas are on disk. The node must send no message before that."""
        self._update(replicas=True, wal=wal_id)

    @property
    def bootstrap_options(self) -> BootstrapOptions:
        """The bootstrap options that `open` was given when it created the node."""
        return BootstrapOptions(**self._document.get("founding", {}))

    def mark_removed(self) -> RemovedError:
        """Durably records that the node was removed, and returns the error to raise.

        If the write fails, the node's peers will tell it again.
        """
        try:
            replace_durably(self._writable_path(REMOVED), b"")  # empty, so a full disk has room for it
        except OSError as error:
            log.warning("node.removal_not_stored: %s", error)
        return RemovedError(self.identity.node, self.path)

    def _update(self, level: int = 0, **changes: Any) -> None:
        """Updates node.json, and raises `stored_level` to at least `level`. Safe in any thread."""
        with self._updating:
            document = {**self._document, **changes, "format": FORMAT + max(level, self.stored_level)}
            if document != self._document:
                _write_durably(self._writable_path(NODE), document)
                self._document = document

    @property
    def stored_level(self) -> int:
        """The feature level that a release must know in order to open this directory."""
        return int(self._document["format"]) - FORMAT

    @property
    def active_level(self) -> int:
        """The active feature level of the cluster, as far as this node knows."""
        return int(self._document.get("active_level", 0))

    @property
    def program_level_min(self) -> int:
        """The feature level that the program of a peer must know.

        Below the floor, that excludes the floor's own release, which would serve the cluster as it is.
        """
        if self.active_level < LEVEL_MIN:
            return LEVEL_MIN + 1
        return self.active_level

    @property
    def cluster_incarnation(self) -> int:
        """The cluster's incarnation, or 0 until this new node has heard from the placement group."""
        return int(self._document.get("cluster_incarnation", FIRST_INCARNATION))

    def store_level(self, level: int, *, is_active: bool = False) -> None:
        """Durably increases `stored_level`, and also `active_level` if `is_active` is set.

        If the write fails, the error is logged and the levels stay as they were. This may run in a thread.
        """
        active = {"active_level": max(level, self.active_level)} if is_active else {}
        try:
            self._update(level, **active)
        except OSError as error:
            log.warning("node.level_not_stored level=%d: %s", level, error)

    def record_cluster(self, level: int, incarnation: int) -> None:
        """Stores the cluster's active feature level and its incarnation durably. Raises OSError."""
        if self.cluster_incarnation:  # otherwise the level is only a guess
            level = max(level, self.active_level)  # a deposed placement leader sends old metadata
        if (level, incarnation) != (self.active_level, self.cluster_incarnation):
            self._update(level, active_level=level, cluster_incarnation=incarnation)

    @staticmethod
    def peek(path: Path) -> Identity | None:
        """Returns the node that owns a directory, or None if there is none yet.

        Raises DirectoryRefusedError if the directory is damaged.
        """
        document = _read(path / NODE)
        try:
            return None if document is None else _identity(document)
        except KeyError, TypeError, ValueError:
            raise DirectoryRefusedError(f"{path / NODE} is damaged: {RESTORE_OR_RESET}") from None

    @classmethod
    def view(cls, path: Path) -> DataDirectory | None:
        """Returns a directory for reading only, without locking it, or None if it has no node yet.

        Raises DirectoryRefusedError if the directory is damaged.
        """
        document = _read(path / NODE)
        if document is None or cls.peek(path) is None:
            return None
        return cls(path, _NO_LOCK, document, _read_members(path))

    @staticmethod
    def peek_metadata(path: Path) -> bytes | None:
        """Returns the cluster metadata that the node received last, or None if there is none."""
        try:
            return (path / METADATA).read_bytes()
        except FileNotFoundError:
            return None

    @staticmethod
    def peek_shape(path: Path) -> Any:
        """Returns the stored initial shards (see `shape_of`), which are empty for a node that joined."""
        return (_read(path / NODE) or {}).get("shape")

    @staticmethod
    def peek_bootstrap_options(path: Path) -> BootstrapOptions | None:
        """Returns the stored bootstrap options, or None if the directory has no node yet."""
        document = _read(path / NODE)
        return None if document is None else BootstrapOptions(**document.get("founding", {}))

    @staticmethod
    def restore_metadata(path: Path) -> bool:
        """Restores the metadata file from its durable copy, or returns False if there is no copy.

        A power failure can damage the metadata file, because it is not synced.
        """
        try:
            replace_durably(path / METADATA, (path / METADATA_COPY).read_bytes())
        except FileNotFoundError:
            return False
        return True

    def copy_metadata(self, metadata: bytes) -> None:
        """Stores a durable copy of the metadata, for a node whose configuration lists no ids.

        Call this in a thread. Raises OSError.
        """
        replace_durably(self._writable_path(METADATA_COPY), metadata)

    def saved_access(self) -> bytes | None:
        """Returns the stored access table in encoded form, or None if there is none."""
        try:
            return (self.path / ACCESS).read_bytes()
        except FileNotFoundError:
            return None

    def save_access(self, table: bytes) -> None:
        """Stores the access table durably. Raises OSError. May run in a thread."""
        replace_durably(self._writable_path(ACCESS), table)

    def saved_recovery(self) -> bytes:
        """Returns the stored recovery attempt in encoded form, or b"" if there is none."""
        try:
            return (self.path / RECOVERY).read_bytes()
        except FileNotFoundError:
            return b""

    def save_recovery(self, attempt: bytes) -> None:
        """Stores a recovery attempt durably, or raises OSError."""
        replace_durably(self._writable_path(RECOVERY), attempt)

    def store_record(self, name: str, data: bytes | None) -> None:
        """Durably replaces one of the event store's files, or removes it if `data` is None.

        Call this in a thread. Raises OSError.
        """
        if data is None:
            self._writable_path(name).unlink(missing_ok=True)
        else:
            replace_durably(self._writable_path(name), data)

    def set_record_time(self, name: str, ms: int) -> None:
        """Sets the modification time of one of the event store's files, without syncing.

        Call this in a thread. Raises OSError.
        """
        os.utime(self._writable_path(name), ns=(ms * 1_000_000,) * 2)

    @classmethod
    def open(
        cls, path: Path, *, cluster_id: str, node: int, shape: list[Any], init: bool, incarnation: int = 0,
        level: int = LEVEL_MAX, bootstrap_options: BootstrapOptions | None = None,
    ) -> DataDirectory:  # fmt: skip
        """Locks the directory and checks that it belongs to this node of this cluster.

        Args:
            path: The data directory.
            cluster_id: The cluster that the configuration names.
            node: The node that the configuration names.
            shape: The configured shards (see `shape_of`), which must be the same as at the first start.
            init: Whether to turn an empty directory into a new node.
            incarnation: The incarnation of a new node, or 0 for a random one.
            level: The feature level of a new node.
            bootstrap_options: How a new node bootstraps its cluster.

        Raises:
            DirectoryRefusedError: The directory cannot be used.
        """
        try:
            if init:
                path.mkdir(mode=0o700, parents=True, exist_ok=True)
            lock = _take_lock(path)
        except OSError as error:
            raise DirectoryRefusedError(
                f"data directory {path} cannot be used: {error.strerror or error}{_remedy(path, error)}"
            ) from None
        try:
            existing = _read(path / NODE)
            document = existing or _make(
                path, cluster_id, node, shape, init, incarnation, level, bootstrap_options
            )
            _check_identity(path, document, cluster_id, node, shape)
            _keep_private(path)
            members = _read_members(path)
        except BaseException:
            os.close(lock)
            raise
        directory = cls(path, lock, document, members)
        directory.is_new = existing is None
        return directory

    def admit(self, node: int, incarnation: int) -> bool:
        """Returns whether a peer's incarnation matches the one on record, durably recording a new peer."""
        known = self._members.get(node)
        if known is not None:
            return known == incarnation
        members = {**self._members, node: incarnation}
        document = {"format": FORMAT, "incarnations": {str(n): f"{i:016x}" for n, i in members.items()}}
        try:
            _write_durably(self._writable_path(MEMBERS), document)
        except OSError as error:  # for example a full disk: it is admitted once there is space
            if node not in self._unwritten:
                log.warning("node.peer_not_admitted node=%d: its identity cannot be stored: %s", node, error)
            self._unwritten.add(node)
            return False
        self._unwritten.discard(node)
        self._members = members
        return True

    def incarnation_of(self, node: int) -> int:
        """Returns the incarnation with which a peer was first met, or 0 if it was never met."""
        return self._members.get(node, 0)

    def close(self) -> None:
        """Releases the lock, if it is still held."""
        if self._lock != _NO_LOCK:
            os.close(self._lock)
            self._lock = _NO_LOCK

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        who = self.identity
        return f"<DataDirectory {self.path} of node {who.node} of {who.cluster_id!r}>"


def shape_of(shards: ShardMap) -> list[Any]:
    """Returns the ranges, groups and nodes of the initial shards in JSON form.

    They must not change after the first start.
    """
    return [
        [s.namespace, s.range.start.hex(), s.range.end.hex(), s.group, [r.node for r in s.replicas]]
        for s in shards.shards
    ]


def _remedy(path: Path, error: OSError) -> str:
    """Returns advice for a directory or file that cannot be opened, or '' if there is none."""
    if isinstance(error, FileNotFoundError):
        return (
            ". Is its disk mounted, and `data_dir` right? --init is only for a node that never had data."
            f" {_AFTER_RESET}"
        )
    if isinstance(error, PermissionError):
        with contextlib.suppress(OSError):
            return f". It belongs to user {path.stat().st_uid}, this process runs as user {os.geteuid()}"
    return ""


def _take_lock(path: Path) -> int:
    lock = os.open(path / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        holder = os.pread(lock, 32, 0).decode("ascii", "replace").strip() or "unknown"
        os.close(lock)
        raise DirectoryRefusedError(
            f"data directory {path} is in use by another process (pid {holder}): stop that one first, or give"
            " this node a directory of its own"
        ) from None
    except OSError:
        os.close(lock)
        raise
    try:  # padded instead of truncated: a truncated file needs new space, which a full disk lacks
        os.pwrite(lock, f"{os.getpid()}\n".encode().ljust(16), 0)
    except OSError:  # the pid is only used in a message
        os.ftruncate(lock, 0)
    return lock


def _identity(document: dict[str, Any]) -> Identity:
    return Identity(document["cluster_id"], document["node"], int(document["incarnation"], 16))


def _keep_private(path: Path) -> None:
    """Removes other users' access to the directory."""
    mode = path.stat().st_mode
    try:
        if mode & 0o077:
            path.chmod(mode & 0o7700)
    except OSError as error:  # for example the root of a volume, which belongs to another user
        log.warning("node.directory_shared: other users can list %s (%s): chmod 700 it", path, error.strerror)


def _check_identity(
    path: Path, document: dict[str, Any], cluster_id: str, node: int, shape: list[Any]
) -> None:
    try:
        identity = _identity(document)
        first_shape = document["shape"]
    except KeyError, TypeError, ValueError:
        raise DirectoryRefusedError(f"{path / NODE} is damaged: {RESTORE_OR_RESET}") from None
    if identity.cluster_id != cluster_id:
        raise DirectoryRefusedError(
            f"data directory {path} belongs to cluster {identity.cluster_id!r},"
            f" the configuration names {cluster_id!r}: correct `cluster_id` or `data_dir`"
        )
    if identity.node != node:
        raise DirectoryRefusedError(
            f"data directory {path} belongs to node {identity.node}, the configuration names node {node}:"
            " correct `node` or `data_dir`"
            + (
                ""
                if first_shape
                else ". That node has joined: it needs `seeds` in place of `node` and the lists"
            )
        )
    if first_shape and not shape:
        raise DirectoryRefusedError(
            f"data directory {path} belongs to one of the first nodes of its cluster: start it with its"
            " configuration file, without --join"
        )
    if first_shape != shape:
        raise DirectoryRefusedError(
            f"data directory {path} was created for other shards than the configuration describes. The"
            " namespaces, splits and node ids in the configuration must stay as they were at the first start"
        )


def _own_entries(path: Path) -> list[Path]:
    """Lists the node's own files, without the folders that `processes` and `node reset` create."""
    apart = {*path.glob("process-[0-9]*"), *path.glob("reset-[0-9]*")}
    entries = {*path.iterdir()} - apart if path.exists() else ()
    return sorted(entry for entry in entries if entry.name not in _HARMLESS)


def check_new(path: Path) -> None:
    """Checks that a new node could be created here, and raises DirectoryRefusedError if not."""
    nearest = next(folder for folder in (path, *path.absolute().parents) if os.path.lexists(folder))
    if not (nearest.is_dir() and os.access(nearest, os.W_OK | os.X_OK)):
        raise DirectoryRefusedError(
            f"data directory {path} cannot be used: user {os.geteuid()} cannot create files in {nearest}"
        )
    unexpected = [entry.name for entry in _own_entries(path)]
    if unexpected:
        raise DirectoryRefusedError(
            f"data directory {path} is not empty and belongs to no node: it contains {unexpected[0]!r}"
        )


def check_not_removed(path: Path) -> None:
    """Raises RemovedError if the directory's node has been marked as removed."""
    if os.path.lexists(path / REMOVED) and (known := DataDirectory.peek(path)):
        raise RemovedError(known.node, path)


def new_incarnation() -> int:
    """Returns a random, nonzero id for a new data directory."""
    return int.from_bytes(system.random_bytes(8), "big") | 1


def _make(
    path: Path, cluster_id: str, node: int, shape: list[Any], init: bool, incarnation: int, level: int,
    bootstrap_options: BootstrapOptions | None,
) -> dict[str, Any]:  # fmt: skip
    if not init:
        raise DirectoryRefusedError(
            f"data directory {path} contains no node. For a new cluster, use `holdfast cluster prepare`, or"
            " start with --init. If this node had data before, do not: its disk is missing."
            f" {_AFTER_RESET}"
        )
    check_new(path)
    document = {
        "format": FORMAT + level,
        "active_level": level,
        "cluster_incarnation": 0,
        "cluster_id": cluster_id,
        "node": node,
        "incarnation": f"{incarnation or new_incarnation():016x}",
        "shape": shape,
    }
    if bootstrap_options and any(bootstrap_options):
        document["founding"] = {name: value for name, value in bootstrap_options._asdict().items() if value}
    _write_durably(path / NODE, document)
    for folder in path.resolve().parents:  # their names must survive power loss too; any may be new
        if os.access(folder, os.R_OK | os.W_OK):
            sync_folder(folder)
    return document


def _read_members(path: Path) -> dict[int, int]:
    document = _read(path / MEMBERS)
    if document is None:
        return {}
    try:
        return {int(node): int(text, 16) for node, text in document["incarnations"].items()}
    except AttributeError, KeyError, TypeError, ValueError:
        raise DirectoryRefusedError(f"{path / MEMBERS} is damaged: {RESTORE_OR_RESET}") from None


def _read(file: Path) -> dict[str, Any] | None:
    try:
        document = json.loads(file.read_text(encoding="utf-8"))
    except FileNotFoundError:
        return None
    except OSError as error:
        raise DirectoryRefusedError(
            f"{file} cannot be read: {error.strerror or error}{_remedy(file, error)}"
        ) from None
    except ValueError:
        raise DirectoryRefusedError(f"{file} is damaged: {RESTORE_OR_RESET}") from None
    if not isinstance(document, dict) or document.get("format") not in range(FORMAT, FORMAT + LEVEL_MAX + 1):
        raise DirectoryRefusedError(
            f"{file} has a format that this version cannot read: start the version that wrote it"
        )
    return document


def _write_durably(file: Path, document: dict[str, Any]) -> None:
    replace_durably(file, json.dumps(document, indent=1).encode() + b"\n")
