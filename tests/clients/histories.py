"""Records what all clients see of shared keys during a fault, for the checkers of the chaos harness.

Each client is one session with several hands. They put, put with a condition, and read at the levels
LINEARIZABLE and SESSION. A bare stream takes part too. A DeviceHistory does the same with devices.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import grpc
from holdfast._shared.network.endpoints import find_credentials
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_chaos.checkers import guarantees, values
from holdfast_chaos.history.operation import pair
from holdfast_chaos.history.record import Type
from holdfast_chaos.linearizability import checker
from holdfast_chaos.verdict import Verdict
from holdfast_chaos.workloads.recorder import Recorder
from holdfast_chaos.workloads.unary_calls import grpcio_channel

from tests.clients.driving import Failed

HANDS = 2
PAUSE_S = 0.3  # of a hand, after its three calls
KEYS = 4
PUTS_PER_GENERATION = 60
"""Then all clients take new keys. Each unknown outcome can double the search for an order of its key."""
DELETE_EVERY = 10  # writes of devices
SILENCE_S = 2.0
"""After this long without a result, a bare stream is left."""

Ask = Callable[..., Awaitable]
"""Makes a call of the drivers' protocol."""


class History:
    """The operations of all clients during one fault."""

    def __init__(self) -> None:
        self.is_over = False
        self._events: list = []
        self._recorder = Recorder(self._events)
        self._prefix = f"history-{uuid.uuid4().hex[:8]}/"
        self._puts = itertools.count()
        self._processes = itertools.count(1)

    async def call_in_turn(self, session: str, ask: Ask) -> None:
        """Runs the hands of one client, until `is_over`."""
        await asyncio.gather(
            *(self._hand(session, ask, random.Random(f"{session} {n}")) for n in range(HANDS))
        )

    async def _hand(self, session: str, ask: Ask, rng: random.Random) -> None:
        process = next(self._processes)
        while not self.is_over:
            number = next(self._puts)
            key = f"{self._prefix}{number // PUTS_PER_GENERATION}/{rng.randrange(KEYS)}"
            revision = await self._get(process, session, ask, key, rng.choice(("LINEARIZABLE", "SESSION")))
            expect = rng.choice((None, revision))
            if not await self._write(process, session, ask, key, f"{session} {number}", expect):
                process = next(self._processes)
            await self._get(process, session, ask, key, "SESSION")
            await asyncio.sleep(PAUSE_S)

    async def _get(self, process: int, session: str, ask: Ask, key: str, level: str) -> int:
        """Returns the revision, or 0."""
        self._recorder.write(process, Type.INVOKE, "get", key=key, level=level, session=session)
        try:
            found = await ask("get", key=key, level=level) or {"value": None, "revision": 0}
        except Failed as failure:
            self._recorder.write(process, Type.FAIL, "get", error=failure.reason)
            return 0
        self._recorder.write(process, Type.OK, "get", value=found["value"], revision=int(found["revision"]))
        return int(found["revision"])

    async def _write(
        self, process: int, session: str, ask: Ask, key: str, value: str, expect: int | None
    ) -> bool:
        """Returns whether the outcome is known."""
        self._recorder.write(
            process, Type.INVOKE, "put", key=key, value=value, expect=expect, session=session
        )
        condition = {} if expect is None else {"if_revision": str(expect)}
        try:
            revision = await ask("put", key=key, value=value, **condition)
        except Failed as failure:
            return self._note_failure(process, "put", failure)
        self._recorder.write(process, Type.OK, "put", revision=int(revision))
        return True

    def _note_failure(self, process: int, op: str, failure: Failed) -> bool:
        """Returns whether the outcome of the write is known."""
        is_known = failure.outcome == "REFUSED"
        self._recorder.write(process, Type.FAIL if is_known else Type.INFO, op, error=failure.reason)
        return is_known

    def writes(self, session: str) -> int:
        """Counts those that have succeeded."""
        return sum(each.is_ok and each.is_write and each.session == session for each in pair(self._events))

    def succeeded(self, session: str) -> int:
        return sum(each.is_ok and each.session == session for each in pair(self._events))

    def problems(self) -> list[str]:
        """What the checkers find. A question that they cannot decide is a problem too."""
        operations = pair(self._events)
        results = [check(operations) for check in (checker.check, values.check, guarantees.check)]
        return [
            "\n".join((f"{result.checker}: {finding.message}", *finding.story))
            for result in results
            if result.verdict is not Verdict.VALID
            for finding in result.findings
        ]


class DeviceHistory(History):
    """Each key is a device with one setting, and has the revision of `desired`. Some writes are deletes."""

    def __init__(self) -> None:
        super().__init__()
        self._writes = itertools.count(1)

    async def call_in_turn(self, session: str, ask: Ask) -> None:
        await super().call_in_turn(session, partial(_ask_about_device, ask))

    async def _write(
        self, process: int, session: str, ask: Ask, key: str, value: str, expect: int | None
    ) -> bool:
        if next(self._writes) % DELETE_EVERY:
            return await super()._write(process, session, ask, key, value, expect)
        self._recorder.write(process, Type.INVOKE, "delete", key=key, session=session)
        try:
            has_existed = await ask("delete", key=key)
        except Failed as failure:
            return self._note_failure(process, "delete", failure)
        self._recorder.write(process, Type.OK, "delete", revision=None if has_existed else 0)
        return True


async def _ask_about_device(ask: Ask, op: str, key: str, value: str = "", **options):
    """Translates a `get`, `put` or `delete` into the call on a device."""
    if op == "get":
        found = await ask("device_get", device=key, **options)
        return found and {"value": json.loads(found["desired"])["value"], "revision": found["revision"]}
    if op == "put":
        updated = await ask("device_update", device=key, desired=json.dumps({"value": value}), **options)
        return updated["revision"]
    return await ask("device_delete", device=key)


async def _each_of(queue: asyncio.Queue):
    while True:
        yield await queue.get()


class BareStream:
    """A generated stub on Cache.Stream, as the guide has it: after a break, it opens one at the next node."""

    def __init__(self, endpoints: str, namespace: str) -> None:
        credentials = find_credentials(None, endpoints)
        self._channels = [
            grpcio_channel(each, credentials and credentials()) for each in endpoints.split(",")
        ]
        self._turns = itertools.cycle(self._channels)
        self._namespace = namespace
        self._sequences = itertools.count(1)
        self._open()

    def _open(self) -> None:
        self._frames: asyncio.Queue[pb.StreamRequest] = asyncio.Queue()
        self._call = CacheStub(next(self._turns)).Stream(_each_of(self._frames))
        self._waiting: dict[int, asyncio.Future] = {}
        self._reader = asyncio.create_task(self._read(self._call, self._waiting))

    async def _read(self, call, waiting: dict[int, asyncio.Future]) -> None:
        with suppress(grpc.RpcError):
            async for response in call:
                for result in (each for answers in response.answers for each in answers.results):
                    if not (answer := waiting.pop(result.sequence)).done():
                        answer.set_result(result)

    async def ask(self, op: str, key: str, level: str = "", value: str = "", if_revision: str | None = None):
        """A `get` or `put` of the drivers' protocol."""
        operation = pb.Operation(sequence=next(self._sequences), key_text=key)
        if op == "get":
            operation.get.level = types.Level.Value(f"LEVEL_{level}")
        else:
            operation.put.CopyFrom(pb.Put(value=value.encode(), if_revision=if_revision and int(if_revision)))
        result = await self._result_of(operation)
        if result.HasField("error"):
            reason, outcome = types.Reason.Name(result.error.reason), types.Outcome.Name(result.error.outcome)
            raise Failed(
                reason.removeprefix("REASON_"), outcome.removeprefix("OUTCOME_"), result.error.message
            )
        if op == "put":
            return result.revision
        return {"value": result.value.decode(), "revision": result.revision} if result.revision else None

    async def _result_of(self, operation: pb.Operation) -> pb.Result:
        call = self._call
        answer = self._waiting[operation.sequence] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(SILENCE_S):
                self._frames.put_nowait(pb.StreamRequest(namespace=self._namespace, operations=[operation]))
                return await answer
        except TimeoutError:
            if call is self._call:
                await self._replace()
            raise Failed("STOPPED", "UNKNOWN", "the stream is silent or broken") from None

    async def _replace(self) -> None:
        call, reader = self._call, self._reader
        self._open()
        call.cancel()
        await asyncio.gather(reader, return_exceptions=True)

    async def aclose(self) -> None:
        self._call.cancel()
        await asyncio.gather(self._reader, return_exceptions=True)
        for channel in self._channels:
            await channel.close()
