"""Running many operations: how many are in flight, their deadline, and their outcomes."""

import asyncio
from itertools import groupby
from operator import itemgetter

import holdfast
import pytest
from holdfast import Outcome, PutResult, Reason, Served, SomeFailedError
from holdfast._bulk import many
from holdfast._session import session
from holdfast._shared.protocol import wire
from holdfast.errors import error
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.testing import FakeClient
from holdfast.types import Level

from tests import counted_time
from tests.unit.holdfast.scripted_node import ScriptedCluster, refusal

SERVED = Served(Level.LINEARIZABLE, 1, 1, None)


class Slow:
    """A backend that answers when the test asks for it."""

    def __init__(self):
        self.calls: list[asyncio.Future] = []
        self.given_s: list[float] = []
        self.closed = False
        self.map = ShardMap(0, ())
        self.sent = []

    def submit(self, *asked, paced, make):
        assert (paced, make) == (True, many.Call)
        if self.closed:
            raise error(Reason.STOPPED, "the client is closed")
        self.sent.append(asked[2:4])
        self.given_s.append(asked[-1])
        self.calls.append(asyncio.get_running_loop().create_future())
        return self.calls[-1]

    def answer(self, call):
        call.set_result((wire.Result(revision=1 + self.calls.index(call)), SERVED))


def asked(count):
    return [(b"k%d" % n, b"") for n in range(count)]


def put_result(answer):
    return PutResult(answer[0].revision)


async def turns(count=5):
    for _ in range(count):
        await asyncio.sleep(0)


def ten_shards():
    """A key's first digit names its shard."""
    backend, cuts = Slow(), [b"", *(b"%d" % digit for digit in range(1, 10)), b""]
    ranges, replicas = enumerate(map(KeyRange, cuts, cuts[1:], strict=False), 1), (Replica(1, "node:1"),)
    backend.map = ShardMap(1, [Shard("default", keys, group, 1, replicas, 1) for group, keys in ranges])
    return backend


def test_a_list_that_is_sorted_by_shard_keeps_its_order():
    """Otherwise a later shard that is down would hold up keys of an earlier one."""

    async def run():
        backend, given = ten_shards(), [(b"0", b"")] * 100 + [(b"1", b"")] * 2000
        task = asyncio.create_task(many.run_all(backend, "default", given, 0, 5.0, put_result))
        await turns()
        assert backend.sent == given[: many.IN_FLIGHT_MAX]
        task.cancel()

    counted_time.run(run())


def test_the_error_of_a_long_list_is_that_of_the_first_operation_that_was_sent_and_failed():
    async def run():
        backend, given = ten_shards(), [(b"%d" % (n % 10), b"") for n in range(1000)]
        task = asyncio.create_task(many.run_all(backend, "default", given, 0, 5.0, put_result))
        await turns()
        first, second, *others = backend.calls
        backend.answer(first)
        second.set_exception(error(Reason.NO_QUORUM, "the cause"))
        for call in others:
            call.set_exception(error(Reason.DEADLINE, "a consequence"))
        with pytest.raises(SomeFailedError, match="the cause") as raised:
            await task
        assert raised.value.outcomes[10].reason is Reason.NO_QUORUM

    counted_time.run(run())


def test_a_long_list_is_sent_in_runs_for_one_shard_and_answered_in_the_given_order():
    async def run():
        backend = ten_shards()
        given = [(b"%d" % (n % 10), b"%03d" % n) for n in range(1000)]
        task = asyncio.create_task(many.run_all(backend, "default", given, 0, 5.0, put_result))
        await turns()
        for call in backend.calls:
            backend.answer(call)

        assert [backend.sent[result.revision - 1] for result in await task] == given
        assert [len(list(run)) for _, run in groupby(backend.sent, itemgetter(0))] == [64] * 10 + [36] * 10
        assert sorted(backend.sent, key=itemgetter(0)) == sorted(given), "a key's writes keep their order"

    counted_time.run(run())


def test_the_number_of_calls_in_flight_is_limited():
    """A call is submitted when an earlier one has ended."""

    async def run():
        backend = Slow()
        task = asyncio.create_task(
            many.run_all(backend, "default", asked(3 * many.IN_FLIGHT_MAX), 0, 5.0, put_result)
        )
        await turns()
        before = len(backend.calls)
        backend.answer(backend.calls[0])
        await turns()
        after = len(backend.calls)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        return before, after

    assert asyncio.run(run()) == (many.IN_FLIGHT_MAX, many.IN_FLIGHT_MAX + 1)


def test_cancelling_the_caller_cancels_all_calls():
    async def run():
        backend = Slow()
        task = asyncio.create_task(many.run_all(backend, "default", asked(10), 0, 5.0, put_result))
        await turns()
        backend.answer(backend.calls[0])
        await turns()
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        return task.cancelled(), [call.cancelled() for call in backend.calls]

    assert asyncio.run(run()) == (True, [False] + [True] * 9)


def test_all_calls_have_one_deadline():
    """A call submitted later gets only the remaining time. If there is none, it is not submitted."""

    async def run():
        backend = Slow()
        count = 2 * many.IN_FLIGHT_MAX + 1
        task = asyncio.create_task(many.run_all(backend, "default", asked(count), 0, 5.0, put_result))
        for pause in (2.0, 4.0):
            await asyncio.sleep(pause)
            for call in [call for call in backend.calls if not call.done()]:
                backend.answer(call)
        with pytest.raises(SomeFailedError) as caught:
            await task
        return backend.given_s, caught.value

    given_s, failure = counted_time.run(run())
    assert (given_s[0], given_s[many.IN_FLIGHT_MAX]) == pytest.approx((5.0, 3.0))
    assert len(given_s) < 2 * many.IN_FLIGHT_MAX + 1
    assert (failure.reason, failure.outcomes[-1].outcome) == (Reason.DEADLINE, Outcome.REFUSED)
    assert len(failure.outcomes) == 2 * many.IN_FLIGHT_MAX + 1


@pytest.mark.slow
def test_each_answer_extends_the_deadline():
    """Without a timeout for the whole list, a list of any length completes while answers arrive."""

    async def run():
        backend = Slow()
        count = 4 * many.IN_FLIGHT_MAX
        task = asyncio.create_task(
            many.run_all(backend, "default", asked(count), 0, 5.0, put_result, extend_deadline=True)
        )
        while not task.done():
            await asyncio.sleep(4.0)
            for call in [call for call in backend.calls if not call.done()]:
                backend.answer(call)
            await turns()
        return len(task.result()), min(backend.given_s)

    assert counted_time.run(run()) == (4 * many.IN_FLIGHT_MAX, 5.0)


@pytest.mark.slow
def test_a_cluster_that_does_not_answer_is_reported_in_time():
    """After a call failed for lack of an answer, the deadline is not extended: a dead shard costs it only
    once.
    """

    async def run():
        backend = Slow()
        count = 4 * many.IN_FLIGHT_MAX
        task = asyncio.create_task(
            many.run_all(backend, "default", asked(count), 0, 5.0, put_result, extend_deadline=True)
        )
        while not task.done():
            await asyncio.sleep(2.0)
            for call in [call for call in backend.calls if not call.done()]:
                if backend.calls.index(call) % 2:
                    backend.answer(call)
                else:
                    call.set_exception(error(Reason.NO_QUORUM, "scripted"))
            await turns()
        return asyncio.get_running_loop().time(), task.exception()

    took_s, failure = counted_time.run(run())
    assert took_s <= 6.0
    assert failure.reason is Reason.NO_QUORUM


def test_a_read_that_waited_behind_others_is_sent_again():
    """A node may need longer than one timeout for many large values. Writes are never sent again here."""

    async def run(level):
        backend = Slow()
        task = asyncio.create_task(
            many.run_all(backend, "default", asked(3), level, 5.0, put_result, extend_deadline=True)
        )
        await asyncio.sleep(4.0)
        backend.answer(backend.calls[0])
        await asyncio.sleep(1.0)
        for call in backend.calls[1:3]:
            call.set_exception(error(Reason.DEADLINE, "scripted"))
        await turns()
        for call in backend.calls[3:]:
            backend.answer(call)
            await turns()
        for call in backend.calls[4:]:
            backend.answer(call)
        await turns()
        return len(backend.calls), (await asyncio.gather(task, return_exceptions=True))[0]

    sent, results = counted_time.run(run(int(Level.LINEARIZABLE)))
    assert (sent, len(results)) == (5, 3)
    sent, failure = counted_time.run(run(many.WRITE))
    assert (sent, failure.reason) == (3, Reason.DEADLINE)


def test_the_bytes_in_flight_are_limited():
    """Otherwise the time of a large value would pass while it waits to be sent."""

    async def run():
        backend = Slow()
        large = [(b"k", bytes(many.IN_FLIGHT_BYTES_MAX // 4))] * 9
        task = asyncio.create_task(many.run_all(backend, "default", large, 0, 5.0, put_result))
        most = 0
        while not task.done():
            await turns()
            under_way = [call for call in backend.calls if not call.done()]
            most = max(most, len(under_way))
            for call in under_way[:1]:
                backend.answer(call)
        return most, len(task.result())

    assert asyncio.run(run()) == (4, 9)


def test_closing_the_client_keeps_earlier_results():
    """Successful calls remain in the outcomes. Each other call is refused or unknown."""

    async def run():
        backend = Slow()
        task = asyncio.create_task(
            many.run_all(backend, "default", asked(many.IN_FLIGHT_MAX + 2), 0, 5.0, put_result)
        )
        await turns()
        backend.closed = True
        for call in list(backend.calls):
            backend.answer(call)
        with pytest.raises(SomeFailedError) as caught:
            await task
        return caught.value

    failure = asyncio.run(run())
    good = [each for each in failure.outcomes if isinstance(each, PutResult)]
    assert len(good) == many.IN_FLIGHT_MAX
    assert [each.reason for each in failure.outcomes[many.IN_FLIGHT_MAX :]] == [Reason.STOPPED] * 2
    assert failure.outcome is Outcome.UNKNOWN


def test_outcomes_are_in_the_order_given():
    async def run():
        async with FakeClient() as client:
            client.fail_next("put", Reason.BUSY)
            with pytest.raises(SomeFailedError) as caught:
                await client.put_many([("a", "1"), ("b", "2"), ("c", "3")])
            return caught.value, (await client.get("a")).found, (await client.get("c")).found

    failure, first, last = asyncio.run(run())
    assert [type(each).__name__ for each in failure.outcomes] == ["BusyError", "PutResult", "PutResult"]
    assert (failure.reason, failure.outcome) == (Reason.BUSY, Outcome.UNKNOWN)
    assert str(failure).startswith("BUSY: 1 of 3 operations failed; the first error: ")
    assert (first, last) == (False, True)


@pytest.mark.parametrize(
    ("outcomes", "outcome"),
    [
        ((Outcome.REFUSED, Outcome.REFUSED), Outcome.REFUSED),
        ((Outcome.REFUSED, Outcome.UNKNOWN), Outcome.UNKNOWN),
        ((Outcome.REFUSED, None), Outcome.UNKNOWN),
    ],
)
def test_a_bulk_operation_is_refused_only_if_all_its_calls_were(outcomes, outcome):
    """None means success. A call that succeeded or is in doubt makes the whole outcome unknown."""

    async def run():
        backend = Slow()
        task = asyncio.create_task(many.run_all(backend, "default", asked(len(outcomes)), 0, 5.0, put_result))
        await turns()
        for call, each in zip(backend.calls, outcomes, strict=True):
            if each is None:
                backend.answer(call)
            else:
                call.set_exception(error(Reason.DEADLINE, "scripted", outcome=each))
        await task

    with pytest.raises(SomeFailedError) as caught:
        asyncio.run(run())
    assert caught.value.outcome is outcome


@pytest.mark.parametrize(
    ("keys", "after_ms", "outcome", "failed"),
    [
        ("ab", 100, Outcome.REFUSED, 0),
        ("ab", 60_000, Outcome.REFUSED, 1),
        ("ab", 100, Outcome.UNKNOWN, 1),
        ("aa", 100, Outcome.REFUSED, 1),
    ],
)
def test_a_list_runs_at_the_limit_of_its_namespace(keys, after_ms, outcome, failed):
    """What waited too long behind the others is sent again, if there is time and it can undo no write."""

    async def run():
        async with FakeClient() as client:
            busy = error(
                Reason.BUSY,
                "at its limit",
                field="limits.bytes_per_s",
                outcome=outcome,
                retry_after_ms=after_ms,
            )
            client.fail_next("put", busy)
            try:
                return await client.put_many([(key, "1") for key in keys], timeout_s=30)
            except SomeFailedError as some:
                return some.outcomes

    assert sum(not isinstance(each, PutResult) for each in asyncio.run(run())) == failed


def test_the_session_leaves_throttled_calls_to_their_list(monkeypatch):
    """If all of them tried until their deadline, their last attempts would end as unknown."""
    monkeypatch.setattr(session, "PACED_SHARE", 0)
    sequences = []

    def script(operation):
        sequences.append(operation.sequence)
        return refusal(Reason.BUSY, field="limits.bytes_per_s") if len(sequences) == 1 else None

    async def run():
        async with ScriptedCluster() as cluster, holdfast.connect(cluster.endpoints, timeout_s=30) as client:
            cluster.nodes[0].script = script
            await client.put_many({"a": "1"})

    asyncio.run(run())
    assert len(set(sequences)) == 2
