"""Converts between protobuf messages and the node's own types, and refuses invalid requests.

Requests are validated in two layers. `decode_operation` (cache/encoding) checks a single operation, for
streams and unary calls alike. This module checks what surrounds it: keys given as text, namespaces, tokens,
frames.

Clients use keys; the node works on places, which differ from keys in hashed namespaces (holdfast/units.py).
The decoder converts keys to places, and this module converts places back in scan results and events. An
argument `units` describes the hashed namespace; it is None for a namespace that is not hashed.

Pure: no clock, network or files. Invariant: only HoldfastError is raised, for any input bytes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from google.protobuf.message import DecodeError as WireError
from holdfast._shared.protocol.shard_messages import shard_message
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.token import BadTokenError, Token, TokenEntry, other_origin
from holdfast.types import EventKind, Outcome
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node import limits
from holdfast_node.cache.encoding.bounds import DecodeError
from holdfast_node.cache.encoding.operations import decode_each, decode_operation, decode_operations
from holdfast_node.cache.keyspace.history import Event
from holdfast_node.cache.op import Op
from holdfast_node.cache.results import OpResult
from holdfast_node.shard.watch_hub import Encode
from holdfast_node.shard.watcher import WatchSlice
from holdfast_node.v1 import frame_pb2 as private

_REASON_TEXT = {
    Reason.CONDITION_FAILED: "the condition did not hold",
    Reason.WRONG_TYPE: "the stored value is not what the operation needs",
    Reason.TOO_LATE: "the write was past its not_after_ms when it was applied",
    Reason.OUT_OF_SPACE: "the shard's budget is full and its namespace never evicts",
}


def invalid(field: str, message: str) -> HoldfastError:
    """Refuses a field. `message` follows the field's name in the sentence."""
    return error(Reason.INVALID, f"{field} {message}".lstrip(), field=field)


def refusal_of(problem: DecodeError) -> HoldfastError:
    """The error for an operation that the decoder has refused."""
    return error(problem.reason, f"{problem.field} {problem.message}".lstrip(), field=problem.field)


# ---- errors -----------------------------------------------------------------------


def error_message(problem: HoldfastError) -> types.Error:
    """The wire form of an error."""
    return types.Error(
        reason=types.Reason.ValueType(problem.reason),
        outcome=types.Outcome.ValueType(problem.outcome or 0),
        message=problem.message,
        field=problem.field,
        retry_after_ms=problem.retry_after_ms,
        leader=problem.leader,
        shards=[shard_message(shard) for shard in problem.shards],
        applied_index=problem.applied_index,
        oldest_revision=problem.oldest_revision,
        revision=problem.revision,
    )


def error_of(result: OpResult) -> HoldfastError:
    """The error in a result of the state machine."""
    reason = Reason(result.error)
    outcome = None if reason is Reason.PREVIOUS_NOT_KEPT else Outcome.REFUSED
    message = result.message or _REASON_TEXT.get(reason, reason.name)
    if reason is Reason.CONDITION_FAILED:
        message += f" (present revision {result.revision})"
    return error(
        reason,
        message,
        outcome=outcome,
        field=result.field,
        retry_after_ms=result.retry_after_ms,
        revision=result.revision,
    )


# ---- the map and tokens -----------------------------------------------------------


def token_of(message: types.Token | bytes, cluster_id: str, incarnation: int = 0) -> Token:
    """The token a client sent. Raises BAD_TOKEN."""
    try:
        found = types.Token.FromString(message) if isinstance(message, bytes) else message
    except WireError:
        raise _bad_token("the bytes are not a holdfast.v1.Token") from None
    if other := other_origin(found.cluster_id, found.incarnation, cluster_id, incarnation):
        raise _bad_token(f"it was made by {other}")
    if len(found.entries) > limits.TOKEN_ENTRIES_MAX:
        raise _bad_token(f"it has {len(found.entries)} entries, at most {limits.TOKEN_ENTRIES_MAX}")
    try:
        return Token(cluster_id, [TokenEntry(e.start, e.end, e.group, e.index) for e in found.entries])
    except BadTokenError as problem:
        raise _bad_token(str(problem)) from None


def _bad_token(message: str) -> HoldfastError:
    return error(Reason.BAD_TOKEN, f"the token cannot be used: {message}", field="token")


def token_message(cluster_id: str, entry: TokenEntry, incarnation: int = 0) -> types.Token:
    """The wire form of the token that one response carries."""
    start, end, group, index = entry
    seen = types.TokenEntry(start=start, end=end, group=group, index=index)
    return types.Token(cluster_id=cluster_id, entries=[seen], incarnation=incarnation)


# ---- results ----------------------------------------------------------------------


def add_result(results: Any, sequence: int, result: OpResult, units: Units | None = None) -> int:
    """Appends a result to a repeated field of Result. Returns its approximate size in bytes."""
    failed, revision, value, number, ttl_ms, deleted, more, page, txn, *_ = result
    if failed:
        problem = error_message(error_of(result))
        results.add(sequence=sequence, error=problem, revision=revision)
        return 128
    if result.many is not None:
        revisions, values, ttls, refused = result.many
        errors = [error_message(error_of(row)) for row in refused]
        results.add(
            sequence=sequence,
            many={"revisions": revisions, "values": values, "ttl_ms": ttls, "errors": errors},
        )
        return 16 * len(revisions) + sum(map(len, values)) + 128 * len(errors)
    if page is None and txn is None:
        # Puts, gets and similar operations. None and 0 take no bytes on the wire.
        if number or deleted or more:
            results.add(
                sequence=sequence,
                revision=revision,
                value=value,
                number=number,
                ttl_ms=ttl_ms,
                deleted=deleted,
                more=more,
                next=result.next,
            )
        else:
            results.add(sequence=sequence, revision=revision, value=value, ttl_ms=ttl_ms)
        return 24 if value is None else 24 + len(value)
    added = results.add(sequence=sequence, revision=revision)
    if page is not None:
        add = added.page.items.add
        for item in page.items:
            key = item.key if units is None else units.key_at(item.key)
            add(key=key, value=item.value, revision=item.revision, ttl_ms=item.ttl_ms)
        added.page.next = page.next
        added.page.SetInParent()
    if txn is not None:
        added.txn.succeeded = txn.succeeded
        for step in txn.results:
            add_result(added.txn.results, 0, step)
    return int(added.ByteSize())


def one_result(outcome: OpResult | HoldfastError, units: Units | None = None) -> pb.Result:
    """The wire form of a success. Raises the failure."""
    if isinstance(outcome, HoldfastError):
        raise outcome
    if outcome.error:
        raise error_of(outcome)
    holder = pb.Answers()
    add_result(holder.results, 0, outcome, units)
    return holder.results[0]


# ---- ranges ---------------------------------------------------------------


def range_texts(request: Any) -> list[str]:
    """Which of the fields prefix_text, start_text and end_text are given."""
    return [name for name in ("prefix_text", "start_text", "end_text") if request.HasField(name)]


def fill_range(keys: pb.KeyRange, request: Any, field: str) -> None:
    """Takes a range from prefix_text, or start_text and end_text, if they are given.

    field: the name of the range in bytes, which they exclude. Raises INVALID.
    """
    given = range_texts(request)
    if not given:
        return
    if keys.prefix or keys.start or keys.end:
        raise invalid(given[0], f"excludes {field}.prefix, start and end")
    if given[0] == "prefix_text":
        if len(given) > 1:
            raise invalid("prefix_text", f"excludes {given[1]}")
        keys.prefix = request.prefix_text.encode()
    else:
        keys.start, keys.end = request.start_text.encode(), request.end_text.encode()


def say_places(operation: pb.Operation, units: Units | None) -> None:
    """Makes a unary scan or delete cover all places of a hashed namespace, unless it names some."""
    if units is None:
        return
    if operation.HasField("scan"):
        operation.scan.range.places.SetInParent()
    elif operation.HasField("delete") and operation.delete.HasField("range"):
        operation.delete.range.places.SetInParent()


# ---- frames -----------------------------------------------------------------------


def frame_of(data: bytes) -> private.RawStreamRequest:
    """Parses a frame; its operations stay bytes. Raises INVALID if the bytes are not a frame."""
    try:
        return private.RawStreamRequest.FromString(data)
    except WireError:
        raise invalid("", "the bytes are not a holdfast.v1.StreamRequest") from None


def operations_of(
    data: bytes, frame: private.RawStreamRequest, units: Units | None = None
) -> list[Op | DecodeError]:
    """Decodes and validates the operations of a frame that `frame_of` has parsed."""
    try:
        messages = pb.StreamRequest.FromString(data).operations
    except WireError:
        return decode_each(frame.operations, units)
    return decode_operations(messages, frame.operations, units)


def frame_problem(size_bytes: int, frame: private.RawStreamRequest) -> HoldfastError | None:
    """The limit that a frame exceeds, if any."""
    if size_bytes > limits.FRAME_BYTES_MAX:
        return invalid("", f"a frame may have {limits.FRAME_BYTES_MAX} bytes, this one has {size_bytes}")
    if len(frame.operations) > limits.FRAME_OPERATIONS_MAX:
        return too_many_operations(len(frame.operations))
    if frame.timeout_ms > limits.TIMEOUT_MS_MAX:
        return invalid("timeout_ms", f"may be {limits.TIMEOUT_MS_MAX}, is {frame.timeout_ms}")
    return None


def too_many_operations(count: int) -> HoldfastError:
    """Refuses a frame."""
    return invalid("operations", f"may be {limits.FRAME_OPERATIONS_MAX} in one frame, these are {count}")


def session_of(hello: bytes) -> bytes:
    """The session's id. Raises INVALID."""
    if not hello:
        raise invalid("hello", "is required in the first frame of a stream")
    try:
        message = pb.Hello.FromString(hello)
    except WireError:
        raise invalid("hello", "is not a holdfast.v1.Hello") from None
    if len(message.session) != limits.SESSION_ID_BYTES:
        found = len(message.session)
        raise invalid("hello.session", f"must be {limits.SESSION_ID_BYTES} bytes, these are {found}")
    if len(message.client.encode()) > limits.CLIENT_NAME_BYTES_MAX:
        raise invalid("hello.client", f"may have {limits.CLIENT_NAME_BYTES_MAX} bytes")
    return message.session


def sequences_of(operations: Iterable[bytes]) -> Sequence[int]:
    """The sequences of operations that are refused without decoding them; 0 where none can be read."""
    found = []
    for data in operations:
        try:
            found.append(pb.Operation.FromString(data).sequence)
        except WireError:
            found.append(0)
    return found


# ---- watches ----------------------------------------------------------------------


def watch_request_of(data: bytes) -> pb.WatchRequest:
    """Parses a request of a watch stream. Raises INVALID."""
    try:
        return pb.WatchRequest.FromString(data)
    except WireError:
        raise invalid("", "the bytes are not a holdfast.v1.WatchRequest") from None


def watch_range(start: pb.WatchStart, units: Units | None = None) -> tuple[KeyRange, KeyRange | None]:
    """The places to watch, and the key range within them (None: all keys). Validated like a scan.

    Raises HoldfastError.
    """
    scan = pb.Operation(sequence=1, scan=pb.Scan(range=start.range))
    fill_range(scan.scan.range, start, "range")
    say_places(scan, units)
    try:
        found = decode_operation(scan.SerializeToString(), units)
    except DecodeError as problem:
        field = problem.field.replace("scan.", "start.", 1)
        raise refusal_of(DecodeError(field, problem.message, problem.reason)) from None
    assert found.range is not None, "a scan has a range"
    return found.range, found.among


def watch_point(start: pb.WatchStart) -> tuple[int, int] | None:
    """The point to resume from, as (group, revision)."""
    if not start.HasField("from"):
        return None
    point: pb.WatchPoint = getattr(start, "from")  # `from` is a Python keyword
    return point.group, point.revision


def event_encoder(units: Units | None) -> Encode:
    """Returns the function that encodes a shard's events."""
    if units is None:
        return event_bytes
    return lambda event, with_previous, keys_only: event_bytes(
        event._replace(key=units.key_at(event.key)), with_previous, keys_only
    )


def event_bytes(event: Event, with_previous: bool, keys_only: bool) -> bytes:
    """Encodes a holdfast.v1.Event. Has the type `watch_hub.Encode`."""
    value = None if keys_only or event.kind == EventKind.TOUCHED else event.value
    return pb.Event(
        kind=pb.Event.Kind.ValueType(event.kind),
        key=event.key,
        value=value,
        revision=event.revision,
        previous=event.previous_value if with_previous else None,
        deadline_ms=event.deadline_ms,
    ).SerializeToString()


def watch_message(
    slices: Sequence[tuple[int, int, WatchSlice]],
    cluster_id: str = "",
    incarnation: int = 0,
    feature_level: int = 0,
) -> bytes:
    """Encodes slices, given as (watch, group, slice), as one holdfast.v1.WatchResponse."""
    first, *rest = [_watch_response(*each, cluster_id, incarnation, feature_level) for each in slices]
    first.also.extend([response.SerializeToString() for response in rest])
    return first.SerializeToString()


def _watch_response(
    watch: int, group: int, part: WatchSlice, cluster_id: str, incarnation: int, feature_level: int
) -> private.RawWatchResponse:
    """One slice as a response. Its resume point may belong to an earlier group of the same range."""
    point = b""
    if part.revision is not None:
        place = pb.WatchPoint(
            group=part.group or group, revision=part.revision, cluster_id=cluster_id, incarnation=incarnation
        )
        point = place.SerializeToString()
    response = private.RawWatchResponse(
        watch=watch, events=part.events, point=point, started=part.started, caught_up=part.caught_up
    )
    if part.probe:
        response.probe, response.age_ms = part.probe, part.age_ms
    if part.started:
        response.feature_level = feature_level
    if part.cancelled is not None:
        response.cancelled = error_message(part.cancelled).SerializeToString()
    return response
