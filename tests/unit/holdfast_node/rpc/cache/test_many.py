"""Unary GetMany and PutMany on a node whose shard is on other, scripted nodes. Time is simulated."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast._shared.link.group_clocks import GroupClocks
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node import limits
from holdfast_node.network import pacer
from holdfast_node.requests import messages
from holdfast_node.requests.call import Code, StatusError
from holdfast_node.requests.request import Request, RequestBatch
from holdfast_node.rpc import errors
from holdfast_node.rpc.cache import many
from holdfast_node.rpc.cache.service import CacheService

from tests import counted_time
from tests.unit.holdfast_node.requests.gateways import Node
from tests.unit.holdfast_node.scripted import WALL_MS

ENTRY = Shard("default", KeyRange(b"", b""), 9, 1, (Replica(2, "node:2"), Replica(3, "node:3")), 2)
NAME = pb.RequestId(session=b"s" * 16, sequence=70, not_after_ms=WALL_MS + 10_000, answered_below=60)
DONE = pb.Result(revision=5)
LARGEST = pb.Result(revision=5, value=bytes(limits.VALUE_BYTES_MAX))
FULL = error(Reason.OUT_OF_SPACE, "full")
LEADER_LOST = error(Reason.LEADERSHIP_LOST, "lost", outcome=Outcome.UNKNOWN)

Script = Callable[[int], pb.Result | HoldfastError | None]


def gets(total: int) -> pb.GetManyRequest:
    return pb.GetManyRequest(keys=[b"%d" % row for row in range(total)])


def puts(total: int, request_id: pb.RequestId | None = None, **put: Any) -> pb.PutManyRequest:
    rows = [pb.PutRow(key=b"%d" % row, put=put) for row in range(total)]
    return pb.PutManyRequest(rows=rows, request_id=request_id)


class Others:
    """The other nodes. They answer each row by the script, the last of a frame first. None: no answer."""

    def __init__(self, script: Script) -> None:
        self.script = script
        self.clocks = GroupClocks(WALL_MS)
        self.frames: list[tuple[RequestBatch, list[bytes]]] = []
        self.most_bytes = 0

    @property
    def sent(self) -> list[bytes]:
        return [data for _, operations in self.frames for data in operations]

    def send(self, batch: RequestBatch) -> None:
        self.frames.append((batch, [request.encoded() for request in batch.start(0.0)]))
        requests = list(batch.requests.values())
        asyncio.get_running_loop().call_later(0.001, self._answer, batch, requests)

    def _answer(self, batch: RequestBatch, requests: list[Request]) -> None:
        for request in reversed(requests):
            row = int(request.op.key)
            outcome = self.script(row)
            if isinstance(outcome, HoldfastError):
                outcome = pb.Result(error=messages.error_message(outcome))
            if outcome is not None:
                token = types.TokenEntry(start=b"a", end=b"b", group=9, index=row)
                answers = pb.Answers(results=[outcome], token=token, age_ms=row, stamp_ms=WALL_MS + row)
                answers.results[0].sequence = request.op.sequence
                self.node.gateway.on_answers(batch, answers, is_large=True)
                self.most_bytes = max(
                    self.most_bytes, self.node.in_flight[1] + self.node.context.unsent.bytes
                )

    def ask(self, request: Any, *, is_repeated: bool = False, cancel_after_s: float = 60.0) -> Any:
        """The response, or the status. Afterwards the node holds nothing."""
        name = type(request).__name__.removesuffix("Request")

        async def main() -> Any:
            node = self.node = Node(ENTRY)
            node.gateway.links = self
            methods = CacheService(node.context, node.gateway, node.channels).methods()
            method = next(method for method in methods if method.path.endswith(name))
            call, answered = node.call(1.0), asyncio.get_running_loop().create_future()
            call.is_repeated = is_repeated
            try:
                method.serve(request, call, answered.set_result)
            except HoldfastError as exc:
                answered.set_result(exc)
            await asyncio.wait((answered,), timeout=cancel_after_s)
            self.unsent_bytes = node.context.unsent.bytes
            call.end()
            await asyncio.sleep(2)
            assert (*node.in_flight, node.context.unsent.bytes) == (0, 0, 0)
            return answered.result() if answered.done() else None

        found = counted_time.run(main())
        if isinstance(found, bytes):
            return getattr(pb, f"{name}Response").FromString(found)
        return errors.status_of(found) if isinstance(found, HoldfastError) else found


def fates(response: Any) -> list[tuple[int, int]]:
    return [(result.error.reason, result.error.outcome) for result in response.results]


def error_in(status: StatusError) -> types.Error:
    return types.Error.FromString(dict(status.trailers)[errors.ERROR_KEY])


def test_a_thousand_large_values_are_neither_fetched_nor_kept() -> None:
    """The response has the first key, although its value arrives last. It counts until it has left."""
    others = Others(lambda _: LARGEST)

    response = others.ask(gets(1000))

    assert fates(response) == [(0, 0)] + [(Reason.TOO_MANY_KEYS, Outcome.REFUSED)] * 999
    assert len(others.sent) == many.WAVE_ITEMS_MIN
    assert others.most_bytes < 3 * limits.MIB
    assert others.unsent_bytes == response.ByteSize()


@pytest.mark.slow
def test_the_largest_response_fits_the_default_limit_of_clients() -> None:
    """Values fill it, also as text, and all other rows have long errors."""
    value = pb.Result(revision=5, value=b"v" * (limits.MIB // 2 - 100))
    others = Others(lambda row: value if row >= 990 else error(Reason.INVALID, "m" * 5000))
    request = gets(1000)
    request.text = True

    response = others.ask(request)

    assert response.failed == 996
    assert response.results[990].value_text == value.value.decode()
    assert 3 * limits.MIB < response.ByteSize() < 4 * limits.MIB


def test_rows_without_an_answer_do_not_hold_up_the_others() -> None:
    """Not even if they are the first hundred."""
    response = Others(lambda row: None if row < 100 else DONE).ask(gets(1000))

    assert fates(response) == [(Reason.DEADLINE, Outcome.REFUSED)] * 100 + [(0, 0)] * 900


def test_the_header_covers_all_rows() -> None:
    """It has the highest index of each shard, the greatest age and the earliest stamp."""
    header = Others(lambda _: DONE).ask(gets(30)).header

    assert [entry.index for entry in header.token.entries] == [29]
    assert (header.node, header.age_ms, header.stamp_ms) == (1, 29, WALL_MS)


@pytest.mark.parametrize("request_id", [None, NAME])
def test_a_retried_row_keeps_its_identity_and_its_unknown_outcome(request_id: pb.RequestId | None) -> None:
    """Only the rows in doubt are sent again, unchanged. A later refusal does not hide the doubt."""
    scripts = [iter(each) for each in ([DONE], [LEADER_LOST, DONE], [LEADER_LOST, FULL], [FULL])]
    others = Others(lambda row: next(scripts[row]))

    response = others.ask(puts(4, request_id))

    full = Reason.OUT_OF_SPACE
    assert fates(response) == [(0, 0), (0, 0), (full, Outcome.UNKNOWN), (full, Outcome.REFUSED)]
    assert list(Counter(others.sent).values()) == [1, 2, 2, 1]
    assert [result.sequence for result in response.results] == ([70, 71, 72, 73] if request_id else [0] * 4)
    assert response.failed == 2


def test_rows_share_a_frame_under_the_request_id() -> None:
    """They count up from its sequence, and the frame has its mark."""
    others = Others(lambda _: DONE)

    others.ask(puts(3, NAME))

    ((batch, operations),) = others.frames
    assert (batch.session, batch.answered_below) == (NAME.session, 60)
    assert [pb.Operation.FromString(data).sequence for data in operations] == [70, 71, 72]


def test_a_call_without_any_success_fails_with_the_most_doubtful_outcome() -> None:
    """Otherwise a caller would take all rows for refused."""
    refused = Others(lambda _: FULL).ask(puts(3))
    unknown = Others(lambda row: None if row == 1 else FULL).ask(puts(3))
    invalid = error(Reason.INVALID, "m")
    repeated = Others(lambda row: FULL if row else invalid).ask(puts(3), is_repeated=True)

    assert (refused.code, error_in(refused).outcome) == (Code.RESOURCE_EXHAUSTED, Outcome.REFUSED)
    assert (unknown.code, error_in(unknown).outcome) == (Code.DEADLINE_EXCEEDED, Outcome.UNKNOWN)
    assert "row 1" in unknown.message
    assert error_in(repeated).outcome == Outcome.UNKNOWN


def test_a_fault_of_the_whole_call_blames_no_row() -> None:
    """The caller would search that row for the mistake."""
    request = puts(3)
    request.namespace = "absent"

    assert error_in(Others(lambda _: DONE).ask(request)).message == "no namespace is called 'absent'"


def test_a_repeat_by_the_grpc_client_leaves_refused_rows_in_doubt() -> None:
    """Its earlier attempt may have written them."""
    response = Others(lambda row: FULL if row else DONE).ask(puts(2), is_repeated=True)

    assert fates(response) == [(0, 0), (Reason.OUT_OF_SPACE, Outcome.UNKNOWN)]


def test_conditions_are_repeated_by_the_grpc_client_only_with_a_request_id() -> None:
    """Without one, the client is told not to repeat, and a repeat sends no row."""
    others = Others(lambda _: DONE)
    no_quorum = Others(lambda _: error(Reason.NO_QUORUM, "m"))

    refused = error_in(others.ask(puts(2, if_absent=True), is_repeated=True))

    assert (refused.field, refused.outcome, others.sent) == ("request_id", Outcome.UNKNOWN, [])
    assert others.ask(puts(2, NAME, if_absent=True), is_repeated=True).failed == 0
    assert ("grpc-retry-pushback-ms", "-1") in no_quorum.ask(puts(2, if_absent=True)).trailers
    assert ("grpc-retry-pushback-ms", "-1") not in no_quorum.ask(puts(2)).trailers


@pytest.mark.parametrize(
    ("request_message", "field"),
    [
        (gets(0), "keys"),
        (gets(1001), "keys"),
        (pb.GetManyRequest(keys=[b"1"], keys_text=["1"]), "keys_text"),
        (pb.GetManyRequest(keys=[b"1"], get=pb.Get(level=types.LEVEL_BOUNDED)), "get.bound_ms"),
        (puts(0), "rows"),
        (puts(1001), "rows"),
        (puts(4, value=LARGEST.value), "rows"),
        (pb.PutManyRequest(rows=[{"key": b"1"}, {"key": b"2"}, {"key_text": "1"}]), "rows[2].key"),
        (puts(2, pb.RequestId(session=bytes(16), sequence=2**63 - 1, not_after_ms=1)), "request_id.sequence"),
        (
            puts(2, pb.RequestId(session=bytes(16), sequence=5, not_after_ms=1, answered_below=6)),
            "request_id.answered_below",
        ),
    ],
)
def test_an_invalid_call_sends_no_row(request_message: Any, field: str) -> None:
    """Its status names the field."""
    others = Others(lambda _: DONE)

    status = others.ask(request_message)

    assert (status.code, error_in(status).field, others.sent) == (Code.INVALID_ARGUMENT, field, [])


def test_an_invalid_row_fails_alone() -> None:
    """Its error names the field as the row has it."""
    rows = [
        pb.PutRow(key=b"0"),
        pb.PutRow(),
        pb.PutRow(key=b"2", put=pb.Put(ttl_ms=1)),
        pb.PutRow(key=b"3", put=pb.Put(return_previous=True)),
        pb.PutRow(key=b"4", value_text="v" * (2 * limits.MIB)),
    ]

    response = Others(lambda _: DONE).ask(pb.PutManyRequest(rows=rows))

    fields = [result.error.field for result in response.results]
    assert fields == ["", "key", "put.ttl_ms", "put.return_previous", "value_text"]


def test_a_node_without_room_refuses_all_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also those for which it would have room."""
    monkeypatch.setattr(limits, "NODE_IN_FLIGHT_OPERATIONS_A_SECOND", 999)
    others = Others(lambda _: DONE)

    assert (others.ask(puts(1000)).reason, others.sent) == (Reason.BUSY, [])


def test_a_value_for_which_the_node_has_no_memory_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """The small value beside it is answered."""
    monkeypatch.setattr(limits, "NODE_IN_FLIGHT_BYTES_MAX", limits.MIB)

    response = Others(lambda row: LARGEST if row else DONE).ask(gets(2))

    assert fates(response) == [(0, 0), (Reason.BUSY, Outcome.REFUSED)]


def test_a_cancelled_call_starts_no_more_rows() -> None:
    """The node releases those that wait and those that are under way."""
    others = Others(lambda _: None)

    assert others.ask(gets(1000), cancel_after_s=many.WAVE_S_MAX / 2) is None
    assert len(others.sent) == many.WAVE_ITEMS_MIN


@pytest.mark.slow
def test_a_pass_of_the_loop_starts_only_the_rows_that_it_has_time_for(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Here one step uses up the time. The rows of a pass share a frame."""
    clock = itertools.count(0, 0.6 * many.PASS_S)
    monkeypatch.setattr(pacer, "system", SimpleNamespace(monotonic=clock.__next__))
    others = Others(lambda _: DONE)

    assert others.ask(puts(1000)).failed == 0
    assert max(len(operations) for _, operations in others.frames) == many.STEP_ITEMS
