"""Which plans a log accepts, and the frozen state after a seal."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast_node import limits
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.commands import UnknownEntryError
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.results import OpResult
from holdfast_node.cache.seal import OtherSource, Seal, Sealed, Target
from holdfast_node.cache.state import State
from holdfast_node.v1 import command_pb2 as stored

from tests.entries import SESSION, STAMP, apply, batch, copy_of, operation, put

TARGET = Target(8, b"", b"", (1, 2, 3))


def problem_of(state: State, entry: bytes, place: tuple[int, int] = (9, 2)) -> str:
    """Applies an entry about a plan. Returns '' or why it was refused."""
    ((result,),) = state.apply(entry, None, place)
    assert (result.error == Reason.CONDITION_FAILED) == bool(result.message)
    return result.message


def seal(state: State, plan: int = 5, decides: bool = True, place: tuple[int, int] = (9, 2)) -> str:
    return problem_of(state, commands.encode_seal(STAMP, Seal(plan, decides, (TARGET,))), place)


def abort(state: State, plan: int) -> str:
    return problem_of(state, commands.encode_abort(STAMP, plan))


def unseal(state: State, plan: int) -> str:
    return problem_of(state, commands.encode_unseal(STAMP, plan))


def test_a_seal_is_recorded_with_its_log_position() -> None:
    """The state has the plan, the position of the entry, and the targets."""
    state = State()
    others = (OtherSource(3, 70, 1),)
    entry = commands.encode_seal(STAMP, Seal(5, True, (TARGET,), others))

    assert problem_of(state, entry, (9, 2)) == ""

    assert state.sealed == Sealed(5, True, 9, 2, (TARGET,), others)
    assert state.stamp_ms == STAMP, "targets begin at the seal's own time"
    assert repr(state).endswith(" sealed>")


def test_a_repeated_seal_changes_nothing() -> None:
    """A second Seal of the plan succeeds, and the position of the first remains."""
    state = State()
    seal(state, place=(9, 2))
    digest = state.digest()

    assert seal(state, place=(11, 3)) == ""

    assert state.digest() == digest
    assert state.sealed is not None
    assert state.sealed.index == 9


def test_two_plans_never_both_seal() -> None:
    state = State()
    seal(state, 5)
    assert "plan 5" in seal(state, 6)
    assert state.sealed is not None
    assert state.sealed.plan == 5


@pytest.mark.parametrize("plan", [4, 5])
def test_an_aborted_plan_never_seals(plan: int) -> None:
    """A Seal at or below the highest aborted plan is refused; the next plan can seal."""
    state = State()
    assert abort(state, 5) == ""
    assert "aborted plans up to 5" in seal(state, plan)
    assert (state.sealed, state.max_aborted_plan) == (None, 5)
    assert seal(state, 6) == ""


def test_the_first_applied_command_wins() -> None:
    """An Abort after the plan's own Seal is refused and aborts nothing."""
    state = State()
    seal(state, 5)
    assert "sealed by plan 5" in abort(state, 5)
    assert (state.max_aborted_plan, state.sealed is not None) == (0, True)


def test_the_highest_aborted_plan_never_decreases() -> None:
    """Aborts of earlier plans do not change it. An Abort of another plan raises it even in a sealed state."""
    state = State()
    abort(state, 5)
    abort(state, 3)
    assert state.max_aborted_plan == 5
    seal(state, 6)
    assert abort(state, 9) == ""
    assert state.max_aborted_plan == 9


def test_only_a_seal_that_does_not_decide_is_lifted() -> None:
    """Unseal lifts it and aborts its plan. A seal that decides remains."""
    undecided, decided = State(), State()
    seal(undecided, 5, decides=False)
    seal(decided, 5, decides=True)

    assert unseal(undecided, 5) == ""
    assert "has decided" in unseal(decided, 5)

    assert (undecided.sealed, undecided.max_aborted_plan) == (None, 5)
    assert put(undecided, b"a").error == 0
    assert decided.sealed is not None
    assert decided.max_aborted_plan == 0


def test_an_unseal_without_a_seal_aborts_the_plan() -> None:
    """It may arrive before the Seal that it lifts. The seal of another plan remains."""
    state = State()
    assert unseal(state, 5) == ""
    assert seal(state, 5, decides=False) != ""
    seal(state, 6, decides=False)
    assert unseal(state, 5) == ""
    assert state.sealed is not None


@pytest.mark.parametrize("decides", [True, False])
def test_nothing_changes_after_a_seal(decides: bool) -> None:
    """No later entry changes the time, keys, sessions or digest."""
    state = State(Policy(1000))
    put(state, b"old", bytes(800), ttl_ms=50)
    apply(state, operation("put", b"n", 1), session=SESSION)
    seal(state, decides=decides)
    digest, stats = state.digest(), state.stats()
    later = STAMP + 60 * 60_000
    for entry in (
        commands.encode_expire(later),
        commands.encode_evict(later),
        commands.encode_touch(later, [b"old"]),
        commands.encode_policy(later, Policy(10)),
    ):
        assert state.apply(entry) == []
        assert (state.digest(), state.stats()) == (digest, stats)
    entry = batch(operation("put", b"x", 2, later), b"\xff", stamp=later, session=SESSION, answered_below=2)

    ((write, malformed),) = state.apply(entry)

    assert write == malformed
    assert write.error == (Reason.WRONG_SHARD if decides else Reason.BUSY)
    assert write.retry_after_ms == (0 if decides else 20)
    assert (state.digest(), state.stats()) == (digest, stats)
    assert copy_of(state).digest() == digest


def test_every_operation_of_every_run_is_answered() -> None:
    """The results of a refused batch have the shape of an applied one."""
    state = State()
    seal(state)
    runs = [commands.Run(SESSION, 0, [b"1", b"2"]), commands.Run(b"", 0, []), commands.Run(b"", 0, [b"3"])]
    results = state.apply(commands.encode_batch(STAMP, runs))
    assert [[type(result) for result in run] for run in results] == [[OpResult, OpResult], [], [OpResult]]


def test_a_sealed_state_needs_no_leader_tasks() -> None:
    """It has nothing to expire, evict or sample until an Unseal."""
    state = State(Policy(100))
    put(state, b"a", bytes(20), ttl_ms=50)
    state.apply(commands.encode_policy(STAMP, Policy(50)))
    wanted = state.over_budget(), state.wants_touch(), state.next_deadline()
    assert wanted == (True, True, STAMP + 50)

    seal(state, decides=False)

    frozen = state.over_budget(), state.wants_touch(), state.next_deadline()
    assert frozen == (False, False, None)
    unseal(state, 5)
    assert state.next_deadline() == STAMP + 50


def test_a_restored_state_has_the_seal_and_the_aborted_plans() -> None:
    """Snapshots and the digest contain both."""
    state = State()
    digests = {state.digest()}
    abort(state, 3)
    digests.add(state.digest())
    seal(state, 5, place=(9, 2))
    digests.add(state.digest())

    twin = copy_of(state)

    assert len(digests) == 3
    assert (twin.sealed, twin.max_aborted_plan, twin.digest()) == (state.sealed, 3, state.digest())


def test_an_unknown_entry_stops_a_sealed_replica_too() -> None:
    """A newer release may use such an entry to lift the seal."""
    state = State()
    seal(state)
    with pytest.raises(UnknownEntryError):
        state.apply(b"\x63\x01" + bytes(8))


WRONG = {
    "plan 0": Seal(0, True, (TARGET,)),
    "no target": Seal(5, True, ()),
    "too many targets": Seal(5, True, (TARGET,) * (limits.SEAL_TARGETS_MAX + 1)),
    "one group twice": Seal(5, True, (TARGET, TARGET)),
    "a target that is a source": Seal(5, True, (TARGET,), (OtherSource(8, 1, 1),)),
    "others without a decision": Seal(5, False, (TARGET,), (OtherSource(3, 1, 1),)),
    "too many sources": Seal(5, True, (TARGET,), tuple(OtherSource(i, 1, 1) for i in range(20, 36))),
    "group 0": Seal(5, True, (TARGET._replace(group=0),)),
    "an empty range": Seal(5, True, (TARGET._replace(start=b"b", end=b"b"),)),
    "a long bound": Seal(5, True, (TARGET._replace(end=bytes(1025)),)),
    "no replica": Seal(5, True, (TARGET._replace(replicas=()),)),
    "too many replicas": Seal(5, True, (TARGET._replace(replicas=tuple(range(1, 18))),)),
    "a replica twice": Seal(5, True, (TARGET._replace(replicas=(1, 1)),)),
    "node 0": Seal(5, True, (TARGET._replace(replicas=(0,)),)),
}


@pytest.mark.parametrize("name", WRONG)
def test_an_invalid_seal_is_not_encoded_or_decoded(name: str) -> None:
    """A replica that finds one stops."""
    with pytest.raises(ValueError, match=r".+"):
        commands.encode_seal(STAMP, WRONG[name])
    payload = commands.seal_message(WRONG[name]).SerializeToString()
    with pytest.raises(UnknownEntryError):
        State().apply(b"\x06\x01" + STAMP.to_bytes(8, "little") + payload)


@pytest.mark.parametrize("kind", [commands.ABORT, commands.UNSEAL])
def test_an_entry_about_no_plan_is_unknown(kind: int) -> None:
    """Plans are numbered from 1."""
    head = bytes((kind, 1)) + STAMP.to_bytes(8, "little")
    for payload in (b"", stored.Abort(plan=0).SerializeToString(), b"\xff"):
        with pytest.raises(UnknownEntryError):
            State().apply(head + payload)
