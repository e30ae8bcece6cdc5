"""Streams without a session, and frames with `forward`: any node serves them, in the order of each key."""

from __future__ import annotations

import asyncio
import random
from unittest.mock import patch

import pytest
from holdfast.errors import Reason, error
from holdfast.types import Level, Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node import limits
from holdfast_node.requests.gateway import Gateway
from holdfast_node.rpc.cache import relay
from holdfast_node.shard.shard import Shard

from tests.virtual.scenarios import FIRST_GROUP, SEED, paused, with_cluster
from tests.virtual.world import until
from tests.virtual.writes import Stream, hold_nothing, put, writer_of


class Bare:
    """A stream without a session. It numbers no operation."""

    def __init__(self, cluster, node, metadata=()):
        self._call = cluster.stubs(node).cache.Stream(metadata=metadata)
        self._sent = 0
        self.results = {}
        self.levels = {}
        self.cancel = self._call.cancel

    async def send(self, *operations, **frame):
        """Returns their positions."""
        await self._call.write(pb.StreamRequest(operations=operations, **frame))
        self._sent += len(operations)
        return range(self._sent - len(operations) + 1, self._sent + 1)

    async def receive(self, sequences):
        while not all(sequence in self.results for sequence in sequences):
            for answers in (await self._call.read()).answers:
                for result in answers.results:
                    assert result.sequence not in self.results, "a second answer"
                    self.results[result.sequence], self.levels[result.sequence] = result, answers.level
        return [self.results[sequence] for sequence in sequences]

    async def ask(self, *operations, **frame):
        return await self.receive(await self.send(*operations, **frame))


def get(key, **fields):
    return {"key": key, "get": fields}


def increment(key):
    return {"key": key, "increment": {"by": 1}}


@with_cluster(4, splits=["m"])
async def test_every_node_serves_all_kinds_of_operation_as_text(cluster, contexts):
    """One of the four nodes has no replica of a shard."""
    for node in cluster.nodes:
        txn = {"then": [{"key_text": "a", "get": {}}, {"key_text": "b", "value_text": "2"}]}
        results = await Bare(cluster, node).ask(
            {"key_text": "a", "value_text": "é"},
            {"key_text": "z", "value_text": "last", "compare_and_set": {}},
            {"key_text": "a", "get": {}},
            {"txn_text": txn},
            {"key_text": "b", "increment": {"by": 5}},
            {"key_text": "b", "touch": {"ttl_ms": 60_000}},
            {"scan": {}},
            {"prefix_text": "z", "scan": {}},
            {"delete": {"range": {"start": b"\0"}, "paged": True}},
            {"key_text": "z", "get": {}},
            text=True,
        )

        assert [result.error.message for result in results] == [""] * len(results)
        _, _, read, transaction, added, _, page, of_prefix, deleted, gone = results
        assert read.value_text == transaction.txn.results[0].value_text == "é"
        assert added.number == 7
        assert [(item.key_text, item.value_text) for item in page.page.items] == [("a", "é"), ("b", "7")]
        assert [item.value_text for item in of_prefix.page.items] == ["last"]
        assert (deleted.deleted, gone.revision) == (3, 0)
    await hold_nothing(contexts)


BAD_OPERATIONS = {
    "kind": {"key": b"k"},
    "key": get(b""),
    "key_text": {"key": b"k", "key_text": "k", "get": {}},
    "value_text": {"key": b"k", "value_text": "1", "get": {}},
    "prefix_text": {"prefix_text": "", "delete": {}},
    "txn_text": {"txn_text": {}, "get": {}},
    "not_after_ms": put(b"k") | {"not_after_ms": 1},
    "put.ttl_ms": {"key": b"k", "put": {"ttl_ms": 1}},
    "put.value": put(b"k", bytes(limits.VALUE_BYTES_MAX + 1)),
    "get.bound_ms": get(b"k", level=Level.BOUNDED),
    "get_many": {"get_many": {"keys": [b"k"]}},
    "take": {"take": {"consumer": 1}},
}


@pytest.mark.slow
@with_cluster()
async def test_a_bad_operation_gets_its_own_error_and_the_stream_continues(cluster, contexts):
    stream = Bare(cluster, await cluster.follower())

    *refused, last = await stream.ask(*BAD_OPERATIONS.values(), increment(b"k"))
    of_frame = await stream.ask(increment(b"k"), increment(b"k"), timeout_ms=limits.TIMEOUT_MS_MAX + 1)
    (unknown,) = await stream.ask(get(b"k"), namespace="none")

    assert [result.error.field for result in refused] == list(BAD_OPERATIONS)
    assert {(result.error.reason, result.error.outcome) for result in (*refused, *of_frame)} == {
        (Reason.INVALID, Outcome.REFUSED)
    }
    assert unknown.error.reason == Reason.UNKNOWN_NAMESPACE
    assert [last.number, (await stream.ask(increment(b"k")))[0].number] == [1, 2]
    await hold_nothing(contexts)


@pytest.mark.slow
@with_cluster()
async def test_a_result_has_the_sequence_that_its_operation_was_given(cluster):
    stream = Bare(cluster, 1)

    await stream.send(increment(b"k") | {"sequence": 70}, increment(b"k"), get(b"k") | {"sequence": 1 << 63})

    first, second, read = await stream.receive([70, 2, 1 << 63])
    assert (first.number, second.number, read.value) == (1, 2, b"2")


@pytest.mark.slow
@with_cluster()
async def test_the_metadata_names_the_namespace_of_all_frames(cluster):
    await cluster.create("lamps")
    stream = Bare(cluster, 2, [("holdfast-namespace", "lamps")])

    await stream.ask(put(b"k"))
    (other,) = await stream.ask(put(b"k"), namespace="default")

    assert other.error.field == "holdfast-namespace"
    assert (await cluster.stubs(1).get("k", namespace="lamps")).found
    assert not (await cluster.stubs(1).get("k")).found


def random_operation(rng):
    key = rng.choice((b"a", b"b", b"z"))
    in_transaction = {"txn": {"then": [increment(key)]}}
    session_get = get(key, level=Level.SESSION)
    return key, rng.choice([*[increment(key)] * 6, get(key), session_get, in_transaction])


def check_order(sent, results):
    """A success shows a counter with all earlier successes, and with nothing but earlier operations."""
    sure, doubtful = dict.fromkeys((b"a", b"b", b"z"), 0), dict.fromkeys((b"a", b"b", b"z"), 0)
    for (key, fields), result in zip(sent, results, strict=True):
        is_write = "get" not in fields
        if result.HasField("error"):
            doubtful[key] += result.error.outcome == Outcome.UNKNOWN
            continue
        sure[key] += is_write
        step = result.txn.results[0] if "txn" in fields else result
        found = step.number if is_write else int(result.value or 0)
        assert sure[key] <= found <= sure[key] + doubtful[key], (key, result)
    return sum(sure.values())


async def disturb(cluster, rng):
    """Changes of leaders, pauses, a crash and splits, but not of the node 1."""
    for at in (b"b", b"x"):
        await cluster.lead(rng.choice((2, 3)), (await cluster.shards())[0].group)
        await asyncio.sleep(0.05)
        with paused(cluster.nodes[rng.choice((2, 3))]):
            await asyncio.sleep(rng.choice((0.1, 1.5)))
        shard = next(each for each in reversed(await cluster.shards()) if each.start < at)
        await cluster.carry_out("SplitShard", group=shard.group, key=at)
    cluster.nodes[2].kill()
    await asyncio.sleep(1.5)


@pytest.mark.slow
@with_cluster(splits=["m"])
async def test_the_operations_of_a_key_take_effect_in_order_through_faults(cluster):
    rng, stream, sent = random.Random(SEED), Bare(cluster, 1), []
    faults = asyncio.create_task(disturb(cluster, random.Random(SEED)))

    while not faults.done():
        frame = [random_operation(rng) for _ in range(rng.choice((1, 1, 5)))]
        sent += frame
        await stream.send(*[fields for _, fields in frame], timeout_ms=30_000)
        await asyncio.sleep(rng.choice((0, 0.001, 0.03)))
    await faults

    assert check_order(sent, await stream.receive(range(1, len(sent) + 1))) > len(sent) / 2


@pytest.mark.slow
@with_cluster()
async def test_many_writes_of_one_key_share_entries(cluster):
    stream = Bare(cluster, await cluster.follower())
    before = (await cluster.stubs(1).put("other", "1")).header.applied_index

    results = await stream.ask(*[increment(b"k")] * 1000)

    assert [result.number for result in results] == list(range(1, 1001))
    assert (await cluster.stubs(1).put("other", "1")).header.applied_index - before < 30


def refusing_first_write(reason):
    """The leader refuses the first write of its next batch, and applies the others."""
    write, refused = Shard.write, []

    def writing(shard, session, answered_below, data, ops, deadline, done, author=""):
        if refused:
            return write(shard, session, answered_below, data, ops, deadline, done, author)
        refused.append(error(reason, "on purpose"))
        return write(
            shard, session, answered_below, data[1:], ops[1:], deadline,
            lambda outcome, index: done([*refused, *outcome], index), author,
        )  # fmt: skip

    return patch.object(Shard, "write", writing)


@with_cluster()
async def test_a_write_is_not_retried_after_a_later_one_of_its_key_has_succeeded(cluster):
    stream = Bare(cluster, await cluster.follower())

    with refusing_first_write(Reason.NOT_LEADER):
        first, second, read = await stream.ask(increment(b"k"), increment(b"k"), get(b"k"))

    assert first.error.outcome == Outcome.REFUSED
    assert "a later write" in first.error.message
    assert (second.number, read.value) == (1, b"1")


def losing_first_answers():
    """The leader carries out each write, but the outcome of its first attempt is unknown."""
    write, known = Shard.write, set()

    def writing(shard, session, answered_below, data, ops, deadline, done, author=""):
        is_first = known.isdisjoint(data)
        known.update(data)
        lost = error(Reason.LEADERSHIP_LOST, "on purpose", outcome=Outcome.UNKNOWN)
        return write(
            shard, session, answered_below, data, ops, deadline,
            lambda outcome, index: done([lost] * len(ops) if is_first else outcome, index), author,
        )  # fmt: skip

    return patch.object(Shard, "write", writing)


@pytest.mark.slow
@with_cluster(1)
async def test_a_refused_write_is_not_retried_while_a_later_one_of_its_key_is_in_doubt(cluster):
    stream = Bare(cluster, 1)

    with losing_first_answers(), refusing_first_write(Reason.NOT_LEADER):
        first, second, read = await stream.ask(put(b"k", b"1"), put(b"k", b"2"), get(b"k"))

    assert (first.error.outcome, second.HasField("error"), read.value) == (Outcome.REFUSED, False, b"2")


FAILING_FIRST = {
    b"absent": ({"put": {"value": b"1", "if_absent": True}}, {"delete": {}}, b""),
    b"number": ({"increment": {"by": 1}}, {"put": {"value": b"5"}}, b"5"),
}


@with_cluster(1)
async def test_a_write_that_has_failed_unseen_is_not_applied_after_a_later_one(cluster):
    """A shard records no failure. The later write makes the condition of the earlier one true."""
    stream = Bare(cluster, 1)
    for key, (first, second, expected) in FAILING_FIRST.items():
        await stream.ask(put(key, b"text"))

        with losing_first_answers():
            failed, later, read = await stream.ask({"key": key} | first, {"key": key} | second, get(key))

        assert (failed.HasField("error"), later.HasField("error"), read.value) == (True, False, expected)


@pytest.mark.slow
@with_cluster(1)
async def test_writes_that_a_retry_has_applied_out_of_order_do_not_both_succeed(cluster):
    """The first overflows, and the second makes room for it."""
    stream = Bare(cluster, 1)
    await stream.ask(put(b"k", b"%d" % (2**63 - 1)))

    with losing_first_answers():
        results = await stream.ask(increment(b"k"), {"key": b"k", "increment": {"by": -1}})

    (failed,) = [result.error for result in results if result.HasField("error")]
    assert failed.outcome == Outcome.UNKNOWN
    assert "another order" in failed.message


@pytest.mark.slow
@with_cluster(splits=["m"])
async def test_the_answers_to_a_range_have_the_tokens_of_all_its_shards(cluster):
    call = cluster.stubs(1).cache.Stream()
    await Bare(cluster, 1).ask(put(b"a"), put(b"z"))

    for kind in ({"delete": {"range": {"start": b"\0"}, "paged": True}}, {"scan": {}}):
        await call.write(pb.StreamRequest(operations=[kind | {"sequence": 1 << 63}]))
        *passed, last = (await call.read()).answers

        assert [result.error.message for result in last.results] == [""]
        assert [answers.token.start for answers in (*passed, last)] == [b"default\0", b"default\0m"]


@pytest.mark.slow
@with_cluster(5, splits=["m"])
async def test_a_stuck_shard_holds_up_no_other_key_and_its_operations_end_by_their_deadlines(
    cluster, contexts
):
    stuck, healthy = [{replica.node for replica in shard.replicas} for shard in await cluster.shards()]
    victims = [*(stuck - healthy), *(stuck & healthy)][:2]
    assert len(healthy - set(victims)) >= 2
    stream = Bare(cluster, min(healthy - set(victims)))

    with paused(*[cluster.nodes[number] for number in victims]):
        patient = await stream.send(put(b"a"), timeout_ms=20_000)
        (hurried,) = await stream.ask(get(b"a"), timeout_ms=200)
        assert patient[0] not in stream.results
        (other,) = await stream.ask(put(b"z"))
        (failed,) = await stream.receive(patient)

    assert (hurried.error.reason, hurried.error.outcome) == (Reason.DEADLINE, Outcome.REFUSED)
    assert other.revision
    assert failed.HasField("error")
    await hold_nothing(contexts)


@pytest.mark.slow
@with_cluster()
async def test_a_stream_is_not_read_beyond_its_limit_and_leaves_nothing_behind(cluster, contexts):
    await cluster.lead(2, FIRST_GROUP)
    stream, frames = Bare(cluster, 1), 3 * limits.BARE_IN_FLIGHT_OPERATIONS // 100
    await stream.ask(put(b"k"))

    def in_flight():
        return max(context.traffic.in_flight_operations for context in contexts)

    with paused(cluster.nodes[2], cluster.nodes[3]):
        for _ in range(frames):
            await stream.send(*[put(b"k"), get(b"k")] * 50)
        await until(lambda: in_flight() >= limits.BARE_IN_FLIGHT_OPERATIONS, "the stream is full")
        await asyncio.sleep(0.1)
        assert in_flight() < limits.BARE_IN_FLIGHT_OPERATIONS + 100
        stream.cancel()
        await hold_nothing(contexts)


@pytest.mark.slow
@with_cluster(1)
async def test_a_client_that_does_not_read_holds_little_memory_and_later_gets_all_results(cluster, contexts):
    stream, value = Bare(cluster, 1), bytes(100_000)
    await stream.ask(put(b"k", value))

    with patch.object(relay, "UNSENT_BYTES_MAX", limits.MIB // 4):
        sent = await stream.send(*[get(b"k")] * 300, put(b"k", b"later"), timeout_ms=60_000)
        await asyncio.sleep(1)
        (context,) = contexts
        assert limits.MIB // 8 <= context.traffic.in_flight_bytes + context.unsent.bytes < limits.MIB
        *reads, written = await stream.receive(sent)

    assert all(read.value == value for read in reads)
    assert written.revision
    await hold_nothing(contexts)


@pytest.mark.slow
@with_cluster()
async def test_operations_that_time_out_behind_a_long_timeout_one_do_not_pile_up(cluster, contexts):
    await cluster.lead(1, FIRST_GROUP)
    stream, (context,) = Bare(cluster, 1), [each for each in contexts if each.node == 1]
    await stream.ask(put(b"k"))

    with patch.object(relay, "ORDERED_KEYS_MAX", 20):
        with paused(cluster.nodes[2], cluster.nodes[3]):
            before = context.traffic.frames
            await stream.send(put(b"k"), timeout_ms=30_000)
            for _ in range(30):
                last = await stream.send(get(b"k"), put(b"k"), timeout_ms=10)
                await asyncio.sleep(0.02)
            assert context.traffic.frames - before == 1 + 20 // 2, (
                "the patient one, and those that fill the order"
            )
        await stream.receive(range(1, last.stop))

    await hold_nothing(contexts)


@pytest.mark.slow
@with_cluster(1)
async def test_the_keys_of_transactions_count_against_the_room_of_the_node(cluster, contexts):
    wide = {"txn": {"then": [put(b"%d" % number) for number in range(128)]}}

    with patch.object(limits, "NODE_IN_FLIGHT_OPERATIONS_A_SECOND", 20):
        results = await Bare(cluster, 1).ask(*[wide] * 10)

    assert {result.error.reason for result in results} == {0, Reason.BUSY}
    await hold_nothing(contexts)


@pytest.mark.slow
@pytest.mark.usefixtures("_permissions_without_tls")
@with_cluster(1)
async def test_a_stranger_is_refused_by_the_frame_and_a_user_by_the_key(cluster, contexts):
    await cluster.create("hashed", hashed=True, shards=2)
    user = Bare(cluster, 1, await writer_of(cluster))

    with patch.object(relay.Relay, "start", autospec=True, side_effect=relay.Relay.start) as start:
        unknown = await Bare(cluster, 1).ask(put(b"a"), get(b"a"), namespace="hashed")
    known = await user.ask(put(b"a"), put(b"b"), get(b"b"), {"scan": {}}, namespace="hashed")

    assert not start.called
    assert [result.error.reason for result in unknown] == [Reason.UNAUTHENTICATED] * 2
    assert [result.error.reason for result in known] == [0, *[Reason.PERMISSION_DENIED] * 3]
    await hold_nothing(contexts)


@pytest.mark.slow
@with_cluster()
async def test_a_session_read_without_a_token_is_linearizable(cluster):
    stream = Bare(cluster, await cluster.follower())

    await stream.ask(get(b"k", level=Level.SESSION), {"scan": {"level": Level.SESSION}})

    assert stream.levels == {1: Level.LINEARIZABLE, 2: Level.LINEARIZABLE}


# ---- sessions ----


@pytest.mark.slow
@pytest.mark.parametrize("first_at", ["leader", "follower"])
@with_cluster()
async def test_a_write_counts_once_whether_it_is_forwarded_or_not(cluster, first_at):
    """Its bytes are not those that this library would make: they have a field with its default value."""
    hello, stubs = pb.Hello(session=b"s" * 16), [await cluster.leader(), await cluster.follower()]
    now_ms = (await cluster.stubs(1).cache.GetTime(pb.GetTimeRequest())).stamp_ms
    head = pb.Operation(sequence=9, key=b"k", not_after_ms=now_ms + 60_000).SerializeToString()
    operation = head + b"\x62\x04\x08\x01\x10\x00"  # increment {by: 1, initial: 0}
    numbers = []

    for node in stubs if first_at == "leader" else reversed(stubs):
        call = cluster.stubs(node).channel.stream_stream(
            "/holdfast.v1.Cache/Stream", bytes, pb.StreamResponse.FromString
        )()
        frame = pb.StreamRequest(hello=hello, forward=node != stubs[0], tag=5).SerializeToString()
        await call.write(frame + b"\x1a" + bytes([len(operation)]) + operation)
        assert (await call.read()).welcome.forwards
        (answers,) = (await call.read()).answers
        numbers += [result.number for result in answers.results]
        assert (answers.tag, answers.token.group, answers.leader) == (5, FIRST_GROUP, stubs[0])

    assert numbers == [1, 1]


@pytest.mark.slow
@with_cluster()
async def test_only_a_frame_with_forward_is_forwarded_or_may_have_text(cluster):
    stream = await Stream.open(cluster, await cluster.follower())
    as_text = {"key_text": "k", "value_text": "1"}

    redirected, text = await stream.ask(put(b"k"), as_text)
    forwarded = await stream.ask(put(b"k"), as_text, forward=True)

    assert (redirected.error.reason, text.error.field) == (Reason.NOT_LEADER, "key_text")
    assert 0 < forwarded[0].revision < forwarded[1].revision


@pytest.mark.slow
@with_cluster()
async def test_a_forwarded_refusal_tells_a_session_what_the_leader_would(cluster):
    """It corrects its clock by the stamp, and has seen the key's revision."""
    session = await cluster.stubs(await cluster.follower()).session()
    revision = (await cluster.stubs(1).put("k", "1")).revision
    late, conditional = session.operation(b"a", put={}), session.operation(b"k", put={"if_absent": True})
    late.not_after_ms = 1
    found = {}

    await session._call.write(pb.StreamRequest(operations=[late, conditional], forward=True))
    while len(found) < 2:
        for answers in (await session._call.read()).answers:
            assert answers.stamp_ms >= session.stamp_ms
            assert answers.token.index
            found |= {result.error.reason: result for result in answers.results}

    assert found[Reason.TOO_LATE].error.outcome == Outcome.REFUSED
    assert found[Reason.CONDITION_FAILED].revision == revision


@pytest.mark.slow
@with_cluster()
async def test_in_a_session_no_write_passes_one_that_the_client_may_send_again(cluster):
    stream = await Stream.open(cluster, await cluster.follower())
    write = Shard.write

    def refuse_once(shard, _session, _below, _data, _ops, _deadline, done, _author=""):
        Shard.write = write
        done(error(Reason.BUSY, "on purpose"), 0)

    with patch.object(Shard, "write", refuse_once):
        first, read, second = await stream.ask(increment(b"k"), get(b"k"), increment(b"k"), forward=True)

    assert first.error.reason == second.error.reason == Reason.BUSY
    assert not read.HasField("error")
    assert not (await cluster.stubs(1).get("k")).found


@pytest.mark.slow
@with_cluster(1)
async def test_in_a_session_a_refusal_outlasts_the_write_that_got_it(cluster):
    """The first write has ended before the second one is read."""
    stream = await Stream.open(cluster, 1)
    submit = Gateway.submit

    def refuse_once(*_):
        Gateway.submit = submit
        raise error(Reason.BUSY, "on purpose")

    with patch.object(Gateway, "submit", refuse_once):
        results = await stream.ask(put(b"k"), put(b"k"), put(b"other"), forward=True)

    assert [result.error.reason for result in results] == [Reason.BUSY, Reason.BUSY, 0]


@pytest.mark.slow
@pytest.mark.parametrize("raised", ["index", "group"])
@with_cluster()
async def test_a_token_beyond_the_log_of_the_leader_makes_a_read_linearizable(cluster, raised):
    token = (await cluster.stubs(1).put("k", "1")).header.token
    setattr(token.entries[0], raised, 1 << 40)

    for node in cluster.nodes:
        found = await cluster.stubs(node).get("k", level=types.LEVEL_SESSION, token=token)

        assert (found.item.value, found.header.level) == (b"1", Level.LINEARIZABLE)
