"""The pacing of writes with idempotency keys, with record_budget.py, on a table of 1/32 of the real size."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.types import Outcome
from holdfast_node import limits
from holdfast_node.cache.encoding.commands import encode_level
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.requests.request import BATCH_OPERATIONS_MAX
from holdfast_node.shard import keyed_pacer, record_budget
from holdfast_node.status.session_tables import session_table_problems

from tests.unit.holdfast_node.scripted import WALL_MS, Replica1, put

TABLE_BYTES = limits.MIB
RECORDS = TABLE_BYTES // limits.REPEAT_RECORD_BYTES
CEILING_PER_S = RECORDS / record_budget.RECORD_S
STEP_S = 0.1
LARGE = {"value": b"v" * 1000, "return_previous": True}
_sequences = itertools.count(1)


@pytest.fixture(autouse=True)
def small_table(monkeypatch):
    monkeypatch.setattr(limits, "IDEMPOTENCY_TABLE_BYTES_MAX", TABLE_BYTES)
    monkeypatch.setattr(record_budget, "TABLE_BYTES", TABLE_BYTES)


def leader() -> Replica1:
    replica = Replica1()
    replica.put(b"first")
    replica.shard.state.apply(encode_level(WALL_MS, 5))
    return replica


def successor(replica: Replica1) -> Replica1:
    """A leader that has only the state of this one, as after an election or a split.

    Its first stamp jumps ahead as after an outage, which does not age the records.
    """
    other = Replica1(state=replica.shard.state)
    other.clock.now = replica.clock.now
    other.turn()
    return other


def send(replica: Replica1, rows: int = 1, *, user: int = 0, timeout: float = 10, **fields) -> list:
    """One frame. The list gets its outcome."""
    stamp_ms = replica.stamp_ms()
    operations = [put(b"k", sequence=next(_sequences), stamp_ms=stamp_ms, **fields) for _ in range(rows)]
    return replica.write(*operations, session=IDEMPOTENT + user.to_bytes(8), timeout=timeout)


def step(replica: Replica1, seconds: float = STEP_S) -> None:
    replica.turn(seconds)
    replica.group.committed()


def outcome_of(told: list) -> str:
    if not told:
        return "waiting"
    [(outcome, _)] = told
    if isinstance(outcome, HoldfastError):
        return "refused"
    return "failed in the log" if any(result.error for result in outcome) else "written"


class Load:
    """A caller that keeps so many frames in flight."""

    def __init__(self, frames: int, rows: int, **fields) -> None:
        self._send: Callable[[Replica1], list] = lambda replica: send(replica, rows, **fields)
        self._rows = rows
        self._frames = frames
        self._in_flight: list[list] = []
        self.rows: Counter[str] = Counter()

    def go_on(self, replica: Replica1) -> None:
        for told in filter(None, self._in_flight):
            self.rows[outcome_of(told)] += self._rows
        self._in_flight = [told for told in self._in_flight if not told]
        self._in_flight += [self._send(replica) for _ in range(self._frames - len(self._in_flight))]


def run(replica: Replica1, seconds: float, *loads: Load) -> None:
    for _ in range(round(seconds / STEP_S)):
        for load in loads:
            load.go_on(replica)
        step(replica)


def single_writes(replica: Replica1, seconds: int, *loads: Load, **fields) -> set[str]:
    """What has become of a write after half a second, tried once in each second."""
    outcomes = set()
    for _ in range(seconds):
        told = send(replica, **fields)
        run(replica, 0.5, *loads)
        outcomes.add(outcome_of(told))
        run(replica, 0.5, *loads)
    return outcomes


def slowed() -> Replica1:
    """A leader whose credit a burst has just used up."""
    replica = leader()
    outcome = "written"
    while outcome == "written":
        told = send(replica, 8, timeout=0.01)
        step(replica, 0)
        outcome = outcome_of(told)
    step(replica, keyed_pacer.TICK_S)  # the last frame is refused
    return replica


def fill_with_request_ids(replica: Replica1) -> None:
    """As a caller does that never raises its mark."""
    replica.write(*(put(b"k", sequence=n + 1) for n in range(RECORDS)), session=bytes(16))
    step(replica)


def problems(replica: Replica1) -> dict[str, list[str]]:
    return {kind: texts for kind, texts in session_table_problems(1, [replica.shard]).items() if texts}


def test_the_largest_batch_leaves_no_debt_that_other_callers_would_wait_for(monkeypatch) -> None:
    monkeypatch.undo()
    largest = BATCH_OPERATIONS_MAX * (limits.REPEAT_RECORD_BYTES + limits.REPEAT_VALUE_BYTES_MAX)
    floor_bytes_per_s = record_budget.TABLE_BYTES / 2 / record_budget.RECORD_S

    assert largest + limits.REPEAT_SESSION_BYTES <= record_budget.SAVED_S * floor_bytes_per_s


def test_a_burst_may_take_about_half_of_the_table_at_once() -> None:
    assert slowed().shard.state.sessions.byte_count == pytest.approx(TABLE_BYTES / 2, rel=0.03)


@pytest.mark.slow
@pytest.mark.parametrize(
    "heavy",
    [{"frames": 10, "rows": 8}, {"frames": 15, "rows": 1, **LARGE}, {"frames": 80, "rows": 1, "user": 1}],
    ids=["many rows", "large answers", "single writes of another user"],
)
def test_a_heavy_caller_is_slowed_and_blocks_no_other(heavy) -> None:
    """For longer than its records live. It loses no write, and can use the whole table."""
    replica, load, fullest = leader(), Load(**heavy), 0
    for _ in range(23):
        assert single_writes(replica, 5, load) == {"written"}
        fullest = max(fullest, replica.shard.state.sessions.byte_count)

    assert set(load.rows) == {"written"}
    assert 0.9 * TABLE_BYTES < fullest < TABLE_BYTES


@pytest.mark.slow
@pytest.mark.parametrize(("changes_leader", "share"), [(False, 0.95), (True, 0.9)])
def test_a_steady_caller_near_the_ceiling_never_waits(changes_leader, share) -> None:
    """A new leader reads the ages from samples, which in this small table are over a second apart."""
    replica, rows = leader(), round(share * CEILING_PER_S / 2)
    for half_second in range(2 * 130):
        if changes_leader and half_second % 100 == 99:
            replica = successor(replica)
        told = send(replica, rows)
        step(replica, 0)
        assert outcome_of(told) == "written", half_second
        step(replica, 0.5)


@pytest.mark.slow
@pytest.mark.parametrize("fields", [{"rows": 8}, {"rows": 1, **LARGE}], ids=["many rows", "large answers"])
def test_a_new_leader_grants_no_second_burst(fields) -> None:
    replica = leader()
    run(replica, 20, Load(10, **fields))
    replica = successor(replica)

    assert single_writes(replica, 30, Load(10, **fields)) == {"written"}
    assert replica.shard.state.sessions.byte_count < 0.8 * TABLE_BYTES


@pytest.mark.slow
def test_the_expired_records_of_a_user_who_has_stopped_block_no_other() -> None:
    """`apply` alone would keep them all until the last one has expired."""
    replica, load = leader(), Load(5, 8, user=2)
    run(replica, 100, Load(5, 8, user=1))
    run(replica, 20, load)

    assert set(load.rows) == {"written"}
    assert load.rows["written"] > RECORDS / 2


@pytest.mark.slow
def test_users_and_sizes_share_the_rate_equally() -> None:
    replica = slowed()
    loads = [Load(20, 1), Load(2, 8), Load(4, 8, user=1)]
    run(replica, 30, *loads)

    assert [load.rows["written"] for load in loads] == pytest.approx([30 * CEILING_PER_S / 6] * 3, rel=0.15)


def test_many_small_callers_are_served_in_the_order_of_their_arrival() -> None:
    """Equal parts of the credit would be too small for each of them. The rest is refused in time."""
    replica = slowed()
    frames = [send(replica, user=user) for user in range(1, 201)]
    run(replica, 5.2)

    served = [outcome_of(told) for told in frames].count("written")
    assert served >= 30
    assert [outcome_of(told) for told in frames] == ["written"] * served + ["refused"] * (200 - served)


@pytest.mark.slow
def test_a_short_timeout_write_overtakes_long_timeout_writes_in_its_lane() -> None:
    assert single_writes(slowed(), 3, Load(80, 1), timeout=2) == {"written"}


def test_a_write_that_gets_no_turn_is_refused_and_never_proposed() -> None:
    replica = slowed()
    frames = [send(replica, 8, timeout=2) for _ in range(10)]
    revision = replica.shard.state.revision
    run(replica, 1.2)
    [(refusal, _)] = frames[-1]
    run(replica, 5)

    assert (refusal.reason, refusal.outcome) == (Reason.BUSY, Outcome.REFUSED)
    assert refusal.retry_after_ms
    assert replica.shard.state.revision == revision + 8 * list(map(outcome_of, frames)).count("written")


def test_a_flood_takes_no_place_of_another_lane_and_the_queue_has_a_limit(monkeypatch) -> None:
    monkeypatch.setattr(keyed_pacer, "WAITING_MAX", 80)
    replica = slowed()
    flood = [send(replica, 8) for _ in range(20)]
    others = [send(replica, 8, user=user) for user in range(1, 21)]

    assert list(map(outcome_of, flood)) == ["waiting"] * 10 + ["refused"] * 10
    assert list(map(outcome_of, others)) == ["waiting"] * 10 + ["refused"] * 10


@pytest.mark.slow
def test_repeats_and_request_ids_pass_even_if_there_is_no_room_for_keys() -> None:
    replica = slowed()
    fill_with_request_ids(replica)
    session = IDEMPOTENT + bytes(8)
    sequence = next(iter(replica.shard.state.sessions.table[session].applied))
    step(replica, 2)
    write = put(b"k", sequence=sequence, stamp_ms=replica.stamp_ms())
    frames = [replica.write(write, session=each) for each in (session, b"s" * 16)]
    step(replica, 0)

    assert list(map(outcome_of, frames)) == ["written"] * 2


@pytest.mark.slow
def test_failed_conditions_use_up_no_room() -> None:
    """They leave no record. A caller that polls a lock may exceed the ceiling."""
    replica = leader()
    run(replica, 0.1, Load(1, RECORDS // 10))
    for _ in range(120):
        told = send(replica, round(CEILING_PER_S), if_absent=True)
        step(replica, 0)
        assert outcome_of(told) == "failed in the log"
        step(replica, 0.5)


def test_a_deposed_leader_sends_waiting_writes_to_its_successor() -> None:
    replica = slowed()
    frames = [send(replica, 8) for _ in range(10)]
    replica.group.depose(leader=2)
    frames.append(send(replica, 8))
    step(replica, keyed_pacer.TICK_S)

    assert {outcome.reason for [(outcome, _)] in frames} == {Reason.NOT_LEADER}


@pytest.mark.slow
def test_the_leader_reports_pacing_until_it_has_ended() -> None:
    replica = slowed()
    text = "node 1 delays or refuses writes with idempotency keys in shard 7"
    assert problems(replica) == {"idempotency-rate": [text]}

    run(replica, keyed_pacer.RECENT_S + 1)
    assert problems(replica) == {}


@pytest.mark.slow
def test_the_leader_reports_a_full_table_and_what_it_refuses(monkeypatch) -> None:
    replica = leader()
    fill_with_request_ids(replica)
    assert "no room for more idempotency keys" in problems(replica)["session-table-full"][0]

    monkeypatch.setattr(limits, "REPEAT_TABLE_BYTES_MAX", TABLE_BYTES)
    assert "no room to remember writes" in problems(replica)["session-table-full"][0]

    replica.group.depose()
    assert problems(replica) == {}
