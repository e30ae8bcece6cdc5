"""Which replicas a unary call is sent to, and its outcome, with scripted replicas."""

from __future__ import annotations

import asyncio
import time
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast._shared.link.group_clocks import GroupClocks
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.node.shard_routing import Routing
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Unary
from holdfast_node.rpc.cache import unary as requests

KEY = pb.Key(key=b"k")
GET = pb.GetRequest(key=KEY)
PUT = pb.PutRequest(key=KEY, put=pb.Put(value=b"v"))
TOKEN = types.Token(entries=[types.TokenEntry(start=b"default\0", end=b"default\1", group=9, index=5)])
DONE = pb.Result(revision=5)
LOST = error(Reason.STOPPED, "connection lost", outcome=Outcome.UNKNOWN)


def shard(group: int, *nodes: int, leader: int = 0) -> Shard:
    replicas = tuple(Replica(node, f"node:{node}") for node in nodes)
    return Shard("default", KeyRange(b"", b""), group, 1, replicas, leader)


def not_leader(leader: int = 0) -> HoldfastError:
    return error(Reason.NOT_LEADER, "m", leader=f"node:{leader}" if leader else "")


class Peers:
    """The other nodes: each answers its outcomes in turn, the last one for ever."""

    def __init__(self, outcomes: dict[int, list[pb.Result | HoldfastError]]) -> None:
        self.outcomes = {f"node:{node}": script for node, script in outcomes.items()}
        self.clocks = GroupClocks()
        self.asked: list[str] = []
        self.sent: list[tuple[bytes, bytes]] = []

    def is_unresponsive(self, _: str) -> bool:
        return False

    async def ask(self, address: str, session: bytes, request: pb.StreamRequest, **_: Any) -> Any:
        self.asked.append(address)
        self.sent.append((session, request.operations[0].SerializeToString()))
        script = self.outcomes[address]
        outcome = script.pop(0) if len(script) > 1 else script[0]
        if isinstance(outcome, HoldfastError):
            raise outcome
        return pb.Answers(node=int(address.removeprefix("node:"))), outcome


def ask(
    peers: Peers, request: Any, entry: Shard, *, connected: set[int] | None = None, timeout_s: float = 30.0
) -> int:
    """Asks a node without replicas; the node that answered."""
    served = NodeContext(
        "test", 1, Routing[Any](ShardMap(1, (entry,))), Traffic(), time.monotonic, lambda: 10**12,
        lambda node: f"node:{node}", is_connected=(connected or {2, 3, 4}).__contains__,
    )  # fmt: skip
    unary = Unary(served, peers)  # type: ignore[arg-type]  # as far as it is used
    context = SimpleNamespace(invocation_metadata=lambda: (), auth_context=dict)
    answered = asyncio.run(unary.ask(requests.asked(request), timeout_s, context))
    return answered.header.node


@pytest.mark.parametrize(
    ("leader", "connected", "chosen"), [(3, {2, 3}, 3), (3, {2}, 2), (0, {3}, 3), (0, {9}, 2)]
)
def test_a_call_goes_to_a_replica_that_is_there(leader: int, connected: set[int], chosen: int) -> None:
    """The leader that the map names may be long gone."""
    peers = Peers({2: [DONE], 3: [DONE]})

    assert ask(peers, PUT, shard(9, 2, 3, leader=leader), connected=connected) == chosen


def test_hints_are_followed_as_often_as_they_come() -> None:
    """A leader may change more than once while a call is under way."""
    peers = Peers({2: [not_leader(3), DONE], 3: [not_leader(4)], 4: [not_leader(2)]})

    assert ask(peers, PUT, shard(9, 2, 3, 4, leader=2)) == 2
    assert peers.asked == ["node:2", "node:3", "node:4", "node:2"]


def test_an_election_is_waited_for() -> None:
    """While no replica leads, the call is retried."""
    peers = Peers({2: [not_leader(), not_leader(), DONE], 3: [not_leader()]})

    assert ask(peers, PUT, shard(9, 2, 3)) == 2


def test_a_write_in_doubt_is_repeated_under_its_name() -> None:
    """Session and bytes are the same, so the group recognises the repetition."""
    peers = Peers({2: [LOST], 3: [not_leader(), DONE]})

    assert ask(peers, PUT, shard(9, 2, 3, leader=2)) == 3
    assert len(peers.sent) > 2
    assert len(set(peers.sent)) == 1


def test_a_request_id_travels_with_every_attempt() -> None:
    """Each node is asked under the session, sequence and time that the caller chose."""
    name = pb.RequestId(session=b"s" * 16, sequence=77, not_after_ms=10**12)
    peers = Peers({2: [not_leader(3)], 3: [DONE]})

    ask(peers, pb.PutRequest(key=KEY, request_id=name), shard(9, 2, 3, leader=2))

    sent = [(session, pb.Operation.FromString(data)) for session, data in peers.sent]
    assert [(session, op.sequence, op.not_after_ms) for session, op in sent] == [(b"s" * 16, 77, 10**12)] * 2


def test_a_refusal_after_an_attempt_in_doubt_is_unknown() -> None:
    """It speaks of the last attempt; the first may have taken effect. Of a read nothing is in doubt."""
    failed = error(Reason.CONDITION_FAILED, "m", revision=4)
    for request, outcome in ((PUT, Outcome.UNKNOWN), (GET, Outcome.REFUSED)):
        peers = Peers({2: [LOST], 3: [failed]})
        with pytest.raises(HoldfastError) as caught:
            ask(peers, request, shard(9, 2, 3, leader=2))
        assert (caught.value.reason, caught.value.outcome) == (Reason.CONDITION_FAILED, outcome)
        assert caught.value.revision == 4


@pytest.mark.parametrize("reason", [Reason.NO_QUORUM, Reason.LAGGING, Reason.DISK_FULL])
def test_a_call_that_every_replica_refuses_ends_early(reason: Reason) -> None:
    """Each replica is asked once."""
    peers = Peers({2: [error(reason, "m")], 3: [not_leader(2)], 4: [error(Reason.STOPPED, "gone")]})

    with pytest.raises(HoldfastError) as caught:
        ask(peers, PUT, shard(9, 2, 3, 4, leader=2))

    assert caught.value.reason is reason
    assert sorted(peers.asked) == ["node:2", "node:3", "node:4"]


def test_a_busy_shard_is_the_callers_to_wait_for() -> None:
    """BUSY is returned with retry_after_ms, and no other replica is asked."""
    peers = Peers({2: [error(Reason.BUSY, "m", retry_after_ms=9)], 3: [DONE]})

    with pytest.raises(HoldfastError) as caught:
        ask(peers, PUT, shard(9, 2, 3, leader=2))

    assert (caught.value.retry_after_ms, peers.asked) == (9, ["node:2"])


def test_a_shard_that_has_moved_is_followed() -> None:
    """WRONG_SHARD names the new shard before this node's map has it."""
    moved = error(Reason.WRONG_SHARD, "m", shards=(shard(12, 4),))
    peers = Peers({2: [moved], 4: [DONE]})

    assert ask(peers, PUT, shard(9, 2)) == 4


def test_a_deadline_error_contains_the_last_refusal() -> None:
    """It arrives before the caller's own deadline.

    The outcome is refused, because no attempt was in doubt.
    """
    with pytest.raises(HoldfastError) as caught:
        ask(Peers({2: [not_leader()]}), PUT, shard(9, 2), timeout_s=0.3)

    assert (caught.value.reason, caught.value.outcome) == (Reason.DEADLINE, Outcome.REFUSED)
    assert "NOT_LEADER" in caught.value.message


def test_an_attempt_cut_off_by_the_deadline_does_not_hide_the_cause() -> None:
    """The caller sees the earlier refusal of the replicas."""
    get = pb.GetRequest(key=KEY, get=pb.Get(level=types.LEVEL_SESSION), token=TOKEN)
    lagging, cut_off = error(Reason.LAGGING, "behind"), error(Reason.DEADLINE, "the deadline passed")
    peers = Peers({2: [lagging, cut_off]})

    with pytest.raises(HoldfastError) as caught:
        ask(peers, get, shard(9, 2))

    assert caught.value.reason is Reason.DEADLINE
    assert "behind" in caught.value.message


def test_a_write_with_a_wrong_deadline_is_corrected() -> None:
    """The refusal contains the group's clock, so the next attempt has the right not_after."""
    peers = Peers({2: [error(Reason.TOO_LATE, "m"), DONE]})

    assert ask(peers, PUT, shard(9, 2)) == 2
