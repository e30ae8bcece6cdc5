"""The interface to a namespace's keys, and the keys that a fleet has besides its documents."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple, Protocol

from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.device_rules import DELETED_MS, DeviceRules
from holdfast._shared.documents import connections, patches
from holdfast._shared.documents.document import VERSION_MAX, Document
from holdfast._shared.documents.groups import Groups
from holdfast._shared.documents.home import Home
from holdfast.errors import ConditionFailedError, HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1.devices_pb2 import DeviceConnection, DeviceDocument

SCHEMA_KEY: Final = b"\xffschema"
"""The key of the namespace's schema. It is not valid UTF-8, so no device can have this name."""
BRIDGE_KEY: Final = DELETED_PREFIX + b"\xffbridge"
"""A key that exists while a bridge follows its broker's log (see connections.py).

It uses this prefix because programs already skip it.
"""
FULL: Final = (Reason.OUT_OF_SPACE, Reason.DISK_FULL)


class Store(Protocol):
    """The interface through which one Devices call reads and writes the keys of its namespace.

    Methods raise HoldfastError if they fail, at the latest at the call's deadline.
    """

    namespace: str
    now_ms: int
    """The cluster's time at the last answer."""
    home: Home
    age_ms: int
    """How stale the reads since the last write may be, or 0 if they came from the primary."""
    found_tombstone: bool
    """Whether the last read found the tombstone of a deleted document."""
    searches_at_shards: bool
    """Whether scans support `Scan.device_search`. Those of the fake do not."""

    @property
    def rules(self) -> DeviceRules:
        """The namespace's rules, as far as they are known here."""

    @property
    def groups(self) -> Groups:
        """The namespace's groups, as far as they are known here."""

    @property
    def lacks_groups(self) -> bool:
        """Whether the shards may have groups although `groups` has none, as after a node's start."""

    @property
    def is_hashed(self) -> bool:
        """Whether the namespace places its keys by their hashes."""

    @property
    def may_read_all(self) -> bool:
        """Whether the caller may read every key of the namespace."""

    @property
    def elapsed_ms(self) -> int:
        """The time from the start of the call to the last answer."""

    async def read(self, key: bytes) -> tuple[bytes, int]:
        """Reads a key linearizably, and returns its value and its revision, which is 0 if it is missing."""

    async def ask(self, operation: cache.Operation) -> cache.Result:
        """Executes a linearizable scan, or the write of a key that is not a document."""

    async def write(self, request: Any) -> Any:
        """Passes a request to the writer of its device's document, and returns the response."""

    async def copy_version(self, device: str, version: int) -> None:
        """Calls `save_version`, now or later. It neither fails nor waits long if that shard is down."""

    async def bridge_run(self) -> int:
        """Returns the MQTT bridge's run id from a recent `read_bridge_run`, or 0 if there is none."""

    def old_groups(self) -> Groups:
        """Returns the groups that standing rollouts serve while `groups` is not adopted. Raises Lacking."""

    async def take_turn(self) -> None:
        """Lets other work run before a long computation."""

    def place_of(self, key: bytes) -> bytes:
        """Returns the `Scan.from` value that starts a scan at this key."""

    def ranges_of(self, prefix: str) -> list[KeyRange]:
        """Returns `walk.shard_ranges`, as far as the shards are known here."""


class Found(NamedTuple):
    """What a shard has for a device.

    Attributes:
        age_ms: How stale this may be, or 0 at the primary.
    """

    value: bytes
    revision: int
    has_tombstone: bool
    age_ms: int

    def document(self, device: str, store: Store, now_ms: int) -> Document:
        """Decodes the document, which is empty if there is none. Raises WRONG_TYPE."""
        home = store.home
        if home.is_mirror is not (self.age_ms > 0):  # the shard may know of a promotion before the node
            home = home._replace(is_mirror=self.age_ms > 0)
        document = Document(device, self.value, self.revision, now_ms, home)
        document.groups = store.groups
        if self.has_tombstone:
            document.make_known()
        elif not self.revision:
            document.record.is_partial = True
        return document


async def find(store: Store, device: str) -> Found:
    return Found(*await store.read(device.encode()), store.found_tombstone, store.age_ms)


async def read_document(store: Store, device: str) -> Document:
    return (await find(store, device)).document(device, store, store.now_ms)


async def read_bridge_run(store: Store) -> int:
    """Returns the run id of the current MQTT bridge, or 0 if there is none or the read may be stale."""
    value, _ = await store.read(BRIDGE_KEY)
    if store.age_ms:
        return 0
    return connections.run_in(value, store.home.number)


async def shown(store: Store, document: Document, *, with_fields: bool) -> DeviceDocument:
    """Returns the document as a message, including the state of its connection."""
    message = document.message(with_fields=with_fields)
    record = document.record
    if record.HasField("connection"):
        run = record.connection.run and await store.bridge_run()
        message.connection.CopyFrom(DeviceConnection(**connections.fields_of(record, run)))
    return message


async def stored_schema(store: Store) -> str | None:
    """Returns the text at `SCHEMA_KEY`, or None if the key is missing."""
    value, revision = await store.read(SCHEMA_KEY)
    if not revision:
        return None
    return schema_in(value)


def schema_in(value: bytes) -> str:
    """Returns the text of a value of `SCHEMA_KEY`. If that is too long for a schema, it still is."""
    return value[: patches.BYTES_MAX + 1].decode(errors="replace")


async def has_bridge_flag(store: Store) -> bool:
    """Returns whether the key exists by which an MQTT bridge asks for versions to be kept."""
    return bool((await store.read(DELETED_PREFIX))[1])


async def save_version(store: Store, device: str, version: int) -> None:
    """Writes a deleted document's version to its key. A full namespace does not: deleting must free space."""
    put = cache.Put(value=b"%d" % version, ttl_ms=DELETED_MS)
    try:
        await store.ask(cache.Operation(key=DELETED_PREFIX + device.encode(), put=put))
    except HoldfastError as error:
        if error.reason not in FULL:
            raise


async def saved_version(store: Store, device: str) -> int:
    """Returns the version that `save_version` has written, or 0 if there is none."""
    return version_in((await store.read(DELETED_PREFIX + device.encode()))[0])


async def adopt_version(key: bytes, value: bytes, send: Callable[[cache.Operation], Awaitable[Any]]) -> None:
    """Gives a device's shard the version that `save_version` has written. Other keys are ignored."""
    device = key.removeprefix(DELETED_PREFIX)
    version = version_in(value)
    if not version or device in (key, b"") or device.startswith(b"\xff"):
        return
    with suppress(ConditionFailedError):  # the device has a document again
        await send(cache.Operation(key=device, delete=cache.Delete(if_revision=0, kept_version=version)))


def version_in(value: bytes) -> int:
    """Returns the version in a value that `save_version` has written, or 0 for any other value."""
    version = 0
    if value.isdigit() and len(value) <= len(str(VERSION_MAX)):
        version = int(value)
    if version <= VERSION_MAX:
        return version
    return 0
