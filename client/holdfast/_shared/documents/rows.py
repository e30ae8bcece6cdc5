"""The rules for the row of a database that a document copies. Every write with a row version uses them."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import HoldfastError, InvalidError, Reason
from holdfast.v1.device_record_pb2 import DeviceRecord
from holdfast.v1.devices_pb2 import DeviceRow, DevicesUpdateRequest

VERSION_MAX: Final = 2**64 - 1
_EXACT_FLOAT_MAX: Final = 2**53
_DIGITS: Final = re.compile(r"[0-9]{1,20}(\.0*)?")


def version_of(given: object) -> int:
    """Returns a row version that is spelled as drivers and files do, such as "1200" or 1200.0.

    Raises INVALID for anything else, including a float that may have been rounded.
    """
    number = given
    if isinstance(given, str) and _DIGITS.fullmatch(given):
        number = Decimal(given)
    if isinstance(number, float) and abs(number) < _EXACT_FLOAT_MAX:
        number = Decimal(number)
    is_number = number.is_finite() if isinstance(number, Decimal) else not isinstance(number, bool)
    if is_number and isinstance(number, int | Decimal) and 0 <= number <= VERSION_MAX and not number % 1:
        return int(number)
    raise invalid("row_version", f"must be an integer from 0 to 2^64 - 1, not {given!r:.80}")


def is_superseded(stored: int, version: int, rewinds: int | None = None) -> bool:
    """Returns whether a document's row version is newer than a write's, and is not the one that it `rewinds`.

    An equal version applies again, because a row also replaces the patches since.
    """
    return version < stored != rewinds


def is_refusal(error: HoldfastError) -> bool:
    """Returns whether a write has failed because of its row, so that other rows may succeed."""
    is_invalid = isinstance(error, InvalidError) and error.field.startswith(("desired", "device", "labels"))
    return is_invalid or error.reason is Reason.WRONG_TYPE


def refusal_of(row: DeviceRow, device: str, reason: str) -> DevicesUpdateRequest:
    """Returns the update that notes in a device's document why this row cannot be stored."""
    request = DevicesUpdateRequest(device=device, row=row)
    request.row.ClearField("desired")
    request.row.refusal = reason
    return request


def is_gone(record: DeviceRecord) -> bool:
    """Returns whether lists leave the device out: its row is deleted, and no later one has been refused."""
    return is_deleted(record) and not record.HasField("refused_row")


def is_deleted(record: DeviceRecord) -> bool:
    """Returns whether the device's row is deleted, so that it gets no default or rollout."""
    if record.HasField("row_deleted") or not record.HasField("row_version"):
        return record.row_deleted
    # Earlier releases stored no such field. Their row is deleted if the document is still without settings.
    if record.desired.json != "{}":
        return False
    # 0 is the latest revision.
    changes = [revision or VERSION_MAX for revision in record.desired.revisions]
    row_revision = 0
    if record.HasField("row_revision"):
        row_revision = record.row_revision or VERSION_MAX
    return max(changes, default=0) <= row_revision
