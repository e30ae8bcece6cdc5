"""Generated requests: repeatable, with unique values, at every level, and limited per key."""

from __future__ import annotations

import json
import os
import random
import subprocess
import sys
from collections import Counter

import pytest
from holdfast_chaos.history.key_access import puts_of
from holdfast_chaos.plan.generator import SEEN, Request
from holdfast_chaos.plan.key_rotation import OPEN_MAX, OPERATIONS_MAX
from holdfast_chaos.plan.keyspace import PARTS, splits
from holdfast_chaos.plan.workload_generators import DEVICES, GENERATORS, UNIT_KEYS, make_generator

from tests.unit.holdfast_chaos.records import Script

pytestmark = pytest.mark.extended

PROCESSES = 8


def asked(workload: str, count: int = 3000, seed: int = 1) -> list[Request]:
    made = make_generator(workload, random.Random(seed), PROCESSES, 3 * PROCESSES)
    return [made.next(1 + n % PROCESSES, n % PARTS) for n in range(count)]


@pytest.mark.parametrize("workload", sorted(GENERATORS))
def test_the_same_seed_gives_the_same_requests(workload):
    """Another seed gives other ones."""
    assert asked(workload) == asked(workload)
    assert asked(workload) != asked(workload, seed=2)


def test_requests_do_not_depend_on_the_hash_seed():
    """Every PYTHONHASHSEED gives the same ones."""
    program = (
        "import random, json\n"
        "from holdfast_chaos.plan.workload_generators import GENERATORS, make_generator\n"
        "made = {w: make_generator(w, random.Random(3), 4, 8) for w in sorted(GENERATORS)}\n"
        "print(json.dumps({w: [g.next(1 + n % 4, n % 3) for n in range(200)] for w, g in made.items()}))"
    )
    outputs = {
        subprocess.run(
            [sys.executable, "-c", program], check=True, capture_output=True, text=True, timeout=60,
            env={**os.environ, "PYTHONHASHSEED": seed},
        ).stdout
        for seed in ("0", "1", "2")
    }  # fmt: skip

    assert len(outputs) == 1
    assert set(json.loads(outputs.pop())) == set(GENERATORS)


@pytest.mark.parametrize("workload", sorted(GENERATORS))
def test_a_value_is_written_once(workload):
    """So a read shows which write it saw. Amounts of counters and banks may repeat."""
    values = Counter()
    for request in asked(workload):
        if request.f in ("append", "add") and isinstance(request.value, str):
            values[request.value] += 1
        if request.f in ("put", "txn"):
            (operation,) = Script().op(request.f, request.value, key=request.key, at=(0, None)).operations
            values.update(value for _, value in puts_of(operation))

    assert workload in ("counter", "bank") or values
    assert all(count == 1 for count in values.values())


@pytest.mark.parametrize("workload", sorted(set(GENERATORS) - {"txn", "ttl"}))
def test_reads_use_every_level(workload):
    """Only BOUNDED reads have a bound."""
    reads = [request for request in asked(workload) if request.level]

    assert {request.level for request in reads} == {"LINEARIZABLE", "SESSION", "BOUNDED", "ANY"}
    assert all((request.bound_ms is not None) == (request.level == "BOUNDED") for request in reads)


@pytest.mark.parametrize("workload", ["register", "session", "txn"])
def test_operations_per_key_are_limited(workload):
    """Also the writes of unknown outcome, so that each key can be checked."""
    made = make_generator(workload, random.Random(1), PROCESSES, 3 * PROCESSES)
    used: Counter[str] = Counter()
    left_open: Counter[str] = Counter()
    for n in range(5000):
        request = made.next(1 + n % PROCESSES, n % PARTS)
        used[request.key] += 1
        if request.f in ("put", "delete", "txn") and n % 10 == 0:
            left_open[request.key] += 1
            made.ended_open(request)
    del used[""]

    assert max(used.values()) <= OPERATIONS_MAX
    assert max(left_open.values()) <= OPEN_MAX


@pytest.mark.parametrize("workload", sorted(GENERATORS))
def test_the_final_reads_cover_every_object(workload):
    """At LINEARIZABLE."""
    made = make_generator(workload, random.Random(1), PROCESSES, 3 * PROCESSES)
    used = {made.next(1, n % PARTS).key for n in range(2000)} - {"", "w/"}
    final = made.final()

    assert used <= {request.key for request in final}
    assert {request.level for request in final} == {"LINEARIZABLE"}


def test_the_quiet_part_gets_no_request_of_the_generator():
    """Steady writes would hide a replica whose idea of the time lags."""
    assert {request.key[:5] for request in asked("ttl")} == {"ttl/1", "ttl/2"}


@pytest.mark.parametrize("workload", sorted(set(GENERATORS) - {"ttl"}))
def test_a_request_stays_in_its_shard(workload):
    """All its keys are in the part for which it was generated."""
    cuts = ("", *splits(workload), "~")
    made = make_generator(workload, random.Random(1), PROCESSES, 3 * PROCESSES)
    for n in range(3000):
        request = made.next(1, n % PARTS)
        keys = (
            [step[1] for step in request.value["then"]]
            if request.f == "txn"
            else [request.key or cuts[n % PARTS]]
        )
        assert all(cuts[n % PARTS] <= key < cuts[n % PARTS + 1] for key in keys)


def test_registers_are_written_with_every_condition():
    """None, the last known revision, absent and present; with the previous value; and deletes."""
    requests = asked("register")

    assert {request.expect for request in requests if request.f == "put"} == {None, SEEN, "absent", "present"}
    assert {request.expect for request in requests if request.f == "delete"} == {None, SEEN}
    assert any(request.want_previous for request in requests)


def test_some_clients_of_registers_only_read():
    """They may stay connected to a leader that was cut off. A client that writes finds the new one."""
    made = make_generator("register", random.Random(1), PROCESSES, 3 * PROCESSES)
    requests = [(client, made.next(client, 0).f) for client in range(1, 1 + PROCESSES) for _ in range(200)]

    assert {client for client, _ in requests} - {client for client, f in requests if f != "get"} == {3, 6}


def test_a_transaction_uses_a_key_once():
    """So a revision of a key has one value."""
    for request in asked("txn"):
        for branch in ("then", "otherwise") if request.f == "txn" else ():
            names = [step[1] for step in request.value[branch]]
            assert len(names) == len(set(names)) <= len(UNIT_KEYS)


def test_some_devices_are_requested_often_and_in_bursts():
    """A burst is about one device."""
    requests = asked("device", 20_000)
    devices = Counter(request.key.split("/")[1] for request in requests)
    most = sum(count for _, count in devices.most_common(len(devices) // 10))

    assert len(devices) > DEVICES // 2
    assert most > len(requests) / 3
    assert sum(request.in_burst for request in requests) > len(requests) / 10


def test_a_key_with_a_time_to_live_is_written_once():
    """Otherwise it would be uncertain what a read must show."""
    assert max(Counter(request.key for request in asked("ttl") if request.f == "put").values()) == 1


def test_sessions_exchange_tokens():
    """The requesting client receives the token of any client."""
    handed = [request for request in asked("session") if request.f == "token"]

    assert handed
    assert all(1 <= request.value["from"] <= PROCESSES for request in handed)
