"""Runs a request through the SDK, and returns the answer as fields of a reply event.

Lists, sets and banks are built from the SDK's operations. A list is one key, which is read and then written
with its revision as condition. The accounts of a bank are keys in one shard, changed together in a
transaction. Such an operation may take several attempts. An attempt whose condition failed had no effect, so
the operation is refused only if every attempt was.

Exceptions of the SDK pass through; `history/outcomes.py` interprets them.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Any, Final

import holdfast
from holdfast.client import shard_of
from holdfast.errors import ConditionFailedError, Reason, error

from holdfast_chaos.history.record import Event
from holdfast_chaos.plan.workload_generators import ACCOUNTS, BALANCE

ATTEMPTS_MAX: Final = 20
EventFields = dict[str, Any]


class Calls:
    """Translates workload requests into calls of one SDK client.

    If `groups_are_fixed` is true, shards never change, so the map shows which group responded.
    """

    def __init__(self, client: holdfast.Client, *, groups_are_fixed: bool) -> None:
        self._client = client
        self._groups_are_fixed = groups_are_fixed

    async def do(self, request: Event) -> EventFields:
        """Runs a request; returns the fields of the reply. Raises HoldfastError."""
        return await _DO[request.f](self, request)

    # ---- registers ----

    async def get(self, request: Event) -> EventFields:
        reading = await self._reading(request)
        return {"value": _text(reading.value), "revision": reading.revision, **self._served(request, reading)}

    async def put(self, request: Event) -> EventFields:
        assert request.key is not None
        expect, ttl_ms = request.expect, request.ttl_ms
        if isinstance(expect, int):
            result = await self._client.compare_and_set(request.key, expect, request.value, ttl_ms=ttl_ms)
        else:
            result = await self._client.put(
                request.key,
                request.value,
                ttl_ms=ttl_ms,
                if_absent=expect == "absent",
                if_present=expect == "present",
                return_previous=bool(request.want_previous),
            )
        return {"revision": result.revision, "value": _text(result.previous)}

    async def delete(self, request: Event) -> EventFields:
        assert request.key is not None
        expect = request.expect if isinstance(request.expect, int) else None
        result = await self._client.delete(request.key, if_revision=expect)
        return {"revision": result.revision}

    async def touch(self, request: Event) -> EventFields:
        assert request.key is not None
        return {"revision": await self._client.touch(request.key, ttl_ms=request.ttl_ms or 0)}

    # ---- numbers, lists, sets ----

    async def add(self, request: Event) -> EventFields:
        assert request.key is not None
        if not isinstance(request.value, int):
            return await self.append(request)
        result = await self._client.increment(request.key, request.value)
        return {"revision": result.revision, "value": result.value}

    async def append(self, request: Event) -> EventFields:
        assert request.key is not None
        last: ConditionFailedError | None = None
        for _ in range(ATTEMPTS_MAX):
            held = await self._client.get(request.key, level=holdfast.Level.LINEARIZABLE)
            elements = json.loads(held.value) if held.value is not None else []
            try:
                result = await self._client.compare_and_set(
                    request.key, held.revision, json.dumps([*elements, request.value])
                )
            except ConditionFailedError as exc:
                last = exc
                continue
            return {"revision": result.revision}
        raise last or error(Reason.BUSY, "there was no attempt")

    async def read(self, request: Event) -> EventFields:
        assert request.key is not None
        if request.key.startswith("bank/"):
            return await self._accounts(request)
        reading = await self._reading(request)
        empty: Any = 0 if request.key.startswith("counter/") else []
        value = empty if reading.value is None else json.loads(reading.value)
        return {"value": value, **self._served(request, reading)}

    # ---- banks, units ----

    async def _accounts(self, request: Event) -> EventFields:
        page = await self._page(request, f"{request.key}/")
        balances = {_account(item.key): int(item.value) for item in page.items}
        return {
            "value": {account: balances.get(account, BALANCE) for account in sorted({*ACCOUNTS, *balances})},
            **self._served(request, page),
        }

    async def transfer(self, request: Event) -> EventFields:
        source, target = f"{request.key}/{request.value['from']}", f"{request.key}/{request.value['to']}"
        amount = request.value["amount"]
        for _ in range(ATTEMPTS_MAX):
            keys = (source, target)
            readings = await self._client.get_many(keys, level=holdfast.Level.LINEARIZABLE)
            held = {
                key: (BALANCE if reading.value is None else int(reading.value), reading.revision)
                for key, reading in zip(keys, readings, strict=True)
            }
            if held[source][0] < amount:
                raise error(Reason.CONDITION_FAILED, "the balance is too low")
            result = await self._client.txn(
                compares=[holdfast.Compare.revision(key, at) for key, (_, at) in held.items()],
                then=[
                    holdfast.Step.put(source, str(held[source][0] - amount)),
                    holdfast.Step.put(target, str(held[target][0] + amount)),
                ],
            )
            if result.succeeded:
                return {"revision": result.revision}
        raise error(Reason.CONDITION_FAILED, "the accounts changed during every attempt")

    async def txn(self, request: Event) -> EventFields:
        compares = [_compare(key, expected) for key, expected in request.value.get("compares", ())]
        result = await self._client.txn(
            compares=compares,
            then=[_step(step) for step in request.value.get("then", ())],
            otherwise=[_step(step) for step in request.value.get("otherwise", ())],
        )
        results = [[step.revision, _text(step.value)] for step in result.results]
        return {
            "value": {"succeeded": result.succeeded, "results": results},
            "revision": result.revision,
        }

    async def scan(self, request: Event) -> EventFields:
        page = await self._page(request, request.key or "")
        items = [[item.key.decode(), _text(item.value), item.revision] for item in page.items]
        return {"value": items, **self._served(request, page)}

    # ---- helpers ----

    async def _reading(self, request: Event) -> holdfast.Reading:
        assert request.key is not None
        return await self._client.get(request.key, **_freshness(request))

    async def _page(self, request: Event, prefix: str) -> holdfast.Page:
        """Reads a unit in one page, which is consistent. Fails if a split has divided the unit."""
        page = await self._client.scan_page(prefix=prefix, **_freshness(request))
        if page.next:
            raise error(Reason.CROSS_SHARD, f"{prefix} is not in one shard")
        return page

    def _served(self, request: Event, answer: holdfast.Reading | holdfast.Page) -> EventFields:
        served = answer.served
        fields = {
            "level": served.level.name,
            "node": served.node,
            "applied_index": served.applied_index,
            "age_ms": served.age_ms,
            "by_lease": served.by_lease or None,
        }
        shard = shard_of(self._client, request.key or "") if self._groups_are_fixed else None
        if isinstance(answer, holdfast.Reading) and answer.ttl_ms:
            fields["ttl_ms"] = answer.ttl_ms
        return fields if shard is None else {**fields, "group": shard.group}


_DO: Final[dict[str, Callable[[Calls, Event], Awaitable[EventFields]]]] = {
    "get": Calls.get,
    "put": Calls.put,
    "delete": Calls.delete,
    "touch": Calls.touch,
    "add": Calls.add,
    "append": Calls.append,
    "read": Calls.read,
    "transfer": Calls.transfer,
    "txn": Calls.txn,
    "scan": Calls.scan,
}


def _freshness(request: Event) -> EventFields:
    """Returns the SDK keyword arguments for the consistency level of a read."""
    level = holdfast.Level[request.level or "LINEARIZABLE"]
    return {
        "level": level,
        "bound_ms": request.bound_ms,
        "or_linearizable": bool(request.or_linearizable),
    }


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()


def _account(key: bytes) -> str:
    return key.decode().rpartition("/")[2]


def _compare(key: str, expected: int | str) -> holdfast.Compare:
    if expected == "exists":
        return holdfast.Compare.exists(key)
    return (
        holdfast.Compare.absent(key)
        if expected == "absent"
        else holdfast.Compare.revision(key, int(expected))
    )


def _step(step: list[Any]) -> holdfast.Step:
    f, key, *given = step
    if f == "put":
        return holdfast.Step.put(key, given[0])
    if f == "increment":
        return holdfast.Step.increment(key, given[0])
    return holdfast.Step.get(key) if f == "get" else holdfast.Step.delete(key)
