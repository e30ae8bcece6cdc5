"""Complete runs without a cluster: an imaginary server answers the operations of the generators.

It has one shard and one revision counter. Each operation takes effect at a moment within its interval. Some
get no answer. Keys expire only if they were given a time to live.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from holdfast_chaos.checkers.services.locks import HELD
from holdfast_chaos.history.record import Event, Header, Record, Type
from holdfast_chaos.plan.generator import SEEN, Generator, Request
from holdfast_chaos.plan.keyspace import PARTS
from holdfast_chaos.plan.workload_generators import ACCOUNTS, BALANCE, UNIT_KEYS, make_generator

MS = 1_000_000
# What an object holds before anybody wrote it, by the beginning of its key; else an empty list.
EMPTY: dict[str, Callable[[], Any]] = {"bank": lambda: dict.fromkeys(ACCOUNTS, BALANCE), "counter": int}


class Shard:
    """Keys with value, revision and deadline."""

    def __init__(self) -> None:
        self.keys: dict[str, tuple[Any, int, int | None]] = {}
        self.revision = 0

    def find(self, key: str, now: int) -> tuple[Any, int]:
        value, revision, deadline = self.keys.get(key, (None, 0, None))
        return (None, 0) if deadline is not None and deadline <= now else (value, revision)

    def write(self, key: str, value: Any, deadline: int | None = None) -> None:
        self.keys[key] = (value, self.revision, deadline)

    def do(self, request: Event, now: int) -> dict[str, Any]:
        """Returns the fields of the reply."""
        key = request.key or ""
        value, present = self.find(key, now)
        if request.f == "get":
            return {"value": value, "revision": present}
        if request.f in ("txn", "scan"):
            return self.unit(request, now)
        if request.f == "read":
            first = next((made() for name, made in EMPTY.items() if key.startswith(name)), [])
            return {"value": first if value is None else value}
        holds = {None: True, "absent": not present, "present": bool(present)}.get(
            request.expect, request.expect == present
        )
        if not holds:
            return {"type": Type.FAIL, "error": "CONDITION_FAILED", "revision": present}
        if request.f in ("delete", "touch") and not present:
            return {"revision": 0}
        self.revision += 1
        told: dict[str, Any] = {"revision": self.revision}
        if request.f == "delete":
            self.keys.pop(key)
        elif request.f == "touch":
            self.keys[key] = (value, present, now + (request.ttl_ms or 0) * MS)
        elif request.f == "put":
            self.write(key, request.value, now + request.ttl_ms * MS if request.ttl_ms else None)
            told["value"] = value if request.want_previous else None
        elif request.f == "transfer":
            held = value or dict.fromkeys(ACCOUNTS, BALANCE)
            source, target, amount = request.value["from"], request.value["to"], request.value["amount"]
            if held[source] < amount:
                return {"type": Type.FAIL, "error": "CONDITION_FAILED", "revision": present}
            self.write(key, {**held, source: held[source] - amount, target: held[target] + amount})
        elif isinstance(request.value, int):
            self.write(key, (value or 0) + request.value)
            told["value"] = (value or 0) + request.value
        else:
            self.write(key, [*(value or []), request.value])
        return told

    def unit(self, request: Event, now: int) -> dict[str, Any]:
        if request.f == "scan":
            found = [
                [(request.key or "") + name, *self.find((request.key or "") + name, now)]
                for name in UNIT_KEYS
            ]
            return {"value": [item for item in found if item[2]]}
        wanted = ((self.find(key, now)[1], how) for key, how in request.value.get("compares", ()))
        succeeded = all({"exists": at > 0, "absent": at == 0}.get(how, at == how) for at, how in wanted)
        results: list[list[Any]] = []
        self.revision += 1
        changed = False
        for f, key, *given in request.value.get("then" if succeeded else "otherwise", ()):
            value, present = self.find(key, now)
            if f == "get":
                results.append([present, value])
                continue
            if f == "put":
                self.write(key, given[0])
            else:
                self.keys.pop(key, None)
            results.append([self.revision if f == "put" or present else 0, None])
            changed = changed or f == "put" or present > 0
        self.revision -= not changed
        return {
            "value": {"succeeded": succeeded, "results": results},
            "revision": self.revision if changed else 0,
        }


def invoke_of(request: Request, process: int, at: int, seen: dict[tuple[int, str], int]) -> Event:
    """The event that a client writes. SEEN is replaced by a revision."""
    value, expect = (
        request.value,
        seen.get((process, request.key), 0) if request.expect == SEEN else request.expect,
    )
    if request.f == "txn":
        compares = [[key, 0 if how == SEEN else how] for key, how in request.value.get("compares", ())]
        value = {**request.value, "compares": compares}
    return Event(
        process, Type.INVOKE, request.f, at, **request._replace(value=value, expect=expect).event_fields()
    )


def hold_of(client: int) -> Event:
    """The note of a client that holds a lock after the one before it, and loses its lease."""
    times = {"from_ns": 2 * client * MS, "until_ns": (2 * client + 1) * MS}
    hold = {"client": client, "token": client, "lost": True, **times}
    return Event(0, Type.NOTE, HELD, times["until_ns"], key="lock", value=hold)


def run(workload: str, seed: int, count: int) -> Record:
    """A record of `count` operations and the final reads, from a correct server."""
    chance, shard = random.Random(seed), Shard()
    made: Generator = make_generator(workload, random.Random(seed), 6, 6)
    names, free = list(range(1, 7)), dict.fromkeys(range(1, 7), 0)
    events = [hold_of(1), hold_of(2)] if workload == "ttl" else []
    seen: dict[tuple[int, str], int] = {}
    now, step = 0, 5 * MS if workload == "ttl" else MS  # keys must be read after their time too
    final: list[Request] = []
    for n in range(count * 2):
        slot = chance.randrange(6)
        process = names[slot]
        if n >= count and not final:
            final = list(made.final())
        if n >= count + len(final) and final:
            break
        request = made.next(slot + 1, n % PARTS) if n < count else final[n - count]
        if request.f == "token":
            continue
        start = max(free[slot + 1], now - chance.randint(0, 3 * MS)) if n < count else max(free.values()) + 1
        now = max(now, start) + chance.randint(1, step)
        end = now + chance.randint(0, 3 * MS)
        invoke = invoke_of(request, process, start, seen)
        reply = shard.do(invoke, now)
        events.append(invoke)
        free[slot + 1] = end + 1
        if n < count and request.level is None and chance.random() < 0.02:
            made.ended_open(request)
            names[slot] = max(names) + 1
            continue
        if request.f == "get":
            seen[process, request.key] = reply["revision"]
        events.append(Event(process, f=request.f, time_ns=end, **{"type": Type.OK, **reply}))
    events.sort(key=lambda event: (event.time_ns, event.type is not Type.INVOKE))
    settings = {"accounts": list(ACCOUNTS), "balance": BALANCE, "demands": {"operations_min": count // 2}}
    header = Header("0", seed, workload, (), 1, "again", settings=settings)
    return Record(header, tuple(events), torn=False)
