"""Removes what the outcome of a write would show of a document to a caller who may not read it.

Versions and revisions stay, because a conditional write needs them.
"""

from __future__ import annotations

from typing import Any

from holdfast._shared.documents import patches
from holdfast._shared.documents.document import SECTIONS
from holdfast._shared.documents.methods import WRITE_OF
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import devices_pb2 as pb


def redact_response(request: Any, response: Any) -> None:
    """Changes a response so that it does not depend on the stored values."""
    if isinstance(response, pb.DevicesUpdateResponse):
        response.ClearField("changes")  # it has defaults, and the names of deleted fields
    elif isinstance(response, pb.DevicesImportResponse) and response.result != response.RESULT_CREATED:
        # An import that stores nothing could otherwise test any number of guesses.
        is_certain = request.overwrite and not request.document.HasField("row_version")
        if request.dry_run:
            response.result = response.RESULT_REPLACED if request.overwrite else response.RESULT_KEPT
            response.version = 0
        elif response.result == response.RESULT_UNCHANGED and not is_certain:
            response.result = response.RESULT_KEPT


def redacted_error(request: Any, failure: HoldfastError) -> HoldfastError:
    """Returns an error that quotes nothing but the request."""
    part = failure.field.partition("/")[0]
    if failure.reason is not Reason.INVALID or part not in (*SECTIONS, "reset_paths"):
        return failure
    try:
        WRITE_OF[type(request)](request)
    except HoldfastError:  # the request is invalid whatever is stored
        return failure
    if _is_given(request, failure.field):
        return failure
    message = (
        f"{part}: together with the stored values, this write breaks the namespace's schema or a limit."
        " Only a user who may read the device is told where"
    )
    return error(Reason.INVALID, message, outcome=failure.outcome, field=part)


def _is_given(request: Any, field: str) -> bool:
    """Returns whether the request itself has the value of a setting that an error names."""
    if isinstance(request, pb.DevicesImportRequest):
        text = request.document.desired.json
    else:
        text = request.row.desired or request.desired
    given = patches.fields(patches.parsed(text or "{}", "desired"))
    paths = (patches.where(("desired", *path)) for path, value in given.items() if value not in (None, {}))
    return any(f"{field}/".startswith(f"{path}/") for path in paths)
