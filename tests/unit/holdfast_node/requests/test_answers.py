"""Responses of a stream: their size is limited, and values are read as late as possible."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.shardmap import ShardMap
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.op import PUT, Op
from holdfast_node.cache.results import OpResult, TxnOutcome
from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.node.shard_routing import Routing
from holdfast_node.requests import answers as module
from holdfast_node.requests import responses
from holdfast_node.requests.answers import Answers
from holdfast_node.requests.batch import Batch, Settled
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.unsent import Unsent
from holdfast_node.shard.reads import Read

from tests.unit.holdfast_node.scripted import WALL_MS, Replica1, get

KIB = limits.KIB
LARGE = 200 * KIB


class Stream:
    """The replies of one stream. The test controls the clock."""

    def __init__(self, replica: Replica1, unsent: Unsent) -> None:
        self.replica = replica
        self.woken = 0
        self.wakes = asyncio.Event()
        clock = replica.clock
        served = NodeContext(
            "c", 1, Routing(ShardMap(1, [])), Traffic(), clock.monotonic, clock.wall_ms, lambda _: ""
        )
        served.unsent = unsent
        self.answers = Answers(served, self._wake)
        self.batch = Batch(None, "default", b"", self.answers.add)

    def _wake(self) -> None:
        self.woken += 1
        self.wakes.set()

    def read(self, *keys: bytes) -> None:
        shard, now = self.replica.shard, self.replica.clock.now
        read = Read(self.batch, shard, list(map(get, keys)), Level.ANY, now + 5, self.answers.add)
        shard.reads.start(read, 0, False, now)

    def wrote(self, op: Op, result: OpResult) -> None:
        self.answers.add(Settled(self.batch, self.replica.shard, [op], [result], None, 1, 1))

    def sends(self) -> list[pb.Result] | None:
        """The results of the next response, which is not sent yet. None: there is none."""
        self.answers.release()
        return [
            pb.Result.FromString(responses.result(op.sequence, op.kind, result))
            for _, ops, results, _ in self.answers.next_response().chunks
            for op, result in zip(ops, results, strict=True)
        ] or None


def sizes(results: list[pb.Result] | None) -> list[int] | None:
    return None if results is None else [len(result.value) for result in results]


def in_a_loop(scenario: Callable[[], None]) -> None:
    async def main() -> None:
        scenario()

    asyncio.run(main())


def holder() -> Replica1:
    replica = Replica1()
    replica.put(b"large", b"x" * LARGE)
    replica.put(b"small", b"y")
    return replica


def with_a_large_response_sent(unsent: Unsent) -> Stream:
    """A stream whose twelve large results have waited for memory. Six are left."""
    stream = Stream(holder(), unsent)
    unsent.hold("another", unsent.bytes_max, stream.replica.clock.now)
    stream.read(*[b"large"] * 12)
    assert stream.sends() is None
    unsent.release("another")
    assert sizes(stream.sends()) == [LARGE] * 6
    return stream


def test_large_results_are_split_over_responses() -> None:
    """A response is built only after the previous one has been sent."""
    stream = Stream(holder(), Unsent())
    stream.read(*[b"large"] * 12)

    found = [sizes(stream.sends()) for _ in range(3)]

    assert found == [[LARGE] * 6, [LARGE] * 6, None]


def test_the_result_of_a_write_passes_a_long_line_of_large_values() -> None:
    def scenario() -> None:
        stream = Stream(holder(), Unsent())
        stream.read(*[b"large"] * 60)
        stream.wrote(Op(1, PUT, b"k"), OpResult(revision=9))

        assert [sizes(stream.sends()) for _ in range(3)] == [[LARGE] * 6, [0], [LARGE] * 6]

    in_a_loop(scenario)


def test_small_results_never_wait_for_other_readers() -> None:
    """A node whose memory for large responses is used up still sends small ones. They pass the large ones."""

    def scenario() -> None:
        replica, unsent = holder(), Unsent(LARGE)
        slow, other = Stream(replica, unsent), Stream(replica, unsent)
        slow.read(b"large")
        assert sizes(slow.sends()) == [LARGE]
        other.read(b"small", b"large", b"small")
        assert [sizes(other.sends()) for _ in range(2)] == [[1], [1]]
        assert other.sends() is None

        slow.answers.release()
        assert other.woken == 2

        assert sizes(other.sends()) == [LARGE]
        other.answers.close()
        assert (unsent.bytes, unsent.has_capacity) == (0, True)

    in_a_loop(scenario)


@pytest.mark.parametrize(
    ("later", "expected"), [(b"small", [[1], [LARGE] * 6, None]), (b"large", [[LARGE] * 6, [LARGE], None])]
)
def test_small_results_take_turns_with_large_ones_that_have_waited(later, expected) -> None:
    """All unary calls share one queue. It may have thousands of large results when memory becomes free."""

    def scenario() -> None:
        stream = with_a_large_response_sent(Unsent())
        stream.read(later)

        assert [sizes(stream.sends()) for _ in expected] == expected

    in_a_loop(scenario)


def test_only_a_few_results_at_a_time_are_found_to_be_large() -> None:
    """A scan is carried out to find its size. Thousands of them would stall the event loop."""

    async def scenario() -> None:
        stream = Stream(holder(), Unsent(0))
        for _ in range(module.DEFERRED_MAX):
            stream.read(b"large")
        stream.read(b"small")
        stream.wakes.clear()

        assert stream.sends() is None
        await stream.wakes.wait()
        assert sizes(stream.sends()) == [1]

    asyncio.run(scenario())


def test_a_small_response_does_not_use_up_the_turn_in_the_queue() -> None:
    """Otherwise a reader of both sizes would get only half of its share."""

    def scenario() -> None:
        first = with_a_large_response_sent(unsent := Unsent(LARGE))
        first.answers.release()
        second = Stream(first.replica, unsent)
        second.read(b"large")
        assert second.sends() is None
        first.read(b"small")

        assert [sizes(each.sends()) for each in (first, second, first)] == [[1], None, [LARGE] * 6]

    in_a_loop(scenario)


def test_a_read_is_not_refused_once_it_has_memory() -> None:
    """It only waits for its turn to be encoded."""

    def scenario() -> None:
        stream = with_a_large_response_sent(Unsent())
        stream.replica.clock.now += 4.9
        stream.answers._check_queue()

        assert sizes(stream.sends()) == [LARGE] * 6

    in_a_loop(scenario)


@pytest.mark.slow
def test_a_read_that_waits_too_long_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It gets BUSY before its deadline, with a random retry delay."""
    monkeypatch.setattr(module, "CHECK_S", 0.001)

    async def waited(unsent: Unsent) -> pb.Error:
        other = Stream(holder(), unsent)
        other.read(b"large")
        assert other.sends() is None
        other.replica.clock.now += 4.9
        async with asyncio.timeout(30):
            while (results := other.sends()) is None:
                other.wakes.clear()
                await other.wakes.wait()
        return results[0].error

    async def main() -> list[pb.Error]:
        unsent = Unsent(LARGE)
        slow = Stream(holder(), unsent)
        slow.read(b"large")
        slow.sends()
        return [await waited(unsent) for _ in range(20)]

    errors = asyncio.run(main())
    assert {error.reason for error in errors} == {Reason.BUSY}
    assert len({error.retry_after_ms for error in errors}) > 10


def txn(count: int, revision: int = 0) -> tuple[Op, OpResult]:
    """A transaction that has read this many values of 1 MiB."""
    steps = [pb.TxnOperation(key=b"k", get=pb.Get())]
    op = pb.Operation(sequence=5, not_after_ms=WALL_MS, txn=pb.Txn(then=steps))
    value = b"x" * limits.MIB
    outcome = TxnOutcome(True, tuple(OpResult(revision=1, value=value) for _ in range(count)))
    return decode_operation(op.SerializeToString()), OpResult(revision=revision, txn=outcome)


def test_a_large_transaction_result_has_its_own_response() -> None:
    """It may fill the whole message."""
    stream = Stream(holder(), Unsent())
    stream.read(b"small")
    stream.wrote(*txn(15))
    stream.read(b"small")

    found = [stream.sends() for _ in range(3)]

    assert [results and [result.HasField("txn") for result in results] for results in found] == [
        [False],
        [True],
        [False],
    ]


@pytest.mark.parametrize(("revision", "reason"), [(0, Reason.INVALID), (7, Reason.PREVIOUS_NOT_KEPT)])
def test_an_oversized_result_reports_whether_the_write_took_effect(revision: int, reason: Reason) -> None:
    """If the transaction has changed nothing, it is refused. Otherwise only its result is missing."""
    stream = Stream(holder(), Unsent())
    stream.wrote(*txn(17, revision))

    results = stream.sends()

    assert results is not None
    assert results[0].error.reason == reason
    assert str(limits.ANSWER_BYTES_MAX) in results[0].error.message


def test_a_repeated_read_only_transaction_is_not_called_a_write() -> None:
    """The stored message for repeated writes would be wrong for it."""
    op, _ = txn(1)
    told = module._client_result(
        op, OpResult(int(Reason.PREVIOUS_NOT_KEPT), message="the write took effect"), 0
    )
    assert isinstance(told, HoldfastError)
    assert "changed nothing" in told.message
