"""The workloads of the chaos harness fit its checkers: a correct server passes, a faulty one does not."""

from __future__ import annotations

import pytest
from holdfast_chaos.history.record import Type, encode_event, encode_header, read
from holdfast_chaos.plan.workload_generators import GENERATORS
from holdfast_chaos.record_check import check_record
from holdfast_chaos.verdict import Verdict, overall

from tests.property.workload_runs import run

pytestmark = pytest.mark.extended

WORKLOADS = sorted(set(GENERATORS) - {"cache", "fleet", "watch"})


@pytest.mark.parametrize("workload", WORKLOADS)
@pytest.mark.parametrize("seed", [1, 2])
def test_a_correct_server_is_valid(workload, seed):
    """For every workload, written to lines and read again, with unknown writes."""
    made = run(workload, seed, 1500)
    record = read([line + "\n" for line in (encode_header(made.header), *map(encode_event, made.events))])
    told = check_record(record)

    assert overall(told) is Verdict.VALID, told


@pytest.mark.parametrize("workload", WORKLOADS)
def test_a_server_that_loses_writes_is_invalid(workload):
    """Acknowledged writes from the middle of the run are missing in every final read."""
    other = run(workload, 1, 1500)
    forgotten = run(workload, 1, 1500)._replace(
        events=tuple(
            event._replace(type=Type.FAIL, value=None, revision=None, error="NO_QUORUM")
            if event.type is Type.OK and event.f not in ("get", "read", "scan") and 400 < at < 1200
            else event
            for at, event in enumerate(other.events)
        )
    )

    assert overall(check_record(forgotten)) is Verdict.INVALID
