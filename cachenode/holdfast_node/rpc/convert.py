"""Converts the requests and events of streams between protobuf and the node's own types.

Requests are validated in two layers. `decode_operation` (cache/encoding) checks a single operation, for
streams and unary calls alike. This module checks what surrounds it: ranges given as text, frames and watches.

Clients use keys; the node works on places, which differ from keys in hashed namespaces (holdfast/units.py).
The decoder converts keys to places, and this module converts places back in events. An argument `units`
describes the hashed namespace; it is None for a namespace that is not hashed.

These functions are pure, and raise only HoldfastError, whatever the input bytes are.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from google.protobuf.message import DecodeError as WireError
from holdfast.errors import HoldfastError
from holdfast.keys import KeyRange
from holdfast.types import EventKind
from holdfast.units import Units
from holdfast.v1 import backup_pb2
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.keyspace.history import Event
from holdfast_node.requests.field_count import TooManyFieldsError, parse
from holdfast_node.requests.messages import (
    entry_bytes,
    error_message,
    invalid,
    refusal_of,
    set_default_places,
)
from holdfast_node.shard.watch_hub import Encode
from holdfast_node.shard.watcher import WatchBatch
from holdfast_node.v1 import frame_pb2 as private


def parsed(kind: Any, data: bytes) -> Any:
    """Parses a request of the given message class, or raises INVALID."""
    try:
        if len(data) > limits.UNCOUNTED_FIELDS_BYTES:
            is_restore = kind.DESCRIPTOR.file is backup_pb2.DESCRIPTOR
            return parse(kind, data, limits.RESTORE_FIELDS_MAX if is_restore else limits.REQUEST_FIELDS_MAX)
        return kind.FromString(data)
    except WireError as error:
        raise _unparsed(error, f"a request of this method: {error}") from None


def _unparsed(error: WireError, expected: str) -> HoldfastError:
    if isinstance(error, TooManyFieldsError):
        return invalid("", f"a request {error}: divide it into several")
    return invalid("", f"the bytes are not {expected}")


# ---- ranges ---------------------------------------------------------------


def range_texts(request: Any) -> list[str]:
    """Returns which of the fields prefix_text, start_text and end_text are set."""
    return [name for name in ("prefix_text", "start_text", "end_text") if request.HasField(name)]


def fill_range(keys: pb.KeyRange, request: Any, field: str) -> None:
    """Fills a range from prefix_text, or from start_text and end_text, if they are set.

    Raises INVALID if the range is also given in bytes. `field` names that range in the error.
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


# ---- frames -----------------------------------------------------------------------


def frame_of(data: bytes) -> private.RawStreamRequest:
    """Parses a frame; its operations stay bytes. Raises INVALID if the bytes are not a frame."""
    try:
        if len(data) > limits.UNCOUNTED_FIELDS_BYTES:
            return parse(private.RawStreamRequest, data)
        return private.RawStreamRequest.FromString(data)
    except WireError as error:
        raise _unparsed(error, "a holdfast.v1.StreamRequest") from None


def frame_error(size_bytes: int, frame: private.RawStreamRequest) -> HoldfastError | None:
    """Returns an error if the frame exceeds a limit, or else None."""
    if size_bytes > limits.FRAME_BYTES_MAX:
        return invalid("", f"a frame may have {limits.FRAME_BYTES_MAX} bytes, this one has {size_bytes}")
    if len(frame.operations) > limits.FRAME_OPERATIONS_MAX:
        return too_many_operations(len(frame.operations))
    if len(frame.session) not in (0, limits.SESSION_ID_BYTES):
        return invalid("session", f"must be {limits.SESSION_ID_BYTES} bytes, these are {len(frame.session)}")
    if frame.timeout_ms > limits.TIMEOUT_MS_MAX:
        return invalid("timeout_ms", f"may be {limits.TIMEOUT_MS_MAX}, is {frame.timeout_ms}")
    return None


def too_many_operations(count: int) -> HoldfastError:
    """Returns the error for a frame with too many operations."""
    return invalid("operations", f"may be {limits.FRAME_OPERATIONS_MAX} in one frame, these are {count}")


def session_of(hello: bytes) -> bytes:
    """Returns the session id in an encoded Hello, or raises INVALID."""
    try:
        message = parse(pb.Hello, hello)
    except WireError:
        raise invalid("hello", "is not a holdfast.v1.Hello") from None
    if len(message.session) != limits.SESSION_ID_BYTES:
        size = len(message.session)
        raise invalid("hello.session", f"must be {limits.SESSION_ID_BYTES} bytes, these are {size}")
    if len(message.client.encode()) > limits.CLIENT_NAME_BYTES_MAX:
        raise invalid("hello.client", f"may have {limits.CLIENT_NAME_BYTES_MAX} bytes")
    return message.session


# ---- watches ----------------------------------------------------------------------


def watch_request_of(data: bytes) -> pb.WatchRequest:
    """Parses a request of a watch stream. Raises INVALID."""
    try:
        return parse(pb.WatchRequest, data)
    except WireError as error:
        raise _unparsed(error, "a holdfast.v1.WatchRequest") from None


def watch_range(start: pb.WatchStart, units: Units | None = None) -> tuple[KeyRange, KeyRange | None]:
    """Returns the places to watch, and the key range within them, or None for all keys.

    The range is validated like a scan's, which may raise HoldfastError.
    """
    scan = pb.Operation(sequence=1, scan=pb.Scan(range=start.range))
    fill_range(scan.scan.range, start, "range")
    set_default_places(scan, units)
    try:
        op = decode_operation(scan.SerializeToString(), units)
    except DecodeError as error:
        field = error.field.replace("scan.", "start.", 1)
        raise refusal_of(DecodeError(field, error.message, error.reason)) from None
    assert op.range is not None, "a scan has a range"
    return op.range, op.among


def watch_point(start: pb.WatchStart) -> tuple[int, int] | None:
    """Returns the point to resume from as (group, revision), or None if there is none."""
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
    batches: Sequence[tuple[int, int, WatchBatch]],
    cluster_id: str = "",
    incarnation: int = 0,
    feature_level: int = 0,
) -> bytes:
    """Encodes batches, given as (watch, group, batch), as one holdfast.v1.WatchResponse."""
    first, *rest = [_watch_response(*each, cluster_id, incarnation, feature_level) for each in batches]
    first.also.extend([response.SerializeToString() for response in rest])
    return first.SerializeToString()


def _watch_response(
    watch: int, group: int, part: WatchBatch, cluster_id: str, incarnation: int, feature_level: int
) -> private.RawWatchResponse:
    """Converts one batch to a response. Its resume point may belong to an earlier group of the same range."""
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
    if part.token is not None:
        response.token = entry_bytes(part.token)
    if part.started:
        response.feature_level = feature_level
    if part.cancelled is not None:
        response.cancelled = error_message(part.cancelled).SerializeToString()
    return response
