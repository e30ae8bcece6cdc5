"""Converts errors, tokens and results between protobuf and the node's own types.

An argument `units` describes a hashed namespace, whose places are converted back to keys (holdfast/units.py).
It is None for a namespace that is not hashed.

This module uses no clock, network or files. Whatever the input bytes, it raises only HoldfastError.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Any

from google.protobuf.message import DecodeError as WireError
from holdfast._shared.protocol.shard_messages import shard_message
from holdfast.errors import HoldfastError, Reason, error
from holdfast.token import BadTokenError, Token, TokenEntry, other_origin
from holdfast.types import Outcome
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.results import NO_ROW, SAME_NUMBER, ChangePage, OpResult
from holdfast_node.requests.field_count import TooManyFieldsError, parse, varint_at

_SEQUENCE_TAG = 0x08
_REVISION_IS, _ABSENT = "the key's revision is", "the key does not exist"
_REASON_TEXT = {
    Reason.CONDITION_FAILED: "the condition did not hold",
    Reason.WRONG_TYPE: "the stored value is not what the operation needs",
    Reason.TOO_LATE: "the write was past its not_after_ms when it was applied",
    Reason.OUT_OF_SPACE: "the shard's budget is full and its namespace never evicts",
}


def invalid(field: str, message: str) -> HoldfastError:
    """Returns an INVALID error for a field. `message` continues the sentence after the field's name."""
    return error(Reason.INVALID, f"{field} {message}".lstrip(), field=field)


def refusal_of(exc: DecodeError) -> HoldfastError:
    """Returns the error for an operation that the decoder has refused."""
    return error(exc.reason, f"{exc.field} {exc.message}".lstrip(), field=exc.field)


# ---- errors -----------------------------------------------------------------------


def error_message(exc: HoldfastError) -> types.Error:
    """Converts an error to its protobuf message."""
    return types.Error(
        reason=types.Reason.ValueType(exc.reason),
        outcome=types.Outcome.ValueType(exc.outcome or 0),
        message=exc.message,
        field=exc.field,
        retry_after_ms=exc.retry_after_ms,
        leader=exc.leader,
        shards=[shard_message(shard) for shard in exc.shards],
        applied_index=exc.applied_index,
        shards_omitted=exc.shards_omitted,
        oldest_revision=exc.oldest_revision,
        revision=exc.revision,
    )


def error_of(result: OpResult) -> HoldfastError:
    """Converts a failed result of the state machine to an error."""
    reason = Reason(result.error)
    outcome = None if reason is Reason.PREVIOUS_NOT_KEPT else Outcome.REFUSED
    message = result.message or _REASON_TEXT.get(reason, reason.name)
    if reason is Reason.CONDITION_FAILED and not result.field:  # with a field, it is not about a key
        message = _with_state_of_key(message, result.revision)
    return error(
        reason,
        message,
        outcome=outcome,
        field=result.field,
        retry_after_ms=result.retry_after_ms,
        revision=result.revision,
    )


def _with_state_of_key(message: str, revision: int) -> str:
    """Rewords a failed condition's message to state the key's revision, or its absence, once."""
    if revision:
        return message if message.startswith(_REVISION_IS) else f"{message} (present revision {revision})"
    message = message.replace(f"{_REVISION_IS} 0, not", f"{_ABSENT}, so its revision is not")
    return message if message.startswith(_ABSENT) else f"{message} ({_ABSENT})"


# ---- tokens -----------------------------------------------------------------------


def token_of(data: bytes, cluster_id: str, incarnation: int = 0) -> Token:
    """Decodes and validates a client's session token. Raises BAD_TOKEN if it cannot be used."""
    try:
        message = parse(types.Token, data)
    except TooManyFieldsError:
        raise _bad_token(f"it may have {limits.TOKEN_ENTRIES_MAX} entries") from None
    except WireError:
        raise _bad_token("the bytes are not a holdfast.v1.Token") from None
    if other := other_origin(message.cluster_id, message.incarnation, cluster_id, incarnation):
        raise _bad_token(f"it was made by {other}")
    if len(message.entries) > limits.TOKEN_ENTRIES_MAX:
        raise _bad_token(f"it has {len(message.entries)} entries, at most {limits.TOKEN_ENTRIES_MAX}")
    try:
        return Token(cluster_id, [TokenEntry(e.start, e.end, e.group, e.index) for e in message.entries])
    except BadTokenError as exc:
        raise _bad_token(str(exc)) from None


def check_token_size(data: bytes) -> None:
    """Raises BAD_TOKEN if the token of a unary read would not fit into a frame to another node."""
    if len(data) > limits.TOKEN_BYTES_MAX:
        raise _bad_token(f"it has {len(data)} bytes, at most {limits.TOKEN_BYTES_MAX}")


@lru_cache(256)
def entry_bytes(entry: TokenEntry) -> bytes:
    """Encodes a token entry, once for all watchers of a shard."""
    message = types.TokenEntry(start=entry.start, end=entry.end, group=entry.group, index=entry.index)
    return message.SerializeToString()


def _bad_token(message: str) -> HoldfastError:
    return error(Reason.BAD_TOKEN, f"the token cannot be used: {message}", field="token")


# ---- operations -------------------------------------------------------------------


def too_large(operation: pb.Operation) -> HoldfastError:
    """Returns an error that names the field which makes an operation too large.

    The decoder reports only the total size.
    """
    kind: str = operation.WhichOneof("kind") or ""
    part: Any = getattr(operation, kind)
    field, size, size_max = kind, part.ByteSize(), limits.OPERATION_BYTES_MAX
    if len(operation.key) > limits.KEY_BYTES_MAX:
        field, size, size_max = "key", len(operation.key), limits.KEY_BYTES_MAX
    elif kind in {"put", "compare_and_set"}:
        field, size, size_max = f"{kind}.value", len(part.value), limits.VALUE_BYTES_MAX
    return invalid(field, f"may have {size_max} bytes, this one has {size}")


def set_default_places(operation: pb.Operation, units: Units | None) -> None:
    """Makes a unary scan or delete cover all places of a hashed namespace, unless it names some."""
    if units is None:
        return
    if operation.HasField("scan"):
        operation.scan.range.places.SetInParent()
    elif operation.HasField("delete") and operation.delete.HasField("range"):
        operation.delete.range.places.SetInParent()


def sequences_of(operations: Iterable[bytes]) -> list[int]:
    """Returns the sequence numbers of operations that are refused undecoded, with 0 if one is unreadable."""
    sequences = []
    for data in operations:
        try:
            sequences.append(parse(pb.Operation, data).sequence)
        except TooManyFieldsError:  # encoders write the sequence first; a valid one has at most 9 bytes
            is_first = data[0] == _SEQUENCE_TAG and min(data[1:10]) < 128
            sequences.append(varint_at(data, 1)[0] if is_first else 0)
        except WireError:
            sequences.append(0)
    return sequences


# ---- results ----------------------------------------------------------------------


def add_result(results: Any, sequence: int, result: OpResult, units: Units | None = None) -> None:
    """Appends a result to a repeated field of Result."""
    added = results.add(sequence=sequence, revision=result.revision)
    if result.error:
        added.error.CopyFrom(error_message(error_of(result)))
    elif result.many is not None:
        revisions, values, ttls, refused = result.many
        errors = [error_message(error_of(item_error)) for item_error in refused]
        added.many.CopyFrom(pb.ManyResults(revisions=revisions, values=values, ttl_ms=ttls, errors=errors))
    elif (page := result.page) is not None:
        add = added.page.items.add
        for item in page.items:
            key = item.key if units is None else units.key_at(item.key)
            add(key=key, value=item.value, revision=item.revision, ttl_ms=item.ttl_ms)
        added.page.next = page.next
        added.page.SetInParent()
        added.page.device_tally = page.device_tally
    elif result.changes is not None:
        _fill_changes(added.changes, result.changes, units)
    elif result.txn is not None:
        added.txn.succeeded = result.txn.succeeded
        for step in result.txn.results:
            add_result(added.txn.results, 0, step)
    else:
        added.number, added.ttl_ms = result.number, result.ttl_ms
        added.deleted, added.more, added.next = result.deleted, result.more, result.next
        if result.value is not None:
            added.value = result.value


def _fill_changes(message: Any, page: ChangePage, units: Units | None) -> None:
    message.places.start, message.places.end = page.span
    message.revision, message.is_copy, message.middle = page.revision, page.is_copy, page.middle
    add = message.changes.add
    for kind, place, value, revision, ttl_ms, is_copied, refusal, marks in page.changes:
        key = place if units is None else units.key_at(place)
        if ttl_ms or is_copied or refusal or marks:
            removed_at, counted_from, counted_at, hides_write, premise, changed_at = marks or (0,) * 6
            inserted_at, counted_at = (counted_at, 0) if premise == NO_ROW else (0, counted_at)
            add(
                kind=kind,
                key=key,
                value=value,
                revision=revision,
                ttl_ms=ttl_ms,
                copied=is_copied,
                refusal=refusal,
                removed_at=removed_at,
                counted_from=counted_from if counted_at else None,
                counted_at=counted_at,
                hides_write=bool(hides_write),
                inserted_at=inserted_at,
                bounded=premise == SAME_NUMBER,
                changed_at=changed_at,
            )
        else:  # Each field costs time, so the usual change sets only these.
            add(kind=kind, key=key, value=value, revision=revision)
