"""holdfast_cli.tools.bench.plan: a plan is divided among processes, and all keys have one of its prefixes."""

from __future__ import annotations

import itertools
import random
from collections import Counter

from holdfast_cli.tools.bench import plan as bench_plan
from holdfast_cli.tools.bench.plan import Plan
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.holdfast_cli.benches import plan


def drawn(made: Plan, count: int) -> list[tuple[str, bytes]]:
    return list(itertools.islice(made.operations(random.Random(made.own_seed())), count))


@given(st.integers(1, 20), st.integers(20, 1000), st.integers(20, 1000))
def test_the_plans_of_all_processes_add_up(shares: int, callers: int, total: int) -> None:
    """Callers, operations, rate and keys are divided, without repetition or omission."""
    whole = plan(callers=callers, total=total, rate=1000.0, keys=33)
    parts = whole.split(shares)

    assert sum(part.callers for part in parts) == callers
    assert sum(part.total or 0 for part in parts) == total
    assert round(sum(part.rate or 0 for part in parts), 6) == 1000
    filled = [key for part in parts for key in part.to_fill()]
    assert sorted(filled) == [whole.key(n) for n in range(33)]
    assert sum(len(list(part.to_fill())) for part in parts) == 33


def test_a_plan_survives_a_json_round_trip() -> None:
    """Including binary prefixes."""
    sent = plan(prefixes=(b"a", b"\xff\x00"), rate=1.5, level="SESSION", ttl_ms=5, total=None, seconds=2.0)

    assert Plan.from_json(sent.to_json()) == sent


def test_every_key_is_a_prefix_and_a_number() -> None:
    """Keys for increments too, which are separate keys. All prefixes get the same number of keys."""
    made = plan(prefixes=(b"a-", b"b-"), weights={"put": 1, "increment": 1})
    operations = drawn(made, 2000)

    assert {key[:2] for _, key in operations} == {b"a-", b"b-"}
    assert all(key[2:].lstrip(b"n").isdigit() for _, key in operations)
    assert {key for kind, key in operations if kind == "put"} == {made.key(n) for n in range(10)}
    assert {key for kind, key in operations if kind == "increment"} == {made.counter(n) for n in range(10)}
    assert len(made.counter(0)) == len(b"a-") + bench_plan.NAME_BYTES


def test_keys_are_the_same_whether_built_in_advance_or_not() -> None:
    """Large key spaces are not built in advance."""
    few, many = plan(keys=bench_plan.READY_MAX), plan(keys=bench_plan.READY_MAX + 1)

    assert all(key == many.key(int(key[6:])) for _, key in drawn(many, 100) + drawn(few, 100))


def test_the_mix_is_by_weight() -> None:
    """Three gets for each put, and no operation without a weight."""
    seen = Counter(kind for kind, _ in drawn(plan(weights={"put": 1, "get": 3}), 8000))

    assert set(seen) == {"put", "get"}
    assert 2.7 < seen["get"] / seen["put"] < 3.3


def test_a_seed_gives_the_same_operations_and_processes_differ() -> None:
    """Each process has its own sequence for a seed."""
    one, other = plan(seed=5).split(2)

    assert drawn(one, 100) == drawn(plan(seed=5).split(2)[0], 100)
    assert drawn(one, 100) != drawn(other, 100)
    assert drawn(plan(zipf=0.99), 100) != drawn(plan(), 100)
