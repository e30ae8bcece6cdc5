"""Carries out the requests of devices, and answers them.

Invariants:
- The requests of one device are carried out one at a time, in the order of their arrival.
- A request is acknowledged only after the cluster has answered it, and the broker has taken that answer.
- A write compares the version that was read while this worker held the job. So a worker that has lost the job
  cannot write over what its successor has stored.
"""

from __future__ import annotations

import asyncio
import logging
import math
import secrets
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from holdfast._shared import retry
from holdfast._shared.documents import methods, patches
from holdfast._shared.documents.document import HEARD_EVERY_MS
from holdfast._shared.documents.patches import Json
from holdfast.errors import ConditionFailedError, HoldfastError, Reason
from holdfast.v1 import devices_pb2 as pb

from holdfast_worker.mqtt import shadows
from holdfast_worker.mqtt.connection import UNACKNOWLEDGED_MAX, Connection, Message
from holdfast_worker.mqtt.notices import Notices, read
from holdfast_worker.mqtt.shadows import Rejected, Request
from holdfast_worker.mqtt.topics import NOBODY, Address, Settings, spelling
from holdfast_worker.records import now_ms
from holdfast_worker.run import RetryError, Run

LINE_MAX, LINE_BYTES_MAX = 1000, 1 << 20
"""Of the requests of one device that wait."""
WAITING_MAX: Final = 2 * UNACKNOWLEDGED_MAX
"""The broker holds back requests with QoS 1 before this is reached."""
WAITING_BYTES_MAX: Final = 64 << 20
AT_ONCE: Final = 128
"""Requests at the cluster. More would delay the renewal of leases on the same event loop."""
PATIENCE_S: Final = 45.0
"""With a cluster that does not answer. A document recognizes a repeat for a minute."""
PAUSE_S: Final = 0.5
LEVEL_CHARS_MAX: Final = 4000
"""No name has a longer spelling. The topic of an answer to more might exceed the limit of MQTT."""
REMINDER_S: Final = 1.0
"""Updates that change nothing get the delta at most so often. Firmware that answers each delta with the same
report would otherwise never rest.
"""
_OF_THE_WORKER: Final = (Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED, Reason.UNKNOWN_NAMESPACE)

log = logging.getLogger(__name__)


class _Waiting(NamedTuple):
    message: Message
    address: Address
    give_up_at: float


class _Line(deque[_Waiting]):
    bytes = 0
    """Includes the request that is being carried out."""


class Requests:
    """See the module docstring.

    Attributes:
        has_received: done once the broker has delivered any message.
        rejected: how many requests were.
    """

    def __init__(
        self, run: Run, settings: Settings, connection: Connection, notices: Notices, tasks: asyncio.TaskGroup
    ) -> None:
        self._run, self._settings, self._connection, self._notices = run, settings, connection, notices
        self._tasks, self._now = tasks, asyncio.get_running_loop().time
        self._lines: dict[str, _Line] = {}
        self._count = self._bytes = self.rejected = 0
        self._turns = asyncio.Semaphore(AT_ONCE)
        self._reminded: set[str] = set()
        self._reminded_at = -math.inf
        self.has_received: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    # ---- waiting and answering ----

    def receive(self, message: Message) -> None:
        """Puts a message into the line of its device, unless a limit is reached."""
        if not self.has_received.done():
            self.has_received.set_result(None)
        address = self._settings.address_of(message.topic)
        if (
            address is None
            or address.level == NOBODY
            or len(address.level + (address.shadow or "")) > LEVEL_CHARS_MAX
        ):
            self._connection.acknowledge(message)
        elif (size := len(message.payload)) > shadows.PAYLOAD_BYTES_MAX:
            detail = f"it has {size} bytes, at most {shadows.PAYLOAD_BYTES_MAX} are allowed"
            self._turn_away(message, Rejected(413, shadows.TOO_LARGE, detail))
        elif self._count >= WAITING_MAX or self._bytes >= WAITING_BYTES_MAX:
            self._turn_away(message, Rejected(429, "Too Many Requests", "the bridge is overloaded"))
        else:
            self._enter(_Waiting(message, address, self._now() + PATIENCE_S))

    def _enter(self, waiting: _Waiting) -> None:
        if (level := waiting.address.level) not in self._lines:
            self._lines[level] = _Line()
            self._tasks.create_task(self._serve(level))
        line = self._lines[level]
        line.append(waiting)
        self._note(line, waiting, 1)
        # The oldest gives way, so that the latest state of the device is stored.
        while len(line) > LINE_MAX or line.bytes > LINE_BYTES_MAX:
            self._note(line, oldest := line.popleft(), -1)
            detail = "too many later requests of this device are waiting"
            self._turn_away(oldest.message, Rejected(429, "Too Many Requests", detail))

    def _note(self, line: _Line, waiting: _Waiting, change: int) -> None:
        """Counts a request that has entered (1) or left (-1)."""
        size = change * len(waiting.message.payload)
        self._count += change
        self._bytes += size
        line.bytes += size

    def _turn_away(self, message: Message, rejection: Rejected) -> None:
        payload = shadows.encoded(rejection.body, shadows.guess_token(message.payload))
        self._connection.publish_unsure(message.topic + "/rejected", payload)
        self._connection.acknowledge(message)
        self.rejected += 1
        self._run.count(1)

    async def _serve(self, level: str) -> None:
        line = self._lines[level]
        while line:
            waiting = line.popleft()
            await self._connection.publish(*await self._answer(waiting))
            self._note(line, waiting, -1)
            self._connection.acknowledge(waiting.message)
            self._run.count(1)
        del self._lines[level]

    async def _answer(self, waiting: _Waiting) -> tuple[str, bytes]:
        """Its topic and payload."""
        message, address, request = waiting.message, waiting.address, None
        try:
            request = shadows.request_of(address.action, message.payload)
            self._check(address, request)
            body = await self._insist(address, request, waiting.give_up_at)
        except Rejected as rejection:
            self.rejected += 1
            token = request.token if request else shadows.guess_token(message.payload)
            return message.topic + "/rejected", shadows.encoded(rejection.body, token)
        return message.topic + "/accepted", shadows.encoded(body, request.token)

    def _check(self, address: Address, request: Request) -> None:
        if address.shadow is not None:
            detail = "named shadows are not supported"
            raise Rejected(404, f"No shadow exists with name: '{address.shadow[:80]}'", detail)
        if spelling(address.device) != address.level:
            detail = "write % / + # as %25 %2F %2B %23, and encode no other printable character"
            raise Rejected(400, "Invalid thing name", detail)
        writes_desired = request.state.get("desired", {}) != {}
        needed = "delete" if address.action == "delete" else "desired" if writes_desired else None
        if needed is not None and needed not in self._settings.allow:
            raise Rejected(403, "Forbidden", f"this needs a bridge with --allow {needed}")

    async def _insist(self, address: Address, request: Request, give_up_at: float) -> Json:
        """Returns the body of `accepted`. Raises Rejected, or what ends the job's call."""
        act: dict[str, Callable[[str, Request, str], Awaitable[Json]]]
        act = {"get": self._get, "update": self._update, "delete": self._delete, "sync": self._sync}
        request_id = request.token or secrets.token_urlsafe(9)
        while True:
            try:
                async with self._turns:
                    return await act[address.action](address.device, request, request_id)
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

    # ---- the actions ----

    async def _existing(self, device: str, *, fetch: bool = False) -> pb.DeviceDocument:
        if (document := await read(self._run.client, device, fetch=fetch)) is None:
            raise Rejected(404, f"No shadow exists with name: '{device}'")
        return document

    async def _get(self, device: str, *_: object) -> Json:
        document = await self._existing(device, fetch=True)
        if document.heard_ms < now_ms() - HEARD_EVERY_MS:
            await self._run.client.devices.sync(device)  # it counts as heard
        return shadows.whole(document)

    async def _update(self, device: str, request: Request, request_id: str) -> Json:
        answer, is_reminder_due = await self._store(device, request, request_id)
        if is_reminder_due and self._may_remind(device):
            await self._notices.resend(device, request.token)
        return shadows.accepted(request.state, answer.version)

    async def _store(self, device: str, request: Request, request_id: str) -> tuple[Any, bool]:
        """Returns the cluster's answer, and whether there is a delta that no change has announced."""
        state = {name: patch for name, patch in request.state.items() if patch != {}} or {"reported": {}}
        update = pb.DevicesUpdateRequest(
            device=device,
            desired=patches.dumps(state["desired"] or {}) if "desired" in state else "",
            reported=patches.dumps(state["reported"] or {}) if "reported" in state else "",
            replace_paths=[name for name, patch in state.items() if patch is None],
            sequence=request.sequence if "reported" in state else 0,
            request_id=request_id,
            first_attempt=request.token is None,  # the device cannot repeat it, so no receipt is needed
        )
        self._notices.expect(device, request_id, request.token)
        while True:
            before = await read(self._run.client, device) or pb.DeviceDocument(delta="{}")
            if answer := await self._write("Update", update, request, before.version):
                return answer, answer.version == before.version and before.delta != "{}"

    async def _delete(self, device: str, request: Request, _: str) -> Json:
        while True:
            before = await self._existing(device)
            self._notices.expect_deletion(device, before.version)
            deletion = pb.DevicesDeleteRequest(device=device, created_ms=before.created_ms)
            if await self._write("Delete", deletion, request, before.version):
                return {"version": before.version}

    async def _sync(self, device: str, request: Request, request_id: str) -> Json:
        sync = pb.DevicesSyncRequest(device=device, since=request.since)
        methods.check_request(sync)  # before the report is stored
        if request.state:
            await self._store(device, request, request_id)
        answer = await self._run.client.devices._call("Sync", sync, None)
        return {"patch": patches.loads(answer.patch or "{}"), "point": answer.point, "full": answer.full}

    async def _write(self, method: str, write: Any, request: Request, version: int) -> Any:
        """Returns the answer. None: the document no longer has this version, so read it again."""
        self._run.check_held()
        write.if_version = version if request.version is None else request.version
        try:
            return await self._run.client.devices._call(method, write, None)
        except ConditionFailedError as problem:
            if problem.field != "if_version" or request.version is not None:
                raise
        return None

    def _may_remind(self, device: str) -> bool:
        if self._now() >= self._reminded_at + REMINDER_S:
            self._reminded, self._reminded_at = set(), self._now()
        is_first = device not in self._reminded
        self._reminded.add(device)
        return is_first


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
