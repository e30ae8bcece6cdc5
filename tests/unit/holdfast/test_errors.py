"""Errors can be copied and pickled, and generic retry code repeats only what is safe."""

import copy
import subprocess
import sys

import pytest
from holdfast import (
    ClientUnusableError,
    Compare,
    DeadlineError,
    HoldfastError,
    Level,
    Mark,
    MarkKind,
    NoQuorumError,
    Outcome,
    Reading,
    Reason,
    RefusedError,
    Served,
    SomeFailedError,
    Step,
    UnknownOutcomeError,
    WatchPoint,
)
from holdfast.errors import error
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard

SHARD = Shard("default", KeyRange(b"", b""), 2, 1, (Replica(1, "a:1"),), 1)


def every_error() -> list[HoldfastError]:
    made = [error(reason, "why", outcome=outcome) for reason in Reason for outcome in Outcome]
    hints = {"field": "f", "retry_after_ms": 5, "leader": "a:1", "shards": (SHARD,), "revision": 7}
    made.append(error(Reason.WRONG_SHARD, "why", applied_index=3, oldest_revision=4, **hints))
    made.append(error(Reason.PREVIOUS_NOT_KEPT, "why", outcome=None))
    made.append(ClientUnusableError(Reason.STOPPED, "why"))
    made.append(SomeFailedError(Reason.BUSY, "why", outcome=Outcome.UNKNOWN, outcomes=(5, "x")))
    made[0].add_note("added later")
    return made


@pytest.mark.parametrize("way", [copy.copy, copy.deepcopy])
def test_a_copied_error_is_the_same(way):
    """Frameworks copy errors: type, message, outcome and hints stay."""
    for failure in every_error():
        again = way(failure)
        assert (type(again), str(again), again.args) == (type(failure), str(failure), failure.args)
        assert vars(again) == vars(failure)


@pytest.mark.slow
def test_errors_and_values_cross_processes():
    """Pools and task queues pickle what a call returned or raised."""
    program = """
import pickle
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from tests.unit.holdfast import test_errors as here
for value in here.VALUES:
    assert pickle.loads(pickle.dumps(value)) == value, value
for failure in here.every_error():
    again = pickle.loads(pickle.dumps(failure))
    assert (type(again), str(again), vars(again)) == (type(failure), str(failure), vars(failure)), failure
if __name__ == "__main__":
    with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool:
        caught = pool.submit(here.fail).exception()
        print(type(caught).__name__, caught.reason.name, caught.outcome.name, caught.revision, caught)
"""
    said = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True)

    assert (
        said.stdout.strip() == "ConditionFailedError CONDITION_FAILED REFUSED 7 CONDITION_FAILED: it exists"
    )


VALUES = (
    Reading(b"v", 1, 0, Served(Level.ANY, 1, 2, None)),
    Compare.exists("k"),
    Step.put("k", "v", ttl=5),
    WatchPoint(2, 7, b"", b"", "cluster"),
    Mark(MarkKind.CAUGHT_UP, b"", b""),
)


def fail() -> None:
    raise error(Reason.CONDITION_FAILED, "it exists", revision=7)


@pytest.mark.parametrize("reason", Reason)
def test_an_unknown_outcome_is_not_retried_by_retry_decorators(reason):
    """They repeat TimeoutError, ConnectionError and OSError; the write may have taken effect."""
    failure = error(reason, "why", outcome=Outcome.UNKNOWN)

    assert isinstance(failure, UnknownOutcomeError)
    assert not isinstance(failure, OSError)


def test_a_refusal_is_retried_by_retry_decorators():
    """Nothing happened, so repeating it is safe."""
    late, gone = error(Reason.DEADLINE, "why"), error(Reason.NO_QUORUM, "why")

    assert isinstance(late, DeadlineError)
    assert isinstance(late, TimeoutError)
    assert isinstance(gone, NoQuorumError)
    assert isinstance(gone, ConnectionError)
    assert isinstance(error(Reason.STOPPED, "why"), ConnectionError)
    assert not isinstance(error(Reason.INVALID, "why"), OSError)
    for failure in (late, gone):
        assert isinstance(failure, RefusedError)
        assert (str(failure), failure.errno, failure.args) == (f"{failure.reason.name}: why", None, ("why",))
