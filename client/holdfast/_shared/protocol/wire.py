"""Encodes the SDK's operations and frames as protobuf, and decodes what nodes send.

The encoders on the hot path (`operation`, `put`, `get`) write protobuf's wire format by hand: 0.9 us instead
of 2.9 us for building messages. Invariant: the generated classes parse what they write as the intended
message; the tests compare both.

`operation` includes the tag and length of field 3 of StreamRequest, which repeats, so a frame is its
operations joined together. The same arguments always give the same bytes, which a retry relies on.

The messages are documented in proto/holdfast/v1.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from holdfast._shared.protocol.arguments import Compare, Step
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast._shared.protocol.shard_messages import shard_of
from holdfast._shared.varints import VARINTS, varint
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE, KeyRange
from holdfast.shardmap import Shard, ShardMap
from holdfast.token import ENTRIES_MAX, BadTokenError, Token, TokenEntry
from holdfast.types import Event, EventKind, Item, Level, Outcome, StepResult, WatchPoint
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import placement_pb2, types_pb2
from holdfast.v1.cache_pb2 import Operation as OperationMessage
from holdfast.v1.cache_pb2 import Result, StreamRequest, StreamResponse, WatchResponse

__all__ = ["OperationMessage", "Result", "StreamRequest", "StreamResponse", "WatchResponse"]

STREAM = rpc_of(StreamRequest).path
WATCH = rpc_of(pb.WatchRequest).path
WATCH_PREFIX = rpc_of(pb.WatchPrefixRequest).path
GET_MAP = rpc_of(placement_pb2.GetMapRequest).path
TXN = rpc_of(pb.TxnRequest).path
LIST_NAMESPACES = rpc_of(placement_pb2.ListNamespacesRequest).path
# Name of the trailing metadata of a failed unary call. It holds a serialized holdfast.v1.Error.
ERROR_METADATA = "holdfast-error-bin"
# A node that reaches no majority of the placement group refuses a call with this header.
MAJORITY_METADATA = "holdfast-majority"

# Tags of Operation.kind (types.proto numbers 8..15, length-delimited).
TAG_GET, TAG_PUT, TAG_DELETE, TAG_CAS = b"\x42", b"\x4a", b"\x52", b"\x5a"
TAG_INCREMENT, TAG_TOUCH, TAG_SCAN, TAG_TXN = b"\x62", b"\x6a", b"\x72", b"\x7a"

Kind = bytes | tuple[bytes, int]
"""What an operation does: an encoded Operation.kind, or (value, ttl_ms) for an unconditional put.

Such a put is encoded only when it is sent, because it may become part of a PutMany.
"""

PING = StreamRequest(ping=True).SerializeToString()
"""A frame without operations that asks the node for a pong."""
GOODBYE = StreamResponse(goodbye=True).SerializeToString()

# ---- operations --------------------------------------------------------------------


def operation(sequence: int, key: bytes, not_after: bytes, kind: bytes) -> bytes:
    """Encodes an entry of StreamRequest.operations.

    `not_after` is the result of the function of that name, or empty for a read.
    """
    number = varint(sequence)
    if key:
        length = VARINTS[len(key)]
        size = 2 + len(number) + len(length) + len(key) + len(not_after) + len(kind)
        return b"".join((b"\x1a", varint(size), b"\x08", number, b"\x12", length, key, not_after, kind))
    size = 1 + len(number) + len(not_after) + len(kind)
    return b"".join((b"\x1a", varint(size), b"\x08", number, not_after, kind))


def encoded(kind: Kind) -> bytes:
    """Returns the encoded Operation.kind, encoding a deferred put if necessary."""
    return kind if isinstance(kind, bytes) else unconditional_put(*kind)


def kind_name(kind: Kind) -> str:
    """Returns the name of an encoded operation's type, such as "get", which is its field in Operation."""
    return (
        OperationMessage.DESCRIPTOR.fields_by_number[kind[0] >> 3].name if isinstance(kind, bytes) else "put"
    )


def trace_headers(parent: bytes) -> dict[str, bytes]:
    """Splits a traceparent, optionally followed by a space and a tracestate, into headers.

    Empty input gives no headers.
    """
    return dict(zip(("traceparent", "tracestate"), parent.split(maxsplit=1), strict=False))


def traces(parents: Iterable[tuple[int, bytes]]) -> bytes:
    """Encodes (sequence, traceparent) pairs as StreamRequest.traces, to be appended to a frame."""
    listed = [pb.OperationTrace(sequence=sequence, **trace_headers(parent)) for sequence, parent in parents]
    return StreamRequest(traces=listed).SerializeToString()


def size_of(kind: Kind) -> int:
    """Returns roughly how many bytes the operation takes in a frame."""
    return len(kind if isinstance(kind, bytes) else kind[0])


def get_many(keys: Sequence[bytes], get: bytes) -> bytes:
    """Encodes Operation.get_many.

    `get` is an encoded Operation.get, whose field number is the same in GetMany.
    """
    return _kind(b"\x82\x01", pb.GetMany(keys=keys).SerializeToString() + get)


def put_many(
    keys: Sequence[bytes], puts: Sequence[Kind], sequences: Sequence[int], not_afters: Sequence[int]
) -> bytes:
    """Encodes Operation.put_many."""
    values, ttls = zip(*puts, strict=True)
    body = pb.PutMany(
        keys=keys,
        values=values,
        sequences=sequences,
        not_after_ms=not_afters,
        ttl_ms=ttls if any(ttls) else (),
    )
    return _kind(b"\x8a\x01", body.SerializeToString())


def not_after(stamp_ms: int) -> bytes:
    """Encodes the field Operation.not_after_ms."""
    return b"\x18" + varint(stamp_ms)


def _kind(tag: bytes, body: bytes) -> bytes:
    return tag + varint(len(body)) + body


def get(level: Level, bound_ms: int = 0, or_linearizable: bool = False) -> bytes:
    """Encodes Operation.get."""
    if level is Level.LINEARIZABLE:
        return b"\x42\x00"
    body = pb.Get(level=_level(level), bound_ms=bound_ms, or_linearizable=or_linearizable)
    return _kind(TAG_GET, body.SerializeToString())


def as_linearizable(kind: bytes) -> bytes:
    """Re-encodes a SESSION read at level LINEARIZABLE."""
    message = OperationMessage.FromString(kind)
    if message.HasField("get"):
        return b"\x42\x00"
    getattr(message, kind_name(kind)).level = types_pb2.LEVEL_LINEARIZABLE
    return message.SerializeToString()


def as_cached(kind: Kind) -> bytes:
    """Re-encodes a put, compare-and-set, increment or transaction with `cached` set on its writes."""
    message = OperationMessage.FromString(encoded(kind))
    if message.HasField("compare_and_set"):
        swap = message.compare_and_set
        message = OperationMessage(
            put=pb.Put(value=swap.value, ttl_ms=swap.ttl_ms, if_revision=swap.revision)
        )
    steps: list[pb.Operation | pb.TxnOperation] = [message, *message.txn.then, *message.txn.otherwise]
    for step in steps:
        if step.HasField("put"):
            step.put.cached = True
        elif step.HasField("increment"):
            step.increment.cached = True
    return message.SerializeToString()


def only_reads(kind: Kind) -> bool:
    """Returns whether the operation is a transaction with only get steps, and so has no effect."""
    message = OperationMessage.FromString(encoded(kind))
    steps = (*message.txn.then, *message.txn.otherwise)
    return message.HasField("txn") and all(step.HasField("get") for step in steps)


def plain_put(value: bytes) -> bytes:
    """Encodes an Operation.put that has no TTL and no condition."""
    if not value:
        return b"\x4a\x00"
    size = varint(len(value))
    return b"".join((b"\x4a", varint(1 + len(size) + len(value)), b"\x0a", size, value))


def unconditional_put(value: bytes, ttl_ms: int) -> bytes:
    """Encodes an Operation.put without a condition. If `ttl_ms` is 0, the key does not expire."""
    return put(value, ttl_ms, None, False, False, False) if ttl_ms else plain_put(value)


def put(
    value: bytes,
    ttl_ms: int,
    if_revision: int | None,
    if_absent: bool,
    if_present: bool,
    return_previous: bool,
) -> bytes:
    """Encodes Operation.put."""
    body = pb.Put(
        value=value,
        ttl_ms=ttl_ms,
        if_revision=if_revision,
        if_absent=if_absent,
        if_present=if_present,
        return_previous=return_previous,
    )
    return _kind(TAG_PUT, body.SerializeToString())


def delete(if_revision: int | None, return_previous: bool, *, removes: bool = False) -> bytes:
    """Encodes Operation.delete for one key."""
    body = pb.Delete(if_revision=if_revision, return_previous=return_previous, removes=removes)
    return _kind(TAG_DELETE, body.SerializeToString())


def delete_range(keys: KeyRange, paged: bool, places: KeyRange | None = None) -> bytes:
    """Encodes Operation.delete for a range."""
    return _kind(TAG_DELETE, pb.Delete(range=_range(keys, places), paged=paged).SerializeToString())


def compare_and_set(revision: int, value: bytes, ttl_ms: int) -> bytes:
    """Encodes Operation.compare_and_set."""
    body = pb.CompareAndSet(revision=revision, value=value, ttl_ms=ttl_ms)
    return _kind(TAG_CAS, body.SerializeToString())


def increment(by: int, initial: int, minimum: int | None, maximum: int | None, ttl_ms: int) -> bytes:
    """Encodes Operation.increment."""
    body = pb.Increment(by=by, initial=initial, minimum=minimum, maximum=maximum, ttl_ms=ttl_ms)
    return _kind(TAG_INCREMENT, body.SerializeToString())


def touch(ttl_ms: int) -> bytes:
    """Encodes Operation.touch."""
    return _kind(TAG_TOUCH, pb.Touch(ttl_ms=ttl_ms).SerializeToString())


def scan(
    keys: KeyRange, limit: int, keys_only: bool, level: Level, bound_ms: int, or_linearizable: bool,
    places: KeyRange | None = None,
) -> bytes:  # fmt: skip
    """Encodes Operation.scan."""
    body = pb.Scan(
        range=_range(keys, places),
        limit=limit,
        keys_only=keys_only,
        level=_level(level),
        bound_ms=bound_ms,
        or_linearizable=or_linearizable,
    )
    return _kind(TAG_SCAN, body.SerializeToString())


def scanned_places(kind: Kind, *, is_hashed: bool) -> KeyRange:
    """Returns a range that contains all the places that a scan reads."""
    keys = OperationMessage.FromString(encoded(kind)).scan.range
    return KeyRange(keys.places.start, keys.places.end) if is_hashed else KeyRange(keys.start, keys.end)


def txn(compares: Iterable[Compare], then: Iterable[Step], otherwise: Iterable[Step]) -> bytes:
    """Encodes Operation.txn."""
    body = pb.Txn(
        compares=[_compare(compare) for compare in compares],
        then=[_step(step) for step in then],
        otherwise=[_step(step) for step in otherwise],
    )
    return _kind(TAG_TXN, body.SerializeToString())


def renewal(namespace: str, key: bytes, revision: int, ttl_ms: int) -> bytes:
    """Encodes a TxnRequest that restarts a key's TTL if the key has this revision."""
    compare, step = Compare.revision(key, revision), Step.touch(key, ttl_ms=ttl_ms)
    body = pb.Txn(compares=[_compare(compare)], then=[_step(step)])
    return pb.TxnRequest(namespace=namespace, txn=body).SerializeToString()


def renewed(data: bytes) -> tuple[bool, Token]:
    """Decodes the TxnResponse to a `renewal`, and returns whether it succeeded and its token."""
    response = pb.TxnResponse.FromString(data)
    return response.result.succeeded, token_from_bytes(response.header.token.SerializeToString())


def _compare(compare: Compare) -> pb.Compare:
    if compare.revision_is is not None:
        return pb.Compare(key=compare.key, revision=compare.revision_is)
    return pb.Compare(key=compare.key, exists=bool(compare.exists_is))


def _step(step: Step) -> pb.TxnOperation:
    message = pb.TxnOperation(key=step.key)
    if step.kind == "get":
        message.get.SetInParent()
    elif step.kind == "put":
        message.put.CopyFrom(
            pb.Put(
                value=step.value,
                ttl_ms=step.ttl_ms,
                if_revision=step.if_revision,
                if_absent=step.if_absent,
                if_present=step.if_present,
                return_previous=step.return_previous,
            )
        )
    elif step.kind == "delete":
        message.delete.CopyFrom(pb.Delete(if_revision=step.if_revision, return_previous=step.return_previous))
    elif step.kind == "remove":
        message.delete.CopyFrom(pb.Delete(if_revision=step.if_revision, removes=True))
    elif step.kind == "increment":
        message.increment.CopyFrom(
            pb.Increment(
                by=step.by,
                initial=step.initial,
                minimum=step.minimum,
                maximum=step.maximum,
                ttl_ms=step.ttl_ms,
            )
        )
    else:
        message.touch.CopyFrom(pb.Touch(ttl_ms=step.ttl_ms))
    return message


def _range(keys: KeyRange, places: KeyRange | None) -> pb.KeyRange:
    """Builds a KeyRange message. In a hashed namespace, `places` says where the keys are."""
    message = pb.KeyRange(start=keys.start, end=keys.end)
    if places is not None:
        message.places.CopyFrom(pb.Places(start=places.start, end=places.end))
    return message


def _level(level: Level) -> types_pb2.Level.ValueType:
    return types_pb2.Level.ValueType(level)


def items(page: pb.ScanPage) -> tuple[Item, ...]:
    """Converts the items of a ScanPage to `Item` values."""
    return tuple(Item(i.key, i.value, i.revision, i.ttl_ms) for i in page.items)


def step_result(result: Result) -> StepResult:
    """Converts an entry of TxnResult.results to a `StepResult`."""
    value = result.value if result.HasField("value") else None
    return StepResult(result.revision, value, result.number, result.ttl_ms, result.deleted)


# ---- frames --------------------------------------------------------------------------


def hello(session: bytes, client: str) -> bytes:
    """Encodes the first frame of a stream."""
    return StreamRequest(hello=pb.Hello(session=session, client=client[:128])).SerializeToString()


def frame(
    namespace: str,
    operations: Sequence[bytes],
    token: bytes,
    answered_below: int,
    timeout_ms: int,
    *,
    forward: bool = False,
) -> bytes:
    """Joins operations encoded by `operation` into a StreamRequest. `token` is serialized, or empty."""
    tail = b"\x28" + varint(answered_below) + b"\x30" + varint(timeout_ms)
    if forward:
        tail += b"\x70\x01"
    if token:
        tail += b"\x22" + varint(len(token)) + token
    if namespace != DEFAULT_NAMESPACE:
        name = namespace.encode()
        tail += b"\x12" + varint(len(name)) + name
    return b"".join((*operations, tail))


# ---- answers ---------------------------------------------------------------------------


def shard(message: types_pb2.Shard) -> Shard:
    """Converts an entry of the shard map from protobuf. Raises ValueError if it has no replicas."""
    if not message.replicas:
        raise ValueError(f"shard {message.group} of namespace {message.namespace!r} has no replicas")
    return shard_of(message)


def shard_map(message: pb.ShardMap) -> ShardMap:
    """Converts the shard map from protobuf. Raises ValueError if it has gaps or overlaps."""
    return ShardMap(message.epoch, [shard(entry) for entry in message.shards])


def get_map_request() -> bytes:
    """Encodes a Placement.GetMap request for all namespaces."""
    return placement_pb2.GetMapRequest().SerializeToString()


def get_map_response(data: bytes) -> tuple[str, ShardMap]:
    """Decodes a GetMapResponse into the cluster id and the shard map."""
    message = placement_pb2.GetMapResponse.FromString(data)
    return message.cluster_id, shard_map(message.map)


def evictions(data: bytes) -> dict[str, bool]:
    """Decodes a ListNamespacesResponse, and returns whether each namespace evicts keys."""
    namespaces = placement_pb2.ListNamespacesResponse.FromString(data).namespaces
    return {each.name: each.eviction != each.EVICTION_NOEVICT for each in namespaces}


def failure(message: types_pb2.Error, revision: int = 0) -> HoldfastError:
    """Converts a node's error message to an exception."""
    try:
        reason = Reason(message.reason)
    except ValueError:  # from a newer node; the outcome is still valid
        reason = Reason.INTERNAL
    outcome: Outcome | None
    if reason is Reason.PREVIOUS_NOT_KEPT:
        outcome = None
    elif message.outcome == types_pb2.OUTCOME_REFUSED:
        outcome = Outcome.REFUSED
    else:
        outcome = Outcome.UNKNOWN
    return error(
        reason,
        message.message,
        outcome=outcome,
        field=message.field,
        retry_after_ms=message.retry_after_ms,
        leader=message.leader,
        # An entry without replicas is useless, but no reason to end the stream.
        shards=tuple(shard(entry) for entry in message.shards if entry.replicas),
        shards_omitted=message.shards_omitted,
        applied_index=message.applied_index,
        oldest_revision=message.oldest_revision,
        revision=revision or message.revision,
    )


# ---- tokens ------------------------------------------------------------------------------


def token_entry(message: types_pb2.TokenEntry) -> TokenEntry:
    """Converts a response's token entry (key range, Raft group and log index) from protobuf."""
    return tuple.__new__(TokenEntry, (message.start, message.end, message.group, message.index))


def token_bytes(token: Token) -> bytes:
    """Encodes a token as the Token of types.proto."""
    return types_pb2.Token(
        cluster_id=token.cluster_id,
        incarnation=token.incarnation,
        entries=[types_pb2.TokenEntry(start=s, end=e, group=g, index=i) for s, e, g, i in token.entries],
    ).SerializeToString()


def token_from_bytes(data: bytes) -> Token:
    """Decodes a session token that `token_bytes` encoded. Raises BadTokenError."""
    try:
        message = types_pb2.Token.FromString(data)
    except Exception as exc:  # the module of protobuf's DecodeError depends on the implementation
        raise BadTokenError("these bytes are not a session token") from exc
    if len(message.entries) > ENTRIES_MAX:
        count = len(message.entries)
        raise BadTokenError(f"a token can hold at most {ENTRIES_MAX} entries, this one has {count}")
    return Token(message.cluster_id, map(token_entry, message.entries), message.incarnation)


# ---- watches -----------------------------------------------------------------------------


def watch_start(
    watch: int,
    namespace: str,
    keys: KeyRange,
    point: WatchPoint | None,
    or_snapshot: bool,
    with_previous: bool,
    keys_only: bool,
    places: KeyRange | None = None,
    *,
    with_token: bool = False,
    needs_majority: bool = False,
) -> bytes:
    """Encodes a WatchRequest that starts a watch.

    It allows the node to pack responses; see `watch_responses`.
    """
    start = pb.WatchStart(
        namespace=namespace,
        range=_range(keys, places),
        or_snapshot=or_snapshot,
        with_previous=with_previous,
        keys_only=keys_only,
        with_token=with_token,
        needs_majority=needs_majority,
    )
    if point is not None:
        getattr(start, "from").CopyFrom(
            pb.WatchPoint(
                group=point.group,
                revision=point.revision,
                cluster_id=point.cluster_id,
                incarnation=point.incarnation,
            )
        )
    return pb.WatchRequest(watch=watch, start=start, packed=True).SerializeToString()


def watch_cancel(watch: int) -> bytes:
    """Encodes a WatchRequest that cancels a watch."""
    return pb.WatchRequest(watch=watch, cancel=pb.WatchCancel()).SerializeToString()


def watch_probe(number: int) -> bytes:
    """Encodes a WatchRequest that asks how fresh the watches are."""
    return pb.WatchRequest(probe=pb.WatchProbe(id=number)).SerializeToString()


def watch_responses(data: bytes) -> tuple[WatchResponse, ...]:
    """Decodes the responses that a node packed into one message, in order."""
    first = WatchResponse.FromString(data)
    return (first, *first.also)


def watch_events(response: WatchResponse | pb.WatchPrefixResponse) -> list[Event]:
    """Converts the events of a watch response to `Event` values."""
    return [
        Event(
            EventKind(event.kind),
            event.key,
            event.value if event.HasField("value") else None,
            event.revision,
            event.previous if event.HasField("previous") else None,
            event.deadline_ms,
        )
        for event in response.events
    ]
