"""Encodes the answers of the short paths as bytes. Protobuf's objects would cost more than the rest of a get.

What many answers share is encoded once, by protobuf, and cached. The comments name the field of each tag.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final

from holdfast._shared.varints import VARINTS, VARINTS_END, varint
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node.cache.encoding.plain import SEQUENCE_AT, Put
from holdfast_node.cache.op import Op
from holdfast_node.requests.context import NodeContext
from holdfast_node.shard.gets import Found, Gets
from holdfast_node.shard.shard import Shard

CACHED_MAX: Final = 1024
Span = tuple[bytes, bytes]


# ---- unary calls ----


def header_of(context: NodeContext, gets: Gets) -> bytes:
    """The field `header` of a response."""
    shard = gets.shard
    content = _header(
        context.node, context.cluster_id, context.incarnation, shard.span, shard.entry.group,
        gets.applied_index, gets.level, gets.by_lease,
    )  # fmt: skip
    content += _header_times(gets.age_ms, gets.stamp_ms)
    return b"\x0a" + VARINTS[len(content)] + content


@lru_cache(CACHED_MAX)
def _header(
    node: int, cluster_id: str, incarnation: int, span: Span, group: int, index: int, level: Any,
    by_lease: bool,
) -> bytes:  # fmt: skip
    entry = types.TokenEntry(start=span[0], end=span[1], group=group, index=index)
    token = types.Token(cluster_id=cluster_id, incarnation=incarnation, entries=[entry])
    header = pb.Header(node=node, level=level, applied_index=index, token=token, by_lease=by_lease)
    return header.SerializeToString()


@lru_cache(16)
def _header_times(age_ms: int | None, stamp_ms: int) -> bytes:
    age = b"" if age_ms is None else b"\x20" + varint(age_ms)  # `age_ms`
    return age + b"\x30" + varint(stamp_ms)  # `stamp_ms`


def get_response(header: bytes, key: bytes, found: Found) -> bytes:
    """A GetResponse."""
    revision, value, ttl_ms = found
    if not revision:
        return header
    # KeyValue.key, value, revision and ttl_ms
    item = b"".join(
        (b"\x0a", VARINTS[len(key)], key, b"\x12", varint(len(value)), value, b"\x18", varint(revision))
    )
    if ttl_ms:
        item += b"\x20" + varint(ttl_ms)
    return b"".join((header, b"\x10\x01\x1a", varint(len(item)), item))  # `found` and `item`


def result(sequence_field: bytes, found: Found) -> bytes:
    """The Result of a Get. sequence_field: its encoded field `sequence`, or nothing."""
    revision, value, ttl_ms = found
    if not revision:
        return sequence_field
    size = VARINTS[len(value)] if len(value) < VARINTS_END else varint(len(value))
    # `revision`, `value` and `ttl_ms`
    encoded = b"".join((sequence_field, b"\x18", varint(revision), b"\x22", size, value))
    return encoded + b"\x30" + varint(ttl_ms) if ttl_ms else encoded


# ---- streams ----


def _many_result(sequence: int, found: list[Found]) -> bytes:
    """The Result of a GetMany."""
    revisions, values, ttls = zip(*found, strict=True)
    many = pb.ManyResults(revisions=revisions, values=values, ttl_ms=ttls)
    return pb.Result(sequence=sequence, many=many).SerializeToString()


def answers_field(context: NodeContext, gets: Gets, tag: int) -> bytes:
    """One element of StreamResponse.answers. The rows are as frame_gets.py makes them."""
    shard, parts = gets.shard, [origin_of(context, gets)]
    if type(gets.rows[0]) is bytes:
        for encoded in map(result, gets.rows, gets.found):
            size = len(encoded)
            parts += (b"\x0a", VARINTS[size] if size < VARINTS_END else varint(size), encoded)  # `results`
    else:
        encoded = _many_result(gets.rows[0].sequence, gets.found)
        parts += (b"\x0a", varint(len(encoded)), encoded)
    if tag or shard.hot_reads.hot:
        skip = context.key_offset(shard.entry.namespace)
        hot_keys = [place[skip:] for place in shard.hot_reads.hot.intersection(gets.places)]
        parts.append(pb.Answers(tag=tag, hot_keys=hot_keys).SerializeToString())
    content = b"".join(parts)
    return b"\x12" + varint(len(content)) + content


def relayed_field(origin: bytes, results: Sequence[bytes], tag: int) -> bytes:
    """One element of StreamResponse.answers, from its encoded parts."""
    parts = [origin]
    if tag:
        parts += (b"\x50", varint(tag))  # `tag`
    for encoded in results:
        parts += (b"\x0a", varint(len(encoded)), encoded)  # `results`
    content = b"".join(parts)
    return b"\x12" + varint(len(content)) + content


def origin_of(context: NodeContext, gets: Gets) -> bytes:
    """The fields of `Answers` that describe the state which these gets have read."""
    shard = gets.shard
    origin = _origin(
        context.node, shard.span, shard.entry.group, gets.applied_index, gets.level, gets.by_lease,
        shard.group.leader,
    )  # fmt: skip
    return origin + _answers_times(gets.age_ms, gets.stamp_ms)


@lru_cache(CACHED_MAX)
def _origin(
    node: int, span: Span, group: int, index: int, level: Any, by_lease: bool, leader: int | None
) -> bytes:
    entry = types.TokenEntry(start=span[0], end=span[1], group=group, index=index)
    answers = pb.Answers(
        token=entry, level=level, node=node, applied_index=index, leader=leader or 0, by_lease=by_lease
    )
    return answers.SerializeToString()


@lru_cache(16)
def _answers_times(age_ms: int | None, stamp_ms: int) -> bytes:
    age = b"" if age_ms is None else b"\x30" + varint(age_ms)  # `age_ms`
    return age + b"\x38" + varint(stamp_ms)  # `stamp_ms`


def written_field(
    node: int, shard: Shard, writes: Sequence[Put | Op], revisions: range, applied_index: int, tag: int
) -> bytes:
    """One element of StreamResponse.answers, for writes whose results are only their revisions."""
    index = varint(applied_index)
    token = _token_without_index(shard.span, shard.entry.group) + b"\x20" + index  # TokenEntry.index
    parts = [
        _writer(node, shard.group.leader),
        b"\x12", varint(len(token)), token,  # `token`
        b"\x28", index,  # `applied_index`
        _answers_times(None, shard.stamp_ms()),
    ]  # fmt: skip
    if tag:
        parts += (b"\x50", varint(tag))  # `tag`
    for write, number in zip(writes, revisions, strict=True):
        sequence, revision = varint(write[SEQUENCE_AT]), varint(number)
        size = VARINTS[2 + len(sequence) + len(revision)]
        parts += (b"\x0a", size, b"\x08", sequence, b"\x18", revision)  # `results`: `sequence`, `revision`
    content = b"".join(parts)
    return b"\x12" + varint(len(content)) + content


@lru_cache(CACHED_MAX)
def _token_without_index(span: Span, group: int) -> bytes:
    return types.TokenEntry(start=span[0], end=span[1], group=group).SerializeToString()


@lru_cache(16)
def _writer(node: int, leader: int | None) -> bytes:
    return pb.Answers(node=node, leader=leader or 0).SerializeToString()
