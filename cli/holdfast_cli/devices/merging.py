"""Merges imported devices into their stored documents, a page at a time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from holdfast._admin.devices import call_many_devices
from holdfast._shared.documents import patches, rows
from holdfast.client import Client
from holdfast.errors import ConditionFailedError, HoldfastError, Reason, error
from holdfast.v1 import devices_pb2 as pb

from holdfast_cli.files.devices import effects

ATTEMPTS: Final = 10
_RESULT = pb.DevicesImportResponse.Result
OUTCOMES: Final = {
    _RESULT.RESULT_CREATED: "created", _RESULT.RESULT_REPLACED: "replaced",
    _RESULT.RESULT_UNCHANGED: "unchanged", _RESULT.RESULT_KEPT: "kept",
}  # fmt: skip

Outcome = str | HoldfastError


def outcome_of(response: Any) -> Outcome:
    """Names what an import or a merging update has done. An error stays as it is."""
    if type(response) is pb.DevicesImportResponse:
        return OUTCOMES[response.result]
    if isinstance(response, HoldfastError):
        return response
    if response.superseded:
        return "kept"
    return "merged"


def is_superseded(request: pb.DevicesImportRequest, stored: pb.DevicesGetResponse) -> bool:
    given = request.document
    return given.HasField("row_version") and rows.is_superseded(
        stored.document.row_version, given.row_version
    )


def sections_after(request: pb.DevicesImportRequest, stored: pb.DevicesGetResponse) -> effects.Sections:
    """Returns a device's sections after the merge. One that exists takes only the file's own values."""
    if stored.HasField("document"):
        given = effects.own_sections_of(request.document)
    else:
        given = effects.sections_of(request.document)
    return effects.merged(effects.sections_of(stored.document), given)


async def read(client: Client, requests: Sequence[pb.DevicesImportRequest]) -> list[Any]:
    """Returns the response to a Get of each device, or its error."""
    view = pb.DevicesGetRequest.VIEW_VALUES
    gets = [pb.DevicesGetRequest(device=request.device, view=view) for request in requests]
    return await call_many_devices(client, gets)


async def merge(
    client: Client, requests: Sequence[pb.DevicesImportRequest], *, dry_run: bool
) -> list[Outcome]:
    """Merges each device, and tries again if another writer changes it between the read and the write."""
    outcomes: list[Outcome] = [""] * len(requests)
    left = list(range(len(requests)))
    for _ in range(ATTEMPTS):
        writes = {}
        trials = set()
        for at, stored in zip(left, await read(client, [requests[at] for at in left]), strict=True):
            if isinstance(stored, HoldfastError):
                outcomes[at] = stored
                continue
            if is_superseded(requests[at], stored):
                outcomes[at] = "kept"
                continue
            write = _write_of(requests[at], stored, dry_run)
            if write is None:
                outcomes[at] = "unchanged"
            elif dry_run and type(write) is pb.DevicesUpdateRequest:
                writes[at] = _trial_of(write, requests[at], stored)
                trials.add(at)
            else:
                writes[at] = write
        for at, response in zip(writes, await call_many_devices(client, [*writes.values()]), strict=True):
            is_accepted_trial = at in trials and not isinstance(response, HoldfastError)
            outcomes[at] = "merged" if is_accepted_trial else outcome_of(response)
            if outcomes[at] == "kept" and type(response) is pb.DevicesImportResponse:
                outcomes[at] = error(Reason.CONDITION_FAILED, "another writer created it during the import")
        left = [at for at in writes if isinstance(outcomes[at], ConditionFailedError)]
        if not left:
            break
    return outcomes


def _trial_of(
    update: pb.DevicesUpdateRequest, request: pb.DevicesImportRequest, stored: pb.DevicesGetResponse
) -> pb.DevicesImportRequest:
    """Returns a dry run that the node checks as it would the update, which has none of its own."""
    after = sections_after(request, stored)
    trial = pb.DevicesImportRequest(device=request.device, partial=True, dry_run=True)
    for name, values in after.items():
        if getattr(update, name):
            getattr(trial.document, name).json = patches.dumps(values)
    return trial


def _write_of(request: pb.DevicesImportRequest, stored: pb.DevicesGetResponse, dry_run: bool) -> Any:
    """Returns the request that merges a device into what is stored, or None if nothing would change."""
    before = effects.sections_of(stored.document)
    after = sections_after(request, stored)
    if not stored.HasField("document"):  # create it by import, to keep the file's version and times
        new = pb.DevicesImportRequest(
            device=request.device, document=request.document, partial=True, dry_run=dry_run
        )
        for name, values in after.items():
            getattr(new.document, name).json = patches.dumps(values)
        return new
    texts: dict[str, Any] = effects.changes(before, after)
    given = request.document
    row = None
    if given.HasField("row_version"):
        is_known = (
            stored.document.HasField("row_version") and stored.document.row_version == given.row_version
        )
        if texts or not is_known:
            texts = {"desired": "{}"} | texts
            row = pb.DeviceRow(version=given.row_version)
    if not texts:
        return None
    revision = max(getattr(stored.document, name).revision for name in texts)
    return pb.DevicesUpdateRequest(
        device=request.device, **texts, row=row, unheard=True, if_revision=revision, first_attempt=True
    )
