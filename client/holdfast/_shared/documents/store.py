"""Reads and writes documents as the keys of a namespace.

Invariant: a change is one compare-and-set of one key, on the revision that it was computed from. After a
conflict it is computed again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.documents import connections
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.home import Home
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1.devices_pb2 import DeviceConnection, DeviceDocument

SCHEMA_KEY: Final = b"\xffschema"
"""The key of the namespace's schema. It is not valid UTF-8, so no device can have this name."""
BRIDGE_KEY: Final = DELETED_PREFIX + b"\xffbridge"
"""A key that exists while a bridge follows its broker's log (see connections.py).

It uses this prefix because programs already skip it.
"""
DELETED_MS: Final = 48 * 3600_000
"""How long the version of a deleted document is kept, which is the same as at AWS."""
FULL: Final = (Reason.OUT_OF_SPACE, Reason.DISK_FULL)


class Store(Protocol):
    """The interface through which one Devices call reads and writes the keys of its namespace.

    Methods raise HoldfastError if they fail, at the latest at the call's deadline.
    """

    now_ms: int
    """The cluster's time at the last answer."""
    home: Home
    age_ms: int
    """How stale the reads since the last write may be, or 0 if they came from the primary."""
    found_tombstone: bool
    """Whether the last read found the tombstone of a deleted document."""

    @property
    def has_queues(self) -> bool:
        """Whether the cluster's feature level supports change queues."""

    @property
    def searches_at_shards(self) -> bool:
        """Whether all nodes support `Scan.device_search`."""

    @property
    def has_connections(self) -> bool:
        """Whether all nodes support storing a device's connection state (`DeviceRecord.connection`)."""

    @property
    def has_trials(self) -> bool:
        """Whether all nodes support recording crash signals during a rollout (`DeviceRecord.Trial`)."""

    @property
    def has_tombstones(self) -> bool:
        """Whether shards remember deleted documents. If not, every missing one counts as deleted."""

    @property
    def has_rows(self) -> bool:
        """Whether all nodes support storing a database row's version (`DeviceRecord.row_version`)."""

    @property
    def elapsed_ms(self) -> int:
        """The time from the start of the call to the last answer."""

    async def read(self, key: bytes) -> tuple[bytes, int]:
        """Reads a key linearizably, and returns its value and its revision, which is 0 if it is missing."""

    async def ask(self, operation: cache.Operation) -> cache.Result:
        """Executes a write or a linearizable scan."""

    async def schema(self) -> str:
        """Returns the text of the namespace's JSON Schema, which is stored at `SCHEMA_KEY`."""

    async def bridge_run(self) -> int:
        """Returns the MQTT bridge's run id from a recent `read_bridge_run`, or 0 if there is none."""

    async def take_turn(self) -> None:
        """Lets other work run before a long computation."""

    def place_of(self, key: bytes) -> bytes:
        """Returns the `Scan.from` value that starts a scan at this key."""


async def read_document(store: Store, device: str) -> Document:
    value, revision = await store.read(device.encode())
    document = Document(device, value, revision, store.now_ms, store.home)
    if store.found_tombstone:
        document.make_known()
    elif not revision and store.has_tombstones:
        document.record.is_partial = True
    return document


async def read_bridge_run(store: Store) -> int:
    """Returns the run id of the current MQTT bridge, or 0 if there is none or the read may be stale."""
    value, _ = await store.read(BRIDGE_KEY)
    return 0 if store.age_ms else connections.run_in(value, store.home.number)


async def shown(store: Store, document: Document, *, with_fields: bool) -> DeviceDocument:
    """Returns the document as a message, including the state of its connection."""
    message, record = document.message(with_fields=with_fields), document.record
    if record.HasField("connection"):
        run = record.connection.run and await store.bridge_run()
        message.connection.CopyFrom(DeviceConnection(**connections.fields_of(record, run)))
    return message


async def edited(store: Store, device: str, edit: Callable[[Document], Awaitable[bool]]) -> Document:
    """Reads a document, applies `edit`, and stores it if that returns True. Retries after a conflict."""
    while True:
        document = await read_document(store, device)
        if not await edit(document) or await write_document(store, document):
            return document


async def write_document(store: Store, document: Document) -> bytes:
    """Writes the document, and returns the value sent, or empty bytes if another write came first."""
    swap = (operation := cache.Operation()).compare_and_set  # faster than arguments
    swap.value = value = document.encoded()
    swap.revision, swap.ends_with_revision = document.key_revision, document.version > 0
    if written := await unless_changed(store, document, operation):
        document.key_revision = written
        return value
    return b""


async def unless_changed(store: Store, document: Document, operation: cache.Operation) -> int:
    """Executes a conditional write, and returns its revision, or 0 if another write came first."""
    operation.key = document.device.encode()
    try:
        return (await store.ask(operation)).revision
    except HoldfastError as error:
        if error.reason is Reason.CONDITION_FAILED:
            return 0
        raise


async def keep_version(store: Store, document: Document) -> None:
    """Saves the version of a document that is about to be deleted, if an MQTT bridge has enabled that.

    A full namespace saves nothing, because deleting must free space.
    """
    if not (await store.read(DELETED_PREFIX))[1]:
        return
    put = cache.Put(value=b"%d" % document.version, ttl_ms=DELETED_MS)
    try:
        await store.ask(cache.Operation(key=DELETED_PREFIX + document.device.encode(), put=put))
    except HoldfastError as error:
        if error.reason not in FULL:
            raise


async def deleted_version(store: Store, device: str) -> int:
    """Returns the last version of a deleted document, as saved by `keep_version`, or 0 if there is none."""
    value, _ = await store.read(DELETED_PREFIX + device.encode())
    return int(value[:10]) if value.isdigit() else 0


async def read_or_begin(store: Store, device: str) -> Document:
    """Reads a document for a call that may create it, continuing from a deleted document's version."""
    document = await read_document(store, device)
    if not document.key_revision and document.version:
        document.count_from(await deleted_version(store, device) + 1)
    return document
