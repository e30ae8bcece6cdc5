"""holdfast._shared.status.problems: one sentence for each problem, and none for a healthy cluster."""

from __future__ import annotations

from holdfast._shared.protocol.shard_messages import shard_message
from holdfast._shared.status import problems
from holdfast._shared.status.overview import NodeReplica, Overview
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard
from holdfast.v1 import placement_pb2 as pb

SHARD = Shard("default", KeyRange(b"", b""), 2, 1, tuple(Replica(n, f"h:{n}") for n in (1, 2, 3)), 1)


def as_texts(check):
    return lambda *arguments: [problem.text for problem in check(*arguments)]


find_problems, plan_problems = as_texts(problems.find_problems), as_texts(problems.plan_problems)
skew_problems, spread_problems = as_texts(problems.skew_problems), as_texts(problems.spread_problems)


def node(number, state="up", offset=0, **more):
    fields = {"address": f"h:{number}", "incarnation": 1, "weight": 100, "version": "0.4.0", **more}
    return pb.Node(id=number, state=f"STATE_{state.upper()}", clock_offset_ms=offset, **fields)


def replica(
    number,
    role="follower",
    applied=10,
    digest="aa",
    *,
    quorum=True,
    stopped="",
    of=SHARD,
    size=400,
    commit=10,
):
    status = pb.ReplicaStatus(
        shard=shard_message(of),
        role=f"ROLE_{role.upper()}",
        term=3,
        commit_index=commit,
        applied_index=applied,
        has_quorum=quorum,
        digest=digest,
        bytes=size,
        stopped_because=stopped,
    )
    return NodeReplica(number, status)


def problems_of(nodes, replicas, group=None, of_group=(), unanswered=None):
    return find_problems(
        Overview("test", 1, [SHARD], nodes, [*replicas, *of_group], group, {**(unanswered or {})})
    )


HEALTHY = [replica(1, "leader"), replica(2), replica(3)]
NODES = [node(1), node(2), node(3)]


def test_a_healthy_cluster_has_no_problems():
    assert list(problems_of(NODES, HEALTHY)) == []


def test_each_problem_is_one_sentence():
    """A node that is down, a wrong clock, no leader, no quorum, a stopped replica and a lagging one."""
    down = list(
        problems_of([node(1), node(2, "down"), node(3, offset=-900)], HEALTHY, unanswered={2: "is gone"})
    )
    headless = list(problems_of(NODES, [replica(2), replica(3)]))
    alone = list(problems_of(NODES, [replica(1, "leader", quorum=False), replica(2, stopped="damage")]))
    behind = list(problems_of(NODES, [replica(1, "leader", applied=20_020, commit=20_020), replica(2)]))

    assert [text.split()[0:4] for text in down] == [
        ["node", "2", "(h:2)", "is"],
        ["the", "clock", "of", "node"],
    ]
    assert "has no leader" in headless[0]
    assert "has no quorum" in alone[0]
    assert "has stopped: damage" in alone[1]
    assert "20010 log entries behind" in behind[0]


def test_the_placement_group_is_checked_like_a_shard():
    """Its replicas only count for itself, and a stopped one is reported."""
    group = SHARD._replace(namespace="", group=9)
    own = [replica(entry.node, entry.role, of=group) for entry in HEALTHY]
    stopped = [*own[:2], replica(3, "stopped", stopped="damage", of=group)]

    assert list(problems_of(NODES, HEALTHY, group, own)) == []
    assert list(problems_of(NODES, HEALTHY, group, stopped)) == [
        "the replica of placement group 9 on node 3 has stopped: damage"
    ]
    assert list(problems_of(NODES, HEALTHY, group)) == [
        "placement group 9 has no leader: until it has one, no plan continues and no node can join"
    ]


def test_an_expected_node_is_not_down():
    """It is registered and has not joined yet."""
    expected = node(4, "down", expected=True)

    assert list(problems_of([*NODES, expected], HEALTHY)) == []


def in_zones(*zones):
    return [node(number, zone=zone) for number, zone in enumerate(zones, 1)]


def test_replicas_should_use_as_many_zones_as_possible():
    """Two of three possible zones are a problem. Two of two are not."""
    crowded = in_zones("a", "a", "b", "c")

    assert list(spread_problems(SHARD, crowded)) == [
        "the replicas of shard 2 (nodes 1,2,3) use 2 of 3 possible zones"
    ]
    assert list(spread_problems(SHARD, in_zones("a", "b", "c"))) == []
    assert list(spread_problems(SHARD, in_zones("a", "a", "b"))) == []
    assert list(spread_problems(SHARD, in_zones("", "", ""))) == []


def test_a_zone_without_a_usable_node_is_not_possible():
    """Its only node is draining, down, expected or has weight 0."""
    for hindered in ({"draining": True}, {"state": "down"}, {"weight": 0}, {"expected": True}):
        nodes = in_zones("a", "a", "b", "c")
        nodes[3] = node(4, zone="c", **hindered)

        assert list(spread_problems(SHARD, nodes)) == []


def test_replicas_should_use_different_hosts():
    """Two nodes on one host count once."""
    nodes = [node(n, address=f"{host}:740{n}") for n, host in enumerate("aabc", 1)]

    assert list(spread_problems(SHARD, nodes)) == [
        "the replicas of shard 2 (nodes 1,2,3) use 2 of 3 possible hosts"
    ]


def test_a_plan_is_overdue_after_ten_minutes_unless_it_has_ended():
    """The sentence includes the plan's progress."""
    old, young, done = (
        pb.Plan(id=7, kind="KIND_MOVE", phase=phase, progress="waits for node 4", created_ms=created_ms)
        for phase, created_ms in (("PHASE_PREPARE", 1), ("PHASE_PREPARE", 500_000), ("PHASE_DONE", 1))
    )

    assert list(plan_problems([old, young, done], 720_001)) == [
        "plan 7 (move) has been running for 12 min: prepare: waits for node 4"
    ]


def led_by(*leaders, size=100):
    """One shard for each leader, all of them on nodes 1 to 3."""
    shards = [SHARD._replace(group=group) for group in range(len(leaders))]
    replicas = [
        replica(leader, "leader", of=shard, size=size) for shard, leader in zip(shards, leaders, strict=True)
    ]
    return shards, replicas


def test_an_unbalanced_number_of_leaders_is_a_problem():
    """Only with ten shards per node or more, and a difference of one leader is allowed."""
    even = led_by(*[1, 2, 3] * 10)
    nearly = led_by(*[1, 2, 3] * 9, 1, 1, 2)
    far = led_by(*[1] * 20, *[2, 3] * 5)
    few = led_by(*[1] * 6)

    assert list(skew_problems(even[0], NODES, even[1], 10)) == []
    assert list(skew_problems(nearly[0], NODES, nearly[1], 10)) == []
    assert list(skew_problems(few[0], NODES, few[1], 10)) == []
    assert list(skew_problems(far[0], NODES, far[1], 10)) == [
        "node 1 leads 20 shards; its share is 10",
        "node 2 leads 5 shards; its share is 10",
        "node 3 leads 5 shards; its share is 10",
    ]


def test_a_share_is_proportional_to_the_weight():
    """A node of half the weight leads half as many shards."""
    nodes = [node(1), node(2), node(3, weight=50)]
    shards, replicas = led_by(*[1, 2] * 12, *[3] * 6)

    assert [text for text in skew_problems(shards, nodes, replicas, 10) if "leads" in text] == []


def test_a_node_that_the_placement_group_does_not_know_has_the_default_weight():
    """Its message has weight 0, which would exclude it from the check."""
    nodes = [node(number, incarnation=0, weight=0) for number in (1, 2, 3)]
    shards, replicas = led_by(*[1] * 20, *[2, 3] * 5)

    assert "node 1 leads 20 shards; its share is 10" in skew_problems(shards, nodes, replicas, 10)


def test_an_unbalanced_amount_of_data_is_a_problem():
    """All shards are on two of three nodes, and the third stores nothing."""
    shards, replicas = led_by(*[1, 2] * 15, size=1 << 20)
    two = tuple(Replica(n, f"h:{n}") for n in (1, 2))
    shards = [shard._replace(replicas=two) for shard in shards]

    assert [text for text in skew_problems(shards, NODES, replicas, 10) if "stores" in text] == [
        "node 1 stores 30.0 MiB; its share is 20.0 MiB",
        "node 2 stores 30.0 MiB; its share is 20.0 MiB",
        "node 3 stores 0 B; its share is 20.0 MiB",
    ]


def test_a_leader_that_only_this_command_cannot_reach_is_no_missing_leader():
    """Its followers are in contact with it, so the shard serves. The node itself is reported."""
    followers = [replica(2), replica(3)]
    found = list(problems_of(NODES, followers, unanswered={1: "did not answer within 2 s"}))

    assert found == ["node 1 (h:1) did not answer within 2 s"]


def test_a_shard_whose_majority_does_not_answer_has_no_known_leader():
    """The sentence names the nodes, because this command cannot know more."""
    alone = replica(3, "candidate", quorum=False)
    nodes = [node(1, "down"), node(2, "down"), node(3)]
    found = list(problems_of(nodes, [alone], unanswered={1: "is gone", 2: "is gone"}))

    assert found[:2] == ["node 1 (h:1) is down or cut off", "node 2 (h:2) is down or cut off"]
    assert "has no known leader: 2 of its 3 replicas do not answer (nodes 1, 2)" in found[2]


def test_a_shard_has_a_leader_while_any_follower_hears_it():
    """The link between node 1 and the leader is broken, and no write has told the followers apart."""
    followers = [replica(1, quorum=False), replica(3)]
    for follower in followers:
        follower.status.shard.leader = 2

    assert list(problems_of(NODES, followers, unanswered={2: "is silent"})) == ["node 2 (h:2) is silent"]


def test_a_node_that_answers_is_not_down():
    """Only the connection between it and the node that reports it is broken."""
    found = list(problems_of([node(1), node(2, "down"), node(3)], HEALTHY))

    assert found == ["node 2 (h:2) answers, but another node has no connection to it"]


def test_a_node_that_has_joined_and_was_never_heard_may_have_a_closed_port():
    nodes = [pb.Node(id=1, address="h:7400", incarnation=1), pb.Node(id=2, address="h:7401", version="0.4.0")]
    found = Overview("test", 1, [], nodes, [], None, {1: "did not answer", 2: "did not answer"})

    assert [problem.text for problem in problems.node_problems(found)] == [
        "node 1 (h:7400) is down, or the other nodes cannot connect to h:17400",
        "node 2 (h:7401) is down or cut off",
    ]
