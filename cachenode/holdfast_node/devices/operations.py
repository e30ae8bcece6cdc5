"""The rules of a device's call that apply both where it enters a node and where it is carried out."""

from __future__ import annotations

import logging
import zlib
from functools import lru_cache
from typing import Any

from holdfast._shared.documents import checks
from holdfast._shared.documents.store import FULL
from holdfast._shared.documents.writing import Draft, Swap
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.units import Units
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.cache_pb2 import CompareAndSet
from msgspec.structs import replace

from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.encoding.plain import encode_document_write
from holdfast_node.cache.op import COMPARE_AND_SET, Op
from holdfast_node.cache.policy import Mirror
from holdfast_node.devices import repeats
from holdfast_node.devices.store import UNKNOWN_AGE_MS
from holdfast_node.requests.batch import Batch
from holdfast_node.requests.messages import invalid, refusal_of

log = logging.getLogger(__name__)

_OF_ONE_ATTEMPT = ("namespace", "waited_ms", "first_attempt")


def is_from_gateway(batch: Batch) -> bool:
    """Returns whether a node has made the batch, from calls that it has checked and counted."""
    return batch.caller.is_cleared or batch.caller.has_node_secret


def check(field: str, request: Any, batch: Batch, *, is_recorded: bool) -> None:
    """Validates the request in this field of a batch's operation. Raises INVALID.

    `is_recorded` says that the batch's session recognises a retry.
    """
    if is_from_gateway(batch):
        return
    if request.namespace not in ("", batch.namespace):
        message = f"is {request.namespace!r:.80}, but the frame's is {batch.namespace!r:.80}: set it there"
        raise invalid("namespace", message)
    if field == "step_device":
        raise invalid(field, "is internal: call Rollouts")
    if field == "get_device" and request.token:
        raise invalid("token", "must be absent on a stream: set the token of the frame")
    if field != "get_device" and batch.session and not is_recorded:
        lacking = repeats.lacking_field(request)
        if lacking:
            raise invalid(lacking, "is required in a session, so that a retry counts once")
    checks.check_request(request)


@lru_cache
def _of_one_attempt(kind: Any) -> list[str]:
    return [name for name in _OF_ONE_ATTEMPT if name in kind.DESCRIPTOR.fields_by_name]


def check_of(field: str, request: Any) -> int:
    """Returns a checksum of a request that is the same for all its attempts."""
    same = request
    kind = request.__class__
    for name in _of_one_attempt(kind):
        if getattr(request, name):
            if same is request:
                same = kind()
                same.CopyFrom(request)
            same.ClearField(name)
    return zlib.crc32(field.encode() + same.SerializeToString())


def write_of_draft(
    draft: Draft,
    call: Op,
    not_after: int,
    check: int,
    answer: bytes,
    units: Units | None,
    groups_revision: int,
    reserve: CompareAndSet.Reserve.ValueType,
) -> tuple[bytes, Op]:
    """Returns the write of a device call, encoded and decoded. `check` counts only with an answer."""
    try:
        swap = draft.change
        if isinstance(swap, Swap) and not reserve:
            write = Op(
                call.sequence, COMPARE_AND_SET, call.key, not_after, check, swap.value, 0, swap.revision,
                ends_with_revision=True, answer=answer, groups_revision=groups_revision,
            )  # fmt: skip
            return encode_document_write(write, draft.document.device.encode())
        operation = draft.operation()
        operation.sequence = call.sequence
        operation.not_after_ms = not_after
        if reserve:
            operation.compare_and_set.reserve = reserve
        if answer:
            operation.answer.check = check
            operation.answer.result = answer
        data = operation.SerializeToString()
        return data, replace(decode_operation(data, units), groups_revision=groups_revision)
    except DecodeError as refusal:
        raise refusal_of(refusal) from None


def add_age(response: Any, age_ms: int, mirror: Mirror, *, needs_primary: bool = False) -> None:
    """Adds the data's age to the response of a call that only read, and not from the primary.

    Raises READ_ONLY if the call needs the primary: an update that changes nothing here may change something
    there, and a device must not stay with a namespace that gets no more changes.
    """
    is_for_device = isinstance(response, pb.DevicesSyncResponse | pb.DevicesWatchResponse)
    if needs_primary or (is_for_device and age_ms == UNKNOWN_AGE_MS):
        raise error(Reason.READ_ONLY, mirror.refusal_text())
    if hasattr(response, "age_ms"):
        response.age_ms = age_ms


def as_given(failure: HoldfastError, field: str) -> HoldfastError:
    """Returns the error that the caller of an operation with this field gets."""
    if field != "sync_device" or failure.reason not in FULL:
        return failure
    # A device that receives a retry delay waits and repeats its report, so it gets no settings for as long as
    # there is no capacity. Without a delay, it syncs without the report.
    return error(failure.reason, failure.message, outcome=failure.outcome, field=failure.field)


def defect(field: str, exc: BaseException | None = None) -> HoldfastError:
    """Logs an unexpected exception, by default the one being handled, and returns the caller's error."""
    log.error("devices.failed operation=%s", field, exc_info=exc or True)
    message = f"{field} failed inside the node; its log has the stack: please report it"
    return error(Reason.INTERNAL, message, outcome=Outcome.UNKNOWN)
