"""Seeded rounds of unary calls, checked against one call after another.

    python -m tests.property.batch_runs [FIRST_SEED END]

The calls of a round start in one turn of the event loop, so every order of them is allowed. A round passes if
in one of these orders a simple store gives the same answers and makes the same changes as the shards. A call
that was refused must be left out, and one with an unknown outcome may be.

The first rounds have one call each. They show that the store gives what a node gives without batches.
"""

from __future__ import annotations

import asyncio
import copy
import itertools
import random
import sys
from collections import Counter
from dataclasses import dataclass
from typing import Any, NamedTuple

from google.protobuf.text_format import MessageToString
from holdfast._fake_store import FakeStore
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast._shared.retry import is_transient
from holdfast.errors import HoldfastError, Reason
from holdfast.types import EventKind, Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_chaos.workloads.unary_calls import request_of, result_of
from holdfast_node.access.identity import Holder
from holdfast_node.access.table import READ, WRITE
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.caller import Credentials

from tests import counted_time
from tests.property.batch_nodes import ENTRIES, RIGHTS, STEP_S, Node, Nodes
from tests.unit.holdfast_node.scripted import WALL_MS

SEEDS = 60
ROUND_SIZES = (1, 1, 1, 12, 12, 16, 16, 20)
PATIENT_S = 3.0
TIMEOUTS_S = (0.004, 0.015, 0.03, PATIENT_S, 4.0, 30.0, 30.0, 30.0)
HOUR_MS = 3_600_000
NOT_AFTER_MS = WALL_MS + 360_000
FOLDERS, NAMES = (b"a/", b"z/"), (b"1", b"1x", b"2")
KINDS = ("get", "get", "scan", "put", "put", "delete", "compare_and_set", "increment", "touch", "txn")


@dataclass
class Asked:
    """An operation, and how it ended.

    mistake: why it is refused, whatever the store holds.
    shares_error: it is a row of a call that has failed as a whole, with the reason of any of its rows.
    """

    user: str
    shard: int
    operation: pb.Operation
    timeout_s: float
    name: pb.RequestId | None = None
    token: types.Token | None = None
    mistake: Reason | None = None
    ending: Any = None
    shares_error: bool = False

    def __str__(self) -> str:
        parts = (self.operation, self.name or "no id", self.ending, getattr(self.ending, "outcome", ""))
        texts = [MessageToString(p, as_one_line=True) if hasattr(p, "ListFields") else str(p) for p in parts]
        return " | ".join((self.user, f"{self.timeout_s:.3g} s", *texts))


class Generator:
    """Calls of all kinds for a few keys. Sequences of different sessions collide."""

    def __init__(self, rng: random.Random, nodes: Nodes) -> None:
        self._rng, self._nodes = rng, nodes
        self._values = itertools.count(1000, 1000)
        self._sequences = {bytes([number]) * 16: itertools.count(1) for number in (1, 2)}
        self._named: list[Asked] = []

    def round(self, size: int) -> list[list[Asked]]:
        """The operations of each call. Some rounds are mostly plain gets or puts, which share batches."""
        rng = self._rng
        crowd, timeout_s = rng.choice([None, "get", "put", "put", "put"]), rng.choice(TIMEOUTS_S)
        shard, has_names = rng.randrange(2), rng.random() < 0.25
        calls = []
        for _ in range(size):
            if crowd and rng.random() < 0.6:
                calls.append([self._plain(crowd, shard, self._user(), timeout_s * rng.uniform(1, 1.05))])
                if crowd == "put" and has_names:
                    self._name(calls[-1])
            else:
                calls.append(self._many() if rng.random() < 0.1 else [self._single()])
        return calls

    def _user(self) -> str:
        return self._rng.choice(["all", "all", "all", *RIGHTS])

    def _plain(self, kind: str, shard: int, user: str, timeout_s: float) -> Asked:
        key = FOLDERS[shard] + self._rng.choice(NAMES)
        part = {"value": b"%d" % next(self._values)} if kind == "put" else {}
        return Asked(user, shard, pb.Operation(key=key, **{kind: part}), timeout_s)

    def _many(self) -> list[Asked]:
        rng = self._rng
        kind, user, timeout_s = rng.choice(["get", "put"]), self._user(), rng.choice(TIMEOUTS_S)
        drawn = [self._plain(kind, rng.randrange(2), user, timeout_s) for _ in range(4)]
        rows = list({row.operation.key: row for row in drawn}.values())
        if kind == "put" and rng.random() < 0.4:
            self._name(rows)
        return rows

    def _single(self) -> Asked:
        rng = self._rng
        user, timeout_s = self._user(), rng.choice(TIMEOUTS_S)
        if self._named and rng.random() < 0.15:  # the repeat of a write, often in the same turn
            first = rng.choice(self._named[-4:])
            return Asked(first.user, first.shard, first.operation, timeout_s, first.name)
        shard, kind = rng.randrange(2), rng.choice(KINDS)
        asked = Asked(user, shard, pb.Operation(**self._fields(shard, kind)), timeout_s)
        if kind in {"get", "scan"}:
            if getattr(asked.operation, kind).level == types.LEVEL_SESSION:
                self._give_token(asked)
        elif kind == "put" and rng.random() < 0.1:
            asked.operation.put.ttl_ms, asked.mistake = 1, Reason.INVALID
        elif rng.random() < 0.4:
            self._name([asked])
        return asked

    def _name(self, rows: list[Asked]) -> None:
        session, sequences = self._rng.choice(list(self._sequences.items()))
        for row in rows:
            row.name = pb.RequestId(session=session, sequence=next(sequences), not_after_ms=NOT_AFTER_MS)
        self._named += rows

    def _give_token(self, asked: Asked) -> None:
        entry, cluster_id = ENTRIES[asked.shard], self._rng.choice(["test", "test", "another"])
        start, end = entry.span()
        seen = types.TokenEntry(start=start, end=end, group=entry.group)
        asked.token = types.Token(cluster_id=cluster_id, entries=[seen])
        asked.mistake = None if cluster_id == "test" else Reason.BAD_TOKEN

    def _fields(self, shard: int, kind: str, *, is_step: bool = False) -> dict[str, Any]:
        rng = self._rng
        folder = FOLDERS[shard]
        key, prefix = folder + rng.choice(NAMES), folder + rng.choice([b"", b"1"])
        record = self._nodes.each[shard].replica.shard.state.get(key)
        revision = record.revision if record else 0
        value = rng.choice([b"%d", b"%d", b"text %d"]) % next(self._values)
        level = rng.choice([{}, {"level": "LEVEL_ANY"}, {"level": "LEVEL_SESSION"}])
        previous = {"return_previous": rng.random() < 0.3}
        match kind:
            case "get":
                return {"key": key, "get": {} if is_step else level}
            case "scan":
                return {"scan": {"range": {"prefix": prefix}, "limit": rng.randint(1, 3), **level}}
            case "put":
                how = rng.choice(
                    [{}, {}, {"ttl_ms": HOUR_MS}, {"if_absent": True}, {"if_revision": revision}]
                )
                return {"key": key, "put": {"value": value, **how, **previous}}
            case "delete" if not is_step and rng.random() < 0.3:
                return {"delete": {"range": {"prefix": prefix}}}
            case "delete":
                return {"key": key, "delete": previous}
            case "compare_and_set":
                return {"key": key, kind: {"revision": revision, "value": value}}
            case "increment":
                return {"key": key, kind: {"by": rng.randint(1, 9)}}
            case "touch":
                return {"key": key, kind: {"ttl_ms": rng.choice([0, HOUR_MS])}}
        steps = rng.choices(["get", "put", "delete", "increment"], k=3)
        first, *others = (self._fields(shard, step, is_step=True) for step in steps)
        compares = [{"key": key, "revision": revision}]
        return {"txn": {"compares": compares, "then": others, "otherwise": [first]}}


def is_permitted(user: str, operation: Any) -> bool:
    kind = operation.WhichOneof("kind")
    part, rights = getattr(operation, kind), RIGHTS[user]
    if kind == "txn":
        compared = [pb.Operation(key=compare.key, get={}) for compare in part.compares]
        return all(is_permitted(user, step) for step in (*compared, *part.then, *part.otherwise))
    needs = {
        READ: kind in {"get", "scan", "increment"} or getattr(part, "return_previous", False),
        WRITE: kind not in {"get", "scan"},
    }
    key = operation.key or part.range.prefix
    return all(key.startswith(tuple(rights[each])) for each, is_needed in needs.items() if is_needed)


# ---- one call after another ------------------------------------------------------------------------------


class Model(NamedTuple):
    """One shard. named: the results of writes with a request id."""

    store: FakeStore
    named: dict[bytes, Any]

    def after(self, asked: Asked) -> tuple[Model, Any]:
        """The next model, or this one if the call changes nothing; and the call's answer."""
        name = asked.name.SerializeToString() if asked.name else b""
        if name in self.named:
            return self, self.named[name]
        store = copy.copy(self.store)
        store.keys, store.events = dict(store.keys), list(store.events)
        result = store.apply(asked.operation, WALL_MS)
        if result.HasField("error"):
            return self, comparable(wire.failure(result.error, result.revision))
        answer = comparable(result)
        if name:
            return Model(store, self.named | {name: answer}), answer
        return (self if store.revision == self.store.revision else Model(store, self.named)), answer


def comparable(ending: pb.Result | HoldfastError) -> Any:
    """Leaves out the text of an error, and how long a key has left to live."""
    if isinstance(ending, HoldfastError):
        return ending.reason, ending.revision
    for part in (ending, *ending.page.items, *ending.txn.results):
        part.ttl_ms = min(part.ttl_ms, 1)
    return ending


def changes_of(events: Any) -> list[tuple[int, bytes, bytes]]:
    """With the values. Otherwise the search would try the unknown puts of a key in every order."""
    return sorted(
        (each.revision, each.key, each.value if each.kind == EventKind.PUT else b"") for each in events
    )


def models_after(models: list[Model], calls: list[Asked], state: Any) -> list[Model]:
    """The models that fit the shard's state after the calls, in any order in which they give their answers.

    They differ in the request ids that they know: a write in doubt may be recorded without a change.
    """
    changes = changes_of(list(state.events_after(0)))
    items = [(item.key, item.value, item.revision, item.ttl_ms > 0) for item in state.scan().items]
    answers = {at: comparable(asked.ending) for at, asked in enumerate(calls) if not is_unknown(asked.ending)}
    found, seen = {}, set()
    stack = [(model, frozenset(range(len(calls)))) for model in models]
    while stack:
        model, left = stack.pop()
        store, names = model.store, repr(sorted(model.named.items()))
        place = left, store.revision, repr(store.keys), names
        if place in seen or changes_of(store.events) != [c for c in changes if c[0] <= store.revision]:
            continue
        seen.add(place)
        steps = {at: model.after(calls[at]) for at in left}
        fitting = {at: after for at, (after, answer) in steps.items() if answers.get(at, answer) == answer}
        left -= {at for at, after in fitting.items() if after is model and at in answers}
        stack += [
            (after, left - {at})
            for at, after in fitting.items()
            if after is not model and after.store.revision <= state.revision
        ]
        held = sorted((key, r.value, r.revision, r.deadline_ms > 0) for key, r in store.keys.items())
        if left.isdisjoint(answers) and (store.revision, held) == (state.revision, items):
            found[names] = model
    return list(found.values())


def is_unknown(ending: pb.Result | HoldfastError) -> bool:
    return isinstance(ending, HoldfastError) and ending.outcome is Outcome.UNKNOWN


# ---- all calls together ----------------------------------------------------------------------------------


class Made(Call):
    """A call without a port."""

    def __init__(self, node: Node, asked: Asked) -> None:
        caller = node.context.caller(Credentials(holder=Holder(asked.user)))
        super().__init__(caller, node.context.now(), asked.timeout_s)
        self.outcome: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    def finish(self, outcome: Any) -> None:
        self.outcome.set_result(outcome)
        self.end()


def request_for(rows: list[Asked]) -> tuple[str, Any]:
    first = rows[0]
    if len(rows) == 1:
        request = request_of("default", first.operation)
    elif first.operation.HasField("get"):
        request = pb.GetManyRequest(keys=[row.operation.key for row in rows])
    else:
        puts = [{"key": row.operation.key, "put": row.operation.put} for row in rows]
        request = pb.PutManyRequest(rows=puts)
    if first.name:
        request.request_id.CopyFrom(first.name)
    if first.token:
        request.token.CopyFrom(first.token)
    return rpc_of(request).name, request


async def call(node: Node, rows: list[Asked]) -> None:
    """Makes one call, and stores the ending of each of its operations."""
    (method, request), first, made = request_for(rows), rows[0], Made(node, rows[0])
    path = f"/holdfast.v1.Cache/{method}".encode()
    node.handlers.start(node.handlers.find(path), request.SerializeToString(), made)
    done, _ = await asyncio.wait([made.outcome], timeout=first.timeout_s + 2 * STEP_S)
    assert done, f"no answer in time: {first}"
    if isinstance(outcome := made.outcome.result(), StatusError):
        error = wire.failure(types.Error.FromString(dict(outcome.trailers)[wire.ERROR_METADATA]))
        for row in rows:
            row.ending, row.shares_error = error, len(rows) > 1
        return
    response = getattr(pb, f"{method}Response").FromString(outcome)
    results = response.results if len(rows) > 1 else [result_of(request, response)]
    groups = {entry.group for entry in response.header.token.entries}
    for row, result in zip(rows, results, strict=True):
        result.ClearField("sequence")
        row.ending = wire.failure(result.error, result.revision) if result.HasField("error") else result
        assert result.HasField("error") or ENTRIES[row.shard].group in groups, f"another's token: {row}"


def has_reached_its_shard(asked: Asked, *, has_faults: bool) -> bool:
    """Whether the call is to be put in order. Checks the answer of one that is not."""
    ending = asked.ending
    reason = ending.reason if isinstance(ending, HoldfastError) else None
    has_failed = reason is not None and is_transient(reason)
    if asked.timeout_s >= PATIENT_S and (has_failed or is_unknown(ending)):
        assert has_faults, f"it has failed without a fault: {asked}"
        assert reason is not Reason.DEADLINE, f"it has failed by the deadline of another call: {asked}"
    if asked.mistake is not Reason.INVALID and not is_permitted(asked.user, asked.operation):
        is_denied = reason is Reason.PERMISSION_DENIED and not is_unknown(ending)
        assert is_denied or asked.shares_error, f"not denied: {asked}"
        return False
    if asked.shares_error:
        return is_unknown(ending)
    assert reason is not Reason.PERMISSION_DENIED, f"denied in spite of its rights: {asked}"
    if asked.mistake:
        assert reason is asked.mistake or has_failed, f"not refused for its mistake: {asked}"
        return False
    return is_unknown(ending) or not has_failed


async def _run(seed: int) -> Counter[str]:
    rng, counts = random.Random(seed), Counter[str]()
    nodes = Nodes(rng, has_faults=seed % 3 > 0)
    generator, models = Generator(rng, nodes), [[Model(FakeStore(), {})] for _ in ENTRIES]
    try:
        for size in ROUND_SIZES:
            made = generator.round(size)
            await asyncio.gather(*(call(nodes.each[rng.random() < 0.15], rows) for rows in made))
            calls = [asked for rows in made for asked in rows]
            await asyncio.sleep(10 * STEP_S)  # for the writes whose calls have ended in doubt
            served = [asked for asked in calls if has_reached_its_shard(asked, has_faults=nodes.has_faults)]
            for at, node in enumerate(nodes.each):
                state, traffic = node.replica.shard.state, node.context.traffic
                models[at] = models_after(models[at], [a for a in served if a.shard == at], state)
                story = (asked for asked in calls if asked.shard == at)
                assert models[at], "\n".join(("no order explains the calls:", *map(str, story)))
                assert (traffic.in_flight_operations, traffic.in_flight_bytes) == (0, 0), "still in flight"
            for ending in (asked.ending for asked in calls):
                is_error = isinstance(ending, HoldfastError)
                counts[f"{ending.reason.name} {ending.outcome.name}" if is_error else "OK"] += 1
    finally:
        await nodes.close()
    return counts


def run(seed: int) -> Counter[str]:
    """Counts how the calls have ended. Two of three seeds have faults. Raises AssertionError."""
    before = random.getstate()
    random.seed(seed)  # the gateway's pauses
    try:
        return counted_time.run(_run(seed))
    except AssertionError as error:
        error.add_note(f"repeat with: python -m tests.property.batch_runs {seed} {seed + 1}")
        raise
    finally:
        random.setstate(before)


if __name__ == "__main__":
    seeds = range(*map(int, sys.argv[1:] or [SEEDS]))
    sys.stdout.write(f"{dict(sum(map(run, seeds), Counter()).most_common())}\n")
