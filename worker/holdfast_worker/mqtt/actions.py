"""Carries out one request of a device at the cluster.

Invariant: a write compares the version that was read while this worker held the job. So a worker that has
lost the job cannot write over what its successor has stored.
"""

from __future__ import annotations

import asyncio
import logging
import math
import secrets
from contextlib import suppress
from typing import Any, Final

from holdfast._shared import retry
from holdfast._shared.documents import methods, patches
from holdfast._shared.documents.document import HEARD_EVERY_MS
from holdfast._shared.documents.patches import Json
from holdfast._shared.jobs.records import now_ms
from holdfast.errors import ConditionFailedError, HoldfastError, Reason
from holdfast.v1 import devices_pb2 as pb

from holdfast_worker.mqtt import shadows
from holdfast_worker.mqtt.notices import Notices
from holdfast_worker.mqtt.shadows import Rejected, Request
from holdfast_worker.mqtt.topics import Address, Settings
from holdfast_worker.run import RetryError, Run

AT_ONCE: Final = 128
"""Calls to the cluster. More would delay the renewal of leases on the same event loop."""
PAUSE_S: Final = 0.5
NOTICE_S: Final = 1.0
"""So long an answer waits for the watch to send the delta of its update."""
REMINDER_S: Final = 1.0
"""Updates that change nothing get the delta at most so often. Firmware that answers each delta with the same
report would otherwise never rest.
"""
_OF_THE_WORKER: Final = (Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED, Reason.UNKNOWN_NAMESPACE)

log = logging.getLogger(__name__)


class Actions:
    """See the module docstring."""

    def __init__(self, run: Run, settings: Settings, notices: Notices) -> None:
        self._run, self._settings, self._notices = run, settings, notices
        self._now, self._turns = asyncio.get_running_loop().time, asyncio.Semaphore(AT_ONCE)
        self._reminded: set[tuple[str, int]] = set()
        self._reminded_at = -math.inf
        self._acts = {"get": self._get, "update": self._update, "delete": self._delete, "sync": self._sync}

    async def carry_out(self, address: Address, request: Request, give_up_at: float) -> Json:
        """Returns the body of `accepted`. Raises Rejected, or what ends the job's call."""
        if address.shadow is not None:
            self._require("named")
        if not self._settings.is_spelled(address):
            raise Rejected(400, "Invalid thing name", _advice(self._settings, address))
        request_id = request.identity or secrets.token_urlsafe(9)
        while True:
            try:
                return await self._acts[address.action](address, request, request_id)
            except HoldfastError as problem:
                if problem.reason in _OF_THE_WORKER:
                    raise
                if not retry.may_pass(problem.reason) or self._now() >= give_up_at:
                    raise _rejection_of(problem, address.device) from None
            except (Rejected, RetryError):
                raise
            except Exception:  # the broker would deliver this request again, and stop each later call
                log.exception("mqtt.defect device=%r", address.device)
                raise Rejected(500, "Internal service failure") from None
            await asyncio.sleep(PAUSE_S)

    def _require(self, right: str) -> None:
        if right not in self._settings.allow:
            raise Rejected(403, "Forbidden", f"this needs a bridge with --allow {right}")

    # ---- the actions ----

    async def _get(self, address: Address, _request: Request, _request_id: str) -> Json:
        document = await self._existing(address, fetch=True)
        if document.heard_ms < now_ms() - HEARD_EVERY_MS:
            # An empty report counts as contact. A sync would also say that the device has applied all.
            contact = pb.DevicesUpdateRequest(
                device=address.device, reported="{}", if_version=document.version
            )
            with suppress(HoldfastError):  # a mirror or a full cluster still sends the settings
                await self._call(contact)
        return shadows.whole(document)

    async def _update(self, address: Address, request: Request, request_id: str) -> Json:
        document, told = await self._store(address.device, request, request_id)
        # Some of AWS's SDKs drop a delta that comes after an answer with its version.
        if document.delta != "{}" and told is not None:
            if not (await asyncio.wait([told], timeout=NOTICE_S))[0]:
                self._notices.publish_delta(document, request.token)
        elif document.delta != "{}" and self._may_remind(address.device, document.version):
            async with self._turns:
                await self._notices.resend(address.device, request.token, was_asked=True)
        return shadows.accepted(request.state, document.version)

    async def _delete(self, address: Address, _request: Request, _request_id: str) -> Json:
        self._require("delete")
        while True:
            before = await self._existing(address)
            self._notices.expect_deletion(address.device, before.version)
            deletion = pb.DevicesDeleteRequest(device=address.device, created_ms=before.created_ms)
            if await self._write(deletion, None, before.version):
                return {"version": before.version}

    async def _sync(self, address: Address, request: Request, request_id: str) -> Json:
        sync = pb.DevicesSyncRequest(device=address.device, since=request.since)
        methods.check_request(sync)  # before the report is stored
        if request.state:
            await self._store(address.device, request, request_id)
        answer = await self._call(sync)
        return {"patch": patches.loads(answer.patch or "{}"), "point": answer.point, "full": answer.full}

    # ---- calls ----

    async def _store(
        self, device: str, request: Request, request_id: str
    ) -> tuple[pb.DeviceDocument, asyncio.Future[None] | None]:
        """Returns the resulting document, and the result of `Notices.expect`. None: nothing has changed."""
        while True:
            before = await self._read(device) or pb.DeviceDocument()
            state = self._permitted(request, before)
            update = pb.DevicesUpdateRequest(
                device=device,
                desired=patches.dumps(state["desired"] or {}) if "desired" in state else "",
                reported=patches.dumps(state["reported"] or {}) if "reported" in state else "",
                replace_paths=[name for name, patch in state.items() if patch is None],
                sequence=request.sequence if "reported" in state else 0,
                request_id=request_id,
                first_attempt=not request.identity,  # the device cannot repeat it, so no receipt is needed
                with_documents=True,
            )
            told = self._notices.expect(device, request_id, request.token, before.version)
            if answer := await self._write(update, request.version, before.version):
                return answer.current, told if answer.version != before.version else None

    def _permitted(self, request: Request, document: pb.DeviceDocument) -> dict[str, Json | None]:
        """The patches to store. AWS's samples repeat the desired values in a report, which needs no right."""
        state = {name: patch for name, patch in request.state.items() if patch != {}}
        if "desired" in state and "desired" not in self._settings.allow:
            if not state.get("reported") or not shadows.is_echo(state["desired"], document):
                self._require("desired")
            del state["desired"]
        return state or {"reported": {}}

    async def _call(self, request: Any) -> Any:
        async with self._turns:
            return await self._run.client.devices._call(request, None)

    async def _read(self, device: str, *, fetch: bool = False) -> pb.DeviceDocument | None:
        found: pb.DevicesGetResponse = await self._call(pb.DevicesGetRequest(device=device, fetch=fetch))
        return found.document if found.HasField("document") else None

    async def _existing(self, address: Address, *, fetch: bool = False) -> pb.DeviceDocument:
        if (document := await self._read(address.device, fetch=fetch)) is None:
            raise Rejected(404, f"No shadow exists with name: '{address.shadow or address.device}'")
        return document

    async def _write(self, write: Any, expected: int | None, version: int) -> Any:
        """Returns the answer. None: the document no longer has the version that was read, so read it again.

        expected: the version that the device has given.
        """
        self._run.check_held()
        write.if_version = version if expected is None else expected
        try:
            return await self._call(write)
        except ConditionFailedError as problem:
            if problem.field != "if_version" or expected is not None:
                raise
        return None

    def _may_remind(self, device: str, version: int) -> bool:
        if self._now() >= self._reminded_at + REMINDER_S:
            self._reminded, self._reminded_at = set(), self._now()
        is_first = (device, version) not in self._reminded
        self._reminded.add((device, version))
        return is_first


def _advice(settings: Settings, address: Address) -> str:
    if address.shadow is not None:
        return "the name of a shadow has 1 to 64 of A-Z a-z 0-9 : _ - $, and that of its thing no slash"
    return f"the topic of this device is {settings.topic(address.device, address.action)[:400]}"


def _rejection_of(problem: HoldfastError, device: str) -> Rejected:
    """Devices are told what is wrong with their request, and nothing about the cluster."""
    if problem.reason is Reason.CONDITION_FAILED:
        is_late = problem.field == "sequence"
        detail = "a later timestamp was reported" if is_late else f"the version is {problem.revision}"
        return Rejected(409, "Version conflict", detail)
    if problem.reason is Reason.INVALID and problem.field == "device":
        return Rejected(400, "Invalid thing name", problem.message)
    if problem.reason is Reason.INVALID and problem.field not in {"namespace", "method"}:
        is_large = problem.field in shadows.SECTIONS and problem.message.endswith("are allowed")
        code, text = (413, shadows.TOO_LARGE) if is_large else (400, "Invalid request")
        return Rejected(code, text, problem.message)
    if problem.reason is Reason.READ_ONLY:
        return Rejected(403, "Forbidden", "this region only mirrors the documents")
    log.warning("mqtt.failed device=%r problem=%r", device, str(problem))
    return Rejected(500, "Internal service failure", f"the cluster has answered {problem.reason.name}")
