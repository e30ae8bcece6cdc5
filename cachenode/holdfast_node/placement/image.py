"""Snapshots of the placement state: a frozen image, and the builder that restores one.

Equal states produce equal chunks. A builder that finishes holds exactly the frozen state, which is verified
by a row count and a digest over all chunks. A builder that raises is discarded. holdfast_raft stores and
transfers the snapshots.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator
from itertools import islice
from typing import Any

from google.protobuf.message import DecodeError as WireError

from holdfast_node import feature_levels
from holdfast_node.access.table import AccessTable
from holdfast_node.cache import group_rules
from holdfast_node.cache.encoding.commands import seal_message, seal_of
from holdfast_node.cache.encoding.snapshot import CorruptImageError
from holdfast_node.cache.seal import Sealed
from holdfast_node.placement.cluster import Namespace, Node, Planning, StoredShard
from holdfast_node.placement.codec import read, write
from holdfast_node.placement.content import Content
from holdfast_node.placement.plan import Plan
from holdfast_node.v1 import placement_pb2 as pb
from holdfast_node.v1 import snapshot_pb2

FORMAT = 2
LEVEL_FORMAT = 3
"""The snapshot format of a cluster that has a level, which decides what the chunks may contain."""
ROWS_PER_CHUNK = 64
"""The rows per chunk. A plan with long keys takes a few KiB, so chunks stay below 256 KiB."""
_SIZE = struct.Struct("<I")


class Image:
    """A frozen copy of the state, which implements holdfast_raft.state_machine.Image."""

    def __init__(self, content: Content) -> None:
        self._content: Content | None = Content()
        content.copy_into(self._content)

    def chunks(self) -> Iterator[bytes]:
        """Serializes the frozen state in chunks."""
        assert self._content is not None, "the image was released"
        return chunks_of(self._content)

    def digest_steps(self) -> Iterator[str]:
        """Computes the digest in steps: yields '' for each step, and the digest last."""
        whole = hashlib.sha256()
        for chunk in self.chunks():
            whole.update(chunk)
            yield ""
        yield whole.hexdigest()

    def release(self) -> None:
        """Drops the frozen state. Calling this again does nothing."""
        self._content = None


def chunks_of(content: Content) -> Iterator[bytes]:
    """Yields the chunks of a snapshot, ending with a tail that has the row count and digest."""
    whole, rows = hashlib.sha256(), 0
    for chunk in _parts(content):
        data: bytes = chunk.SerializeToString()
        whole.update(_SIZE.pack(len(data)) + data)
        rows += _count(chunk.rows)
        yield data
    yield pb.PlacementChunk(tail=pb.PlacementTail(rows=rows, sha256=whole.digest())).SerializeToString()


def _count(rows: pb.PlacementRows) -> int:
    return sum(len(each) for _, each in rows.ListFields())


def _parts(content: Content) -> Iterator[pb.PlacementChunk]:
    yield pb.PlacementChunk(head=_head(content))
    yield from _chunked("nodes", (write(pb.PlacementNode, content.nodes[i]) for i in sorted(content.nodes)))
    namespaces = (
        write(pb.PlacementNamespace, content.namespaces[name]) for name in sorted(content.namespaces)
    )
    yield from _chunked("namespaces", namespaces)
    yield from _chunked(
        "shards", (write(pb.PlacementShard, content.shards[g]) for g in sorted(content.shards))
    )
    plans = [*content.ended.values(), *(content.plans[i] for i in sorted(content.plans))]
    yield from _chunked("plans", (write(pb.PlacementPlan, p, by_hand=p.id in content.by_hand) for p in plans))
    queued = (write(pb.PlacementPlan, content.queued_merges[i]) for i in sorted(content.queued_merges))
    yield from _chunked("queued_merges", queued)
    rows = sorted(content.access.rows.items())
    yield from _chunked("access", (pb.PlacementAccessRow(key=key, value=value) for key, value in rows))
    for name in sorted(content.groups):
        for part in group_rules.parts_of(content.groups[name]):
            yield from _chunked("groups", iter([pb.PlacementGroups(name=name, groups=part)]))


def _head(content: Content) -> pb.PlacementHead:
    head = pb.PlacementHead(
        format=LEVEL_FORMAT if content.level else FORMAT,
        level=content.level,
        incarnation=content.incarnation,
        access_changes=content.access.version - 1,
        groups_revision=content.groups_revision,
        epoch=content.epoch,
        next_node=content.next_node,
        next_group=content.next_group,
        next_plan=content.next_plan,
        planning=write(pb.PlacementPlanning, content.planning),
        placement=write(pb.PlacementShard, content.placement),
        max_aborted_plan=content.max_aborted_plan,
    )
    sealed = content.sealed
    if sealed is not None:
        seal = seal_message(sealed.seal())
        head.sealed.CopyFrom(snapshot_pb2.Sealed(seal=seal, index=sealed.index, term=sealed.term))
    return head


def _chunked(name: str, messages: Iterator[Any]) -> Iterator[pb.PlacementChunk]:
    """Groups rows into snapshot chunks, yielding each so that the caller can do other work in between."""
    while some := list(islice(messages, ROWS_PER_CHUNK)):
        rows: dict[str, Any] = {name: some}
        yield pb.PlacementChunk(rows=pb.PlacementRows(**rows))


class Builder:
    """Restores a snapshot into `content`. It implements holdfast_raft.state_machine.Builder."""

    def __init__(self) -> None:
        self.content = Content()
        self._whole = hashlib.sha256()
        self._rows = 0
        self._access: dict[str, bytes] = {}
        self._has_head = False
        self._is_done = False

    def feed(self, chunk: bytes) -> None:
        """Reads the next chunk, and raises CorruptImageError if it is invalid."""
        try:
            self._read_chunk(pb.PlacementChunk.FromString(chunk))
        except (WireError, ValueError) as error:
            raise CorruptImageError(f"snapshot chunk refused: {error}") from error
        self._whole.update(_SIZE.pack(len(chunk)) + chunk)

    def finish(self) -> None:
        """Ends the restore. Raises CorruptImageError if chunks are missing."""
        if not self._is_done:
            raise CorruptImageError("the snapshot ends before its tail")

    def _read_chunk(self, message: pb.PlacementChunk) -> None:
        part = message.WhichOneof("part")
        if self._is_done:
            raise ValueError("a chunk follows the tail")
        if self._has_head == (part == "head"):
            raise ValueError("the head is not the first chunk, or appears twice")
        if part == "head":
            self._read_head(message.head)
        elif part == "rows":
            self._read_rows(message.rows)
        elif part == "tail":
            self._read_tail(message.tail)
        else:
            raise ValueError("unknown kind of chunk, from a newer version")

    def _read_head(self, head: pb.PlacementHead) -> None:
        if head.format not in (FORMAT, LEVEL_FORMAT):
            raise ValueError(f"unknown format {head.format}; this version reads {FORMAT} and {LEVEL_FORMAT}")
        content = self.content
        content.level = feature_levels.known(head.level)
        content.incarnation = head.incarnation
        content.access = AccessTable(head.access_changes + 1, self._access)
        content.groups_revision = head.groups_revision
        content.epoch = head.epoch
        content.next_node = head.next_node
        content.next_group = head.next_group
        content.next_plan = head.next_plan
        content.planning = read(Planning, head.planning)
        content.placement = read(StoredShard, head.placement)
        content.max_aborted_plan = head.max_aborted_plan
        if head.HasField("sealed"):
            plan, decides, targets, others, _ = seal_of(head.sealed.seal)
            content.sealed = Sealed(plan, decides, head.sealed.index, head.sealed.term, targets, others)
        self._has_head = True

    def _read_rows(self, rows: pb.PlacementRows) -> None:
        content = self.content
        content.nodes.update((m.id, read(Node, m)) for m in rows.nodes)
        content.namespaces.update((m.name, read(Namespace, m)) for m in rows.namespaces)
        content.shards.update((m.group, read(StoredShard, m)) for m in rows.shards)
        self._access.update((m.key, m.value) for m in rows.access)
        for row in rows.groups:
            content.groups[row.name] = group_rules.with_part(content.groups_of(row.name), row.groups)
        for m in rows.plans:
            plan = read(Plan, m)
            (content.plans if plan.is_open else content.ended)[plan.id] = plan
            if m.by_hand:
                content.by_hand.add(plan.id)
        content.queued_merges.update((m.id, read(Plan, m)) for m in rows.queued_merges)
        self._rows += _count(rows)

    def _read_tail(self, tail: pb.PlacementTail) -> None:
        if tail.rows != self._rows:
            raise ValueError(f"the chunks hold {self._rows} rows instead of the {tail.rows} in the tail")
        if tail.sha256 != self._whole.digest():
            raise ValueError("the digest over the chunks differs")
        self._is_done = True
