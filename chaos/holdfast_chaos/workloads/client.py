"""One client of a run, which sends the generator's requests and records their outcomes.

A client has several concurrent tasks, and each is a separate process in the record. Requests
that they send at the same moment share a frame. All tasks use one session, which orders only operations that
do not overlap.

Invariants: each task has at most one operation in flight. An invoke is in the file before its request is
sent. After an unknown outcome the process is retired, and the task continues as a new process in the same
session. A client that crashes leaves its operations open, and returns as a new session with the token of the
old one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

import holdfast

from holdfast_chaos.history.operation import WRITES
from holdfast_chaos.history.outcomes import closing_type, present_revision, reason_text
from holdfast_chaos.history.record import Event, Type
from holdfast_chaos.plan.generator import SEEN, Generator, Request
from holdfast_chaos.workloads.recorder import Recorder
from holdfast_chaos.workloads.sdk_calls import Calls

TIMEOUT_S: Final = 3.0
AGAIN_S: Final = 0.1
Connect = Callable[..., Awaitable[holdfast.Client]]
SEEN_MAX: Final = 2000
"""The number of keys whose revision a client remembers for use in conditions."""


class WorkloadClient:
    """A client that runs several concurrent operations in one session and records them."""

    def __init__(
        self,
        slot: int,
        endpoints: str,
        recorder: Recorder,
        generator: Generator,
        *,
        groups_are_fixed: bool,
        fresh_number: Callable[[], int],
        in_flight: int = 1,
        timeout_s: float = TIMEOUT_S,
        connect: Connect = holdfast.connect,
    ) -> None:
        """Creates a client that does not connect until `open` is called.

        `slot` is the client's fixed number, starting at 1, and `fresh_number` returns an unused process
        number.
        """
        self._connect = connect
        self._timeout_s = timeout_s
        self.slot = slot
        self.numbers = [slot, *(fresh_number() for _ in range(in_flight - 1))]
        self.crashes = 0
        self._endpoints = endpoints
        self._recorder = recorder
        self._generator = generator
        self._groups_are_fixed = groups_are_fixed
        self._fresh_number = fresh_number
        self._seen: dict[str, int] = {}
        self._client: holdfast.Client | None = None
        self._calls: Calls | None = None
        # The calls in flight are kept in the order of their invokes, and a crash cancels them in that order.
        self._under_way: dict[asyncio.Task[dict[str, Any]], None] = {}
        self._ended_by_crash: set[asyncio.Task[dict[str, Any]]] = set()
        self._is_open = asyncio.Event()

    @property
    def session(self) -> str:
        """The name of the client's current session in the record, which changes with each crash."""
        return f"s{self.slot}" if not self.crashes else f"s{self.slot}.{self.crashes}"

    @property
    def client(self) -> holdfast.Client:
        """The SDK client, which is available only after `open`."""
        assert self._client is not None
        return self._client

    async def open(self, token: bytes | None = None) -> None:
        """Connects to the cluster, or raises HoldfastError.

        Every third client stays on gRPC, so that each run tests both gRPC and the direct path.
        """
        direct = False if self.slot % 3 == 2 else None
        self._client = await self._connect(
            self._endpoints,
            timeout_s=self._timeout_s,
            session=token,
            name=f"chaos-{self.slot}",
            direct=direct,
        )
        self._calls = Calls(self._client, groups_are_fixed=self._groups_are_fixed)
        self._is_open.set()

    async def close(self) -> None:
        if self._client is not None:
            await self._client.aclose()

    async def execute(self, request: Request, task_index: int = 0) -> bool:
        """Runs one operation, records its invoke and reply, and returns whether it succeeded."""
        await self._is_open.wait()
        invoke = self._invoke(request, task_index)
        is_write = request.f in WRITES
        assert self._calls is not None
        doing = asyncio.ensure_future(self._calls.do(invoke))
        self._under_way[doing] = None
        try:
            fields = await doing
        except asyncio.CancelledError:
            self._close(request, task_index, Type.INFO if is_write else Type.FAIL, {"error": "CRASHED"})
            if doing not in self._ended_by_crash:  # the run itself is being cancelled
                raise
            return False
        except Exception as error:  # noqa: BLE001 - every failure closes the operation
            self._failed(request, task_index, error, is_write=is_write)
            return False
        finally:
            self._under_way.pop(doing, None)
            self._ended_by_crash.discard(doing)
        self._recorder.write(
            self.numbers[task_index], Type.OK, request.f, key=request.key, **_without_none(fields)
        )
        self._remember(request, fields)
        return True

    def _invoke(self, request: Request, task_index: int) -> Event:
        value, expect = request.value, request.expect
        if expect == SEEN:
            expect = self._seen.get(request.key, 0)
            if request.f == "delete" and not expect:
                expect = None  # there is no revision for a condition
        if request.f == "txn":
            compares = [
                [key, self._seen.get(key, 0) if expected == SEEN else expected]
                for key, expected in request.value.get("compares", ())
            ]
            value = {**request.value, "compares": compares}
        return self._recorder.write(
            self.numbers[task_index],
            Type.INVOKE,
            request.f,
            **request._replace(value=value, expect=expect).event_fields(),
            session=self.session,
        )

    def _failed(self, request: Request, task_index: int, error: Exception, *, is_write: bool) -> None:
        type_ = closing_type(error, is_write=is_write)
        fields: dict[str, Any] = {"error": reason_text(error)}
        revision = present_revision(error)
        # A failed condition on several keys does not say which revision one of them has.
        if revision is not None and request.f in ("put", "delete"):
            fields["revision"] = revision
        self._close(request, task_index, type_, fields)

    def _close(self, request: Request, task_index: int, type_: Type, fields: dict[str, Any]) -> None:
        self._recorder.write(self.numbers[task_index], type_, request.f, key=request.key, **fields)
        if type_ is Type.INFO:
            self._generator.ended_open(request)
            self.numbers[task_index] = self._fresh_number()

    def _remember(self, request: Request, fields: dict[str, Any]) -> None:
        revisions: dict[str, int] = {}
        if request.f in ("get", "put"):
            revisions = {request.key: fields.get("revision") or 0}
        elif request.f == "scan":
            revisions = {key: revision for key, _, revision in fields["value"]}
        self._seen.update(revisions)
        while len(self._seen) > SEEN_MAX:
            self._seen.pop(next(iter(self._seen)))

    def merge_token(self, other: WorkloadClient) -> None:
        """Merges another client's token, so that this session sees everything that the other has seen."""
        self.client.merge_token(other.client.token)
        self._recorder.note("token", {"from": other.session, "to": self.session})

    async def crash(self) -> bool:
        """Drops the connection and starts a new session. Returns True if an operation was in flight."""
        token, before = self.client.token, self.session
        had_open_calls = bool(self._under_way)
        self._is_open.clear()
        self._ended_by_crash.update(self._under_way)
        for doing in self._under_way:
            doing.cancel()
        await self.close()
        self.crashes += 1
        self._seen.clear()
        # The new session has the old token from its first operation on, so this note must come first.
        self._recorder.note("token", {"from": before, "to": self.session})
        while True:
            try:
                await self.open(token)
            except holdfast.HoldfastError:
                await asyncio.sleep(AGAIN_S)  # no node answers at the moment
            else:
                return had_open_calls

    def __repr__(self) -> str:
        return f"<WorkloadClient {self.numbers}, session {self.session}>"


def _without_none(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}
