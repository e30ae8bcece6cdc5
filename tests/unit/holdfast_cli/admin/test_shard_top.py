"""holdfast_cli.admin.shard_top: write rates from two readings, and the order of the shards."""

from __future__ import annotations

import pytest
from holdfast.v1 import placement_pb2 as pb

from tests.unit.holdfast_cli.console import Console, ScriptedPlacement, serving, shard


class Growing(ScriptedPlacement):
    """Two shards, whose revisions grow by `grows` from one reading to the next."""

    def __init__(self, grows):
        super().__init__([shard(2, b"", b"m"), shard(3, b"m")], [], [])
        self._nodes.append(pb.Node(id=1, state=pb.Node.STATE_UP))
        self.grows = grows
        self.looks = 0

    def ListReplicas(self, request, context):  # noqa: N802 gRPC's names
        self.looks += 1
        figures = ((2, 10, 9000), (3, 90, 100))
        replicas = [
            pb.ReplicaStatus(
                shard=shard(group), role=pb.ReplicaStatus.ROLE_LEADER, keys=keys, bytes=size,
                revision=1000 + self.looks * self.grows[group],
            )
            for group, keys, size in figures
            if group in self.grows
        ]  # fmt: skip
        return pb.ListReplicasResponse(node=1, replicas=replicas)


@pytest.fixture
def top():
    def ask(grows, *words):
        with serving(service := Growing(grows)) as address:
            service._nodes[0].address = address
            return Console().json("shard", "top", "--over", "50ms", *words, "--endpoints", address)

    return ask


def test_the_busiest_shard_comes_first(top):
    """The write rate is the growth of the revision divided by the time between the readings."""
    rows = top({2: 500, 3: 50_000})

    assert [row["shard"] for row in rows] == [3, 2]
    assert 0 < rows[1]["writes_per_s"] <= 10_000
    assert rows[0]["writes_per_s"] == pytest.approx(100 * rows[1]["writes_per_s"], rel=0.02)


def test_by_and_limit_choose_the_order_and_the_number(top):
    """By bytes and by keys, with and without --limit."""
    assert [row["shard"] for row in top({2: 500, 3: 50_000}, "--by", "bytes")] == [2, 3]
    assert [row["shard"] for row in top({2: 500, 3: 50_000}, "--by", "keys", "--limit", "1")] == [3]


def test_a_shard_without_an_answering_replica_has_no_rate(top):
    """Its rate is null, not 0, and it comes last."""
    rows = top({2: 0})

    assert [(row["shard"], row["writes_per_s"]) for row in rows] == [(2, 0.0), (3, None)]


@pytest.mark.parametrize("option", ["--keys", "--over=1ms"])
def test_an_insecure_node_is_warned_of(option):
    """As by every command that asks for the nodes."""
    with serving(service := Growing({2: 0})) as address:
        service._nodes[0].MergeFrom(pb.Node(address=address, insecure=True))
        result = Console().run("shard", "top", option, "--endpoints", address)

    assert "warning: INSECURE" in result.stderr
