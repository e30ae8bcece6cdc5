"""The checkers of the chaos harness compared with a simple one.

They report only real violations, and for lists all of them.
"""

from __future__ import annotations

import random
from typing import Any

import pytest
from holdfast_chaos.checkers import append_list, bank, counter, guarantees, sets, values
from holdfast_chaos.history.operation import Operation
from holdfast_chaos.verdict import CheckResult, Verdict
from hypothesis import given
from hypothesis import strategies as st

from tests.property import register_runs
from tests.property.object_runs import ACCOUNTS, BALANCE, OBJECTS, is_explained, mutated, run

pytestmark = pytest.mark.extended


def judged(workload: str, operations: list[Operation]) -> CheckResult:
    if workload == "bank":
        return bank.check(operations, ACCOUNTS, BALANCE, overdraft=True)
    check: Any = {"append": append_list.check, "set": sets.check, "counter": counter.check}[workload]
    return check(operations)


@given(st.integers(0, 2**32), st.sampled_from(sorted(OBJECTS)))
def test_a_correct_run_is_valid(seed, workload):
    """It includes overlapping, refused and unknown writes."""
    chance = random.Random(seed)
    operations = run(chance, workload, chance.randint(1, 60), ends_with_read=True)

    assert judged(workload, operations).verdict is Verdict.VALID


@pytest.mark.parametrize("workload", sorted(OBJECTS))
def test_an_invalid_run_has_no_explanation(workload):
    """Runs with one changed event are INVALID only if no order explains them.

    For lists, always if none does.
    """
    missed = found = 0
    for seed in range(1500):
        chance = random.Random(seed)
        operations = mutated(chance, run(chance, workload, chance.randint(2, 7)))
        is_broken = judged(workload, operations).verdict is Verdict.INVALID
        explained = is_explained(operations, workload)
        assert not (is_broken and explained), f"seed {seed}: {judged(workload, operations)}"
        missed += not is_broken and not explained
        found += is_broken
        if workload == "append":
            assert is_broken or explained, f"seed {seed}: {operations}"
    assert found > 100
    assert missed <= found / 2, "a checker that looks away"


@given(st.integers(0, 2**32))
def test_registers_of_one_server_keep_values_and_guarantees(seed):
    """In a linearizable run neither values nor session guarantees are reported as violated."""
    chance = random.Random(seed)
    operations = register_runs.run(chance, chance.randint(1, 60), chance.randint(1, 6))

    assert values.check(operations).verdict is Verdict.VALID
    assert guarantees.check(operations).verdict is Verdict.VALID
