"""Recognises the writes of a document that leave its settings alone, which near caches need not follow."""

from __future__ import annotations

from holdfast._shared.device_prefixes import DEFLATED, PLAIN
from holdfast._shared.device_values import SEAL, SEAL_TAG
from holdfast._shared.documents.home import LOW_BITS
from holdfast._shared.documents.stored import StoredDocument
from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.cache.keyspace.history import PUT, Event
from holdfast_node.cache.keyspace.record import HEADER, HEADER_BYTES
from holdfast_node.shard.watch_hub import Encode


def _home_of(record: bytes) -> int | None:
    """Returns the home in a document's seal, or None unless a writer has stored it at its revision."""
    if not record.startswith((PLAIN, DEFLATED), HEADER_BYTES):
        return None
    tag, home, low_bits = SEAL.unpack(record[-SEAL.size :])
    is_sealed = tag == SEAL_TAG and low_bits == HEADER.unpack_from(record)[1] & LOW_BITS
    return home if is_sealed else None


def _document_in(record: bytes) -> StoredDocument:
    return StoredDocument("", record[HEADER_BYTES:], HEADER.unpack_from(record)[1], None)


def _settings_of(document: StoredDocument) -> tuple[object, ...]:
    """Returns all that VIEW_DESIRED depends on, except the home and the version."""
    record = document.record
    row_version = record.row_version if record.HasField("row_version") else None
    stored = record.desired
    revision = document.revision_of("desired", stored)
    return stored.json, revision, record.is_partial, record.created_ms, record.unsealed_until, row_version


def _field_of(event: Event) -> bytes:
    """Encodes Event.same_settings, or returns b'' if it does not apply, as for a copy or a restore."""
    before = event.previous
    after = event.record
    if event.kind != PUT or before is None or after is None:
        return b""
    home = _home_of(after)
    if home is None or home != _home_of(before):
        return b""
    try:
        old = _document_in(before)
        new = _document_in(after)
    except HoldfastError:
        return b""
    if _settings_of(old) != _settings_of(new):
        return b""
    same = pb.SameSettings(created_ms=new.record.created_ms, version=new.version)
    return pb.Event(same_settings=same).SerializeToString()


def with_same_settings(encode: Encode) -> Encode:
    """Returns an encoder of events that adds Event.same_settings."""
    return lambda event, with_previous, keys_only: encode(event, with_previous, keys_only) + _field_of(event)
