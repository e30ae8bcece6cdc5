"""The checks that the state machines of shards and of placement share."""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import Any

from google.protobuf.message import DecodeError
from holdfast_node.cache.encoding.commands import UnknownEntryError
from holdfast_node.cache.encoding.snapshot import CorruptImageError
from xxhash import xxh3_128

from tests.fuzz.protobufs import pack, unpack


def log_of(entries: list[bytes], header_bytes: int) -> bytes:
    """Entries as one input. Headers and payloads are separate parts, so that fields can be mutated."""
    return pack(*(pack(entry[:header_bytes], entry[header_bytes:]) for entry in entries))


def apply_log(state: Any, log: bytes) -> bool:
    """Applies the entries of `log_of`. False: one is unknown."""
    try:
        for index, entry in enumerate(unpack(log), 1):
            state.apply_entry(b"".join(unpack(entry)), (index, 1))
    except UnknownEntryError:
        return False
    return True


def snapshot_after(state: Any, log: bytes) -> bytes:
    assert apply_log(state, log)
    return pack(*state.freeze().chunks())


def check_log(kind: Any, log: bytes) -> bool:
    """Whatever was applied, the state must survive a snapshot."""
    state = kind()
    is_known = apply_log(state, log)
    assert _restore(kind, list(state.freeze().chunks())).digest() == state.digest()
    return is_known


def check_snapshot(kind: Any, chunk_type: Any, data: bytes) -> bool:
    """Corrects the digest in the tail, which no mutation would pass, and restores the chunks."""
    *chunks, last = unpack(data)
    with suppress(DecodeError):
        end = chunk_type.FromString(last)
        sealed = b"".join(len(chunk).to_bytes(4, "little") + chunk for chunk in chunks)
        if getattr(end.tail, "xxh3", b""):
            end.tail.xxh3 = xxh3_128(sealed).digest()
        else:
            end.tail.sha256 = hashlib.sha256(sealed).digest()
        last = end.SerializeToString()
    try:
        state = _restore(kind, [*chunks, last])
    except CorruptImageError:
        return False
    assert _restore(kind, list(state.freeze().chunks())).digest() == state.digest()
    return True


def _restore(kind: Any, chunks: list[bytes]) -> Any:
    builder = kind().builder()
    for chunk in chunks:
        builder.feed(chunk)
    builder.finish()
    return kind.restored(builder)
