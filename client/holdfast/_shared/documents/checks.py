"""Checks the limits and conditions that several methods of Devices share."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from holdfast._shared.device_names import DEVICE_BYTES_MAX
from holdfast._shared.documents import (
    patches,
    views,
)
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import Reason, error
from holdfast.v1 import devices_pb2 as pb

_BYTES_MAX: Final = {
    "device": DEVICE_BYTES_MAX,
    "prefix": DEVICE_BYTES_MAX,
    "since": 64,
    "request_id": 64,
} | dict.fromkeys(SECTIONS, patches.BYTES_MAX)


@lru_cache
def _checked_fields(kind: Any) -> list[str]:
    """Returns the names of the string fields that `check_request` checks in a request class."""
    texts = (field.name for field in kind.DESCRIPTOR.fields if field.type == field.TYPE_STRING)
    return [name for name in texts if name in _BYTES_MAX]


def check_request(request: Any) -> None:
    """Validates the request fields that several Devices methods share. Raises INVALID."""
    for name in _checked_fields(request.__class__):
        text = getattr(request, name)
        if text:
            size = len(text.encode())
            if size > _BYTES_MAX[name]:
                raise invalid(name, f"has {size} bytes, at most {_BYTES_MAX[name]} are allowed")
        elif name == "device":
            raise invalid("device", "is required")
    if type(request) is pb.DevicesGetRequest:
        views.check(request.view)
    if type(request) is pb.DevicesWatchRequest and request.section not in ("", *SECTIONS):
        raise invalid("section", f"must be desired, reported or labels, not {request.section[:40]!r}")


def check_revision(document: Document, names: list[str], expected: int | None) -> None:
    if expected is not None and (actual := document.revision(*names)) != expected:
        message = (
            f"{'+'.join(names)} of {document.device!r} has revision {actual}, not {expected}: read it again"
        )
        if len(names) > 1:
            message += ", and give the highest revision of these sections"
        raise error(Reason.CONDITION_FAILED, message, field="if_revision", revision=actual)


def expected_revision(request: Any) -> int | None:
    return request.if_revision if request.HasField("if_revision") else None


def check_version(document: Document, request: Any) -> None:
    actual = document.key_revision and document.version
    if request.HasField("if_version") and actual != request.if_version:
        has = f"has version {actual}, not" if actual else "has no document, so no version"
        message = f"{document.device!r} {has} {request.if_version}: read it again"
        raise error(Reason.CONDITION_FAILED, message, field="if_version", revision=actual)
