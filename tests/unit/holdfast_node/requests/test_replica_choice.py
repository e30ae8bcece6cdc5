"""Which node gets the next attempt of a request at node 1."""

from __future__ import annotations

from collections.abc import Collection
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast.errors import Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard
from holdfast.types import Level
from holdfast_node.cache.op import GET, PUT, Op
from holdfast_node.requests.replica_choice import LOCAL, ReplicaChoice, ranked
from holdfast_node.requests.request import Request

from tests.unit.holdfast_node.requests.gateways import not_leader, shard

WRITE = Op(1, PUT, b"k")
READ = Op(1, GET, b"k", level=Level.LINEARIZABLE)
HERE = shard(5, 1, 2, 3, leader=3)
ELSEWHERE = shard(5, 2, 3, 4, leader=3)
FOLLOWER = SimpleNamespace(leader=3, moved=None)


def context_of(down: Collection[int] = ()) -> Any:
    return SimpleNamespace(
        node=1, unreachable=set(), address_of="node:{}".format, is_connected=lambda n: n not in (1, *down)
    )


def choice_of(*, down: Collection[int] = (), silent: Collection[str] = ()) -> ReplicaChoice:
    return ReplicaChoice(context_of(down), lambda address: address in silent)


def request_of(op: Op, entry: Shard) -> Request:
    request = Request(None, None, None)
    request.op = op
    request.is_write = op.is_write
    request.entry = entry
    return request


@pytest.mark.parametrize(
    ("down", "leader", "order"),
    [((), 3, [3, 2, 1]), ((3,), 3, [2, 1, 3]), ((2, 3), 3, [1, 3, 2]), ((), 0, [2, 1, 3])],
)
def test_reachable_nodes_rank_first_and_among_equals_the_leader(down, leader, order):
    assert ranked(context_of(down), [2, 1, 3], leader) == order


def test_a_follower_reads_itself_and_sends_writes_to_the_leader():
    assert choice_of().next_address(request_of(READ, HERE), FOLLOWER, {}) == LOCAL
    assert choice_of().next_address(request_of(WRITE, HERE), FOLLOWER, {}) == "node:3"


@pytest.mark.parametrize("choice", [choice_of(down=[3]), choice_of(silent=["node:3"])])
def test_a_write_stays_here_while_the_leader_seems_dead(choice):
    assert choice.next_address(request_of(WRITE, HERE), FOLLOWER, {}) == LOCAL


def test_a_round_asks_each_replica_once_and_then_the_next_begins():
    choice = choice_of(down=[2])
    request = request_of(WRITE, ELSEWHERE)
    asked = []
    for _ in range(4):
        asked.append(choice.next_address(request, None, {}))
        assert not choice.learn_from_failure(request, asked[-1], not_leader())

    assert asked == ["node:3", "node:4", "node:2", "node:3"]


def test_silent_nodes_are_left_out_unless_there_is_no_other():
    request = request_of(WRITE, ELSEWHERE)
    everybody = ["node:3", "node:2", "node:4"]

    assert choice_of(silent=["node:3"]).untried(request, None) == ["node:2", "node:4"]
    assert choice_of(silent=everybody).untried(request, None) == everybody


def test_the_leader_that_a_refusal_names_is_next_unless_it_has_been_asked():
    choice = choice_of()
    request = request_of(WRITE, ELSEWHERE)

    assert choice.learn_from_failure(request, "node:3", not_leader(4))
    assert choice.next_address(request, None, {}) == "node:4"
    assert not choice.learn_from_failure(request, "node:4", not_leader(3))
    assert choice.next_address(request, None, {}) == "node:2"


def test_only_a_newer_shard_that_has_the_key_starts_a_new_round():
    older = shard(4, 2)
    left = shard(6, 2)._replace(range=KeyRange(b"", b"c"))
    right = shard(7, 4)._replace(range=KeyRange(b"c", b""))
    request = request_of(WRITE, ELSEWHERE)
    refusal = error(Reason.WRONG_SHARD, "it was split", shards=(older, left, right))

    assert choice_of().learn_from_failure(request, "node:3", refusal)
    assert request.moved_to == right
    assert request.tried == ()
