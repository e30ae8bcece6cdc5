"""holdfast_node.status.cluster_view: rates and shards from the answers of nodes. Also checks.py."""

from __future__ import annotations

import pytest
from holdfast._shared.status.overview import NodeReplica, Overview
from holdfast._shared.status.rates import percentile_ms
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.monitoring.histogram import SECONDS
from holdfast_node.placement.cluster import Namespace
from holdfast_node.status import checks
from holdfast_node.status.cluster_view import ClusterView, Report

NODES = (1, 2, 3)
SHARD = Shard("shop", KeyRange(b"", b""), 2, 1, tuple(Replica(node, f"host:{node}") for node in NODES), 0)


def filled(overview, reports, at, before, *due):
    found = ClusterView(overview, reports, at, *due)
    list(found.fill(before))
    return found


def picture(at, totals, before=None, size=0, marked=None):
    """totals: the counters of the nodes that answer. The first of them leads. marked: those 10 s ago."""
    reports, replicas = {}, []
    for node, total in totals.items():
        figures = {"shop": {"total": total, "earlier": marked, "earlier_ms_ago": 10_000}} if total else {}
        reports[node] = Report(pb.ListReplicasResponse(figures={"namespaces": figures}), at)
        role = "ROLE_FOLLOWER" if replicas else "ROLE_LEADER"
        status = pb.ReplicaStatus(shard={"group": 2}, role=role, has_quorum=True, bytes=size)
        replicas.append(NodeReplica(node, status))
    nodes = [pb.Node(id=node, state="STATE_UP") for node in NODES]
    unanswered = dict.fromkeys(set(NODES) - set(totals), "is down")
    return filled(Overview("test", 1, [SHARD], nodes, replicas, None, unanswered), reports, at, before)


def reads(count):
    return {"reads": [count]}


@pytest.mark.parametrize(
    ("earlier", "later", "per_s"),
    [
        pytest.param({1: 1000, 2: 500}, {1: 1200, 2: 600}, 150, id="steady"),
        pytest.param({1: 1000, 2: 0}, {2: 200, 1: 1000}, 100, id="a new leader has its first reads"),
        pytest.param({1: 1000, 2: 500}, {1: 1200, 2: 100}, 150, id="a node has restarted"),
        pytest.param({1: 1000, 2: 500}, {1: 1200}, 100, id="a node has died"),
        pytest.param({1: 1000}, {1: 1200, 2: 500}, 150, id="a node is back, with its last 10 s"),
    ],
)
def test_rates_do_not_jump(earlier, later, per_s):
    """The pictures are 2 s apart."""
    earlier, later = ({node: n and reads(n) for node, n in each.items()} for each in (earlier, later))

    assert picture(12, later, picture(10, earlier)).rates["shop"]["reads"] == per_s


def test_the_first_cluster_view_has_the_rates_of_the_last_seconds():
    """So has one after a long pause, not those of the pause."""
    old = picture(10, {1: reads(1)})

    for before in (None, old):
        assert picture(500, {1: reads(9000)}, before, marked=reads(8000)).rates["shop"]["reads"] == 100


def test_rates_span_the_long_pauses_of_a_large_cluster():
    """Its callers are told to ask rarely."""
    old = picture(10, {1: reads(1000)})
    old.next_at = 30

    assert picture(30, {1: reads(3000)}, old).rates["shop"]["reads"] == 100


def test_percentiles_are_those_of_all_operations_together():
    """One node has served 95 reads within 0.1 ms, another 5 in 0.5 to 1 ms."""
    rates = picture(10, {1: reads(95), 2: {"reads": [0, 0, 0, 5]}}).rates["shop"]

    assert [percentile_ms(rates, "reads", SECONDS, percent) for percent in (50, 99)] == [0.053, 0.9]


def test_a_shard_whose_nodes_are_all_down_is_unavailable():
    """Although nobody reports it. Its size is not known, and not 0."""
    found = picture(10, {})

    assert (found.shards[2].state, found.shards[2].HasField("keys")) == (
        found.shards[2].STATE_UNAVAILABLE,
        False,
    )
    assert "no-majority" in {problem.kind for problem in found.problems}


def test_a_replica_on_a_full_disk_degrades_its_shard():
    """It takes no writes, however small its lag still is. The finding names the node once."""
    well = picture(10, dict.fromkeys(NODES))
    assert well.shards[2].state == well.shards[2].STATE_HEALTHY
    well.reports[3].answer.own_problems["disk-full"] = "node 3 refuses writes"
    found = filled(well.overview, well.reports, 11, None)

    assert found.shards[2].state == found.shards[2].STATE_DEGRADED
    problems = checks.node_problems(found.overview.nodes, found.reports)
    assert [problem.text for problem in problems] == ["node 3 refuses writes"]


@pytest.mark.parametrize(
    ("settings", "refused_by", "kinds"),
    [
        ({"budget_bytes": 1000, "limits": {"bytes": 1000}}, "", []),
        ({"budget_bytes": 1000, "eviction": "EVICTION_NOEVICT"}, "", ["shard-full"]),
        ({"limits": {"bytes": 1000}, "eviction": "EVICTION_NOEVICT"}, "", ["near-limit"]),
        ({}, "operations_per_s", ["at-limit"]),
        ({"replicas": 5}, "", ["few-replicas"]),
    ],
)
def test_problems_of_a_namespace(settings, refused_by, kinds):
    """It has 950 bytes, and refusals, which only count if a limit is their cause."""
    found = picture(10, {1: {"refusals": [{"reason": "BUSY", "limit": refused_by, "count": 3}]}}, size=950)
    problems = checks.namespace_problems(pb.Namespace(name="shop", **settings), [SHARD], found)

    assert [problem.kind for problem in problems] == kinds


def test_a_drain_is_stuck_if_the_planner_has_met_a_lasting_obstacle():
    passing, lasting = pb.Obstacle(text="a copy"), pb.Obstacle(text="a cordon", is_lasting=True)
    nodes = [
        pb.Node(id=1, draining=True, obstacles=[lasting, passing]),
        pb.Node(id=2, draining=True, obstacles=[passing]),
        pb.Node(id=3, obstacles=[lasting]),
    ]
    found = checks.drain_problems(Overview("test", 1, [SHARD], nodes, [], None, {}))

    assert [(each.kind, each.text) for each in found] == [
        ("drain-stuck", "the drain of node 1 is held up: a cordon")
    ]


def overview_on(hosts, holders, down=(), draining=()):
    """Node 1 is on the host named by the first letter, and so on."""
    nodes = [
        pb.Node(
            id=n,
            address=f"{host}:{n}",
            state="STATE_DOWN" if n in down else "STATE_UP",
            draining=n in draining,
        )
        for n, host in enumerate(hosts, 1)
    ]
    shard = SHARD._replace(replicas=tuple(Replica(n, nodes[n - 1].address) for n in holders))
    return Overview("test", 1, [shard], nodes, [], None, {})


@pytest.mark.parametrize(
    ("overview", "texts"),
    [
        (overview_on("abcabc", (1, 2, 3, 4, 5)), []),
        (overview_on("aaa", (1, 2, 3)), []),
        (
            overview_on("abab", (1, 2, 3)),
            ["the loss of host a would stop shard 2, where it has 2 of 3 replicas"],
        ),
        (overview_on("abca", (1, 4)), []),
        (
            overview_on("abca", (1, 2, 4), draining=[3]),
            ["the loss of host a would stop shard 2, where it has 2 of 3 replicas"],
        ),
        (overview_on("abcde", (1, 2, 3, 4, 5), down=[5]), []),
        (overview_on("abc", (1, 2, 3), down=[2, 3]), []),
        (
            overview_on("abca", (1, 2, 4), down=[3]),
            ["the loss of host a would stop shard 2, where it has 2 of 3 replicas"],
        ),
        (
            overview_on("abca", (1, 2, 3, 4)),
            ["the loss of host a would stop shard 2, where it has 2 of 4 replicas"],
        ),
        (
            overview_on("abcab", (1, 2, 3, 4, 5), down=[5]),
            ["without node 5, the loss of one more host (a) would stop shard 2"],
        ),
    ],
)
def test_health_names_the_hosts_whose_loss_would_stop_a_shard(overview, texts):
    """With two hosts and three replicas or more. A shard that has stopped has a graver finding."""
    assert [problem.text for problem in checks.host_problems(overview)] == texts


@pytest.mark.parametrize(
    ("third", "due"),
    [
        ({"state": "STATE_DOWN"}, 3),
        ({"cordoned_until_ms": 2**62}, 3),
        ({"draining": True}, 1),
        ({"expected": True}, 1),
        ({"incarnation": 7, "weight": 0}, 1),
    ],
)
def test_replicas_are_due_on_nodes_that_are_only_cordoned_or_down(third, due):
    nodes = [pb.Node(id=1, state="STATE_UP"), pb.Node(id=2, state="STATE_UP"), pb.Node(id=3, **third)]

    assert checks.due_replicas([Namespace("shop")], nodes, was_recovered=False).counts == {
        "shop": due,
        "": due,
    }


def test_no_replica_is_due_that_would_give_a_host_the_majority():
    nodes = overview_on("abcaaa", ()).nodes

    assert (
        checks.due_replicas([Namespace("shop", replicas=5)], nodes, was_recovered=False).counts["shop"] == 3
    )


@pytest.mark.parametrize(
    ("members", "holders", "wanted", "was_recovered", "kinds"),
    [
        ((1,), (1,), 3, False, []),
        ((1,), (1,), 3, True, ["no-redundancy"]),
        ((1,), (1,), 1, True, []),
        ((1, 2), (1, 2), 3, False, ["few-replicas"]),
        ((1, 2, 3), (1,), 3, False, ["replicas-pending"]),
        ((1, 2, 3), (1,), 3, True, ["no-redundancy"]),
        ((1, 2, 4), (1, 2, 3), 3, False, ["no-redundancy"]),
        ((1, 2, 3, 4, 5), (1, 2, 3), 5, True, ["few-replicas"]),
    ],
)
def test_missing_replicas_are_a_problem_if_they_were_lost(members, holders, wanted, was_recovered, kinds):
    """A replica on a node that is no longer a member is missing too."""
    nodes = [pb.Node(id=node, state="STATE_UP") for node in members]
    shard = SHARD._replace(replicas=tuple(Replica(node, "") for node in holders))
    due = checks.due_replicas([Namespace("shop", replicas=wanted)], nodes, was_recovered=was_recovered)
    found = filled(Overview("test", 1, [shard], nodes, [], None, {}), {}, 0, None, due)

    assert [problem.kind for problem in checks.replica_problems("shop", wanted, [shard], found)] == kinds


@pytest.mark.parametrize(
    ("state", "keys"),
    [
        ({"role": "ROLE_LEADER"}, 7),
        ({"role": "ROLE_LEADER", "has_quorum": True, "is_catching_up": True}, None),
        ({"role": "ROLE_FOLLOWER", "has_quorum": True}, 7),
        ({"role": "ROLE_CANDIDATE"}, None),
    ],
)
def test_only_a_current_replica_gives_the_size_of_its_shard(state, keys):
    """After a start it has the keys of its snapshot, and without a leader it may have missed any."""
    replica = NodeReplica(1, pb.ReplicaStatus(shard={"group": 2}, keys=7, **state))
    row = filled(Overview("test", 1, [SHARD], [], [replica], None, {}), {}, 0, None).shards[2]

    assert (row.keys if row.HasField("keys") else None) == keys


def test_a_node_that_is_full_of_cached_keys_has_no_problem():
    """It holds itself at about 85 % of its memory, and at times a little above."""
    node = pb.Node(id=1, memory_used_bytes=87, memory_limit_bytes=100)

    assert list(checks.node_problems([node], {1: Report(pb.ListReplicasResponse(figures={}), 0)})) == []


def test_problems_of_queues_memory_and_backups():
    """A node that has missed the latest backup does not make it old."""
    queues = [{"fullness": 0.5}, {"oldest_ms": 400_000}, {"fullness": 0.3, "oldest_ms": 1000, "refused": 1}]
    space = pb.Namespace(consumers=[{"figures": figures} for figures in queues])
    answer = pb.ListReplicasResponse(own_problems={"disk-full": "no room"}, backup_ms=1)
    stale, fresh = Report(answer, 0), Report(pb.ListReplicasResponse(backup_ms=10**12), 0)
    node = pb.Node(id=1, memory_used_bytes=91, memory_limit_bytes=100)
    problems = [*checks.queue_problems(space), *checks.node_problems([node], {1: stale})]
    problems += [*checks.backup_problems([stale], 10**12), *checks.backup_problems([stale, fresh], 10**12)]

    kinds = ["queue-full", "queue-stuck", "set-aside", "disk-full", "memory-high", "backup-old"]
    assert [problem.kind for problem in problems] == kinds


def test_building_a_cluster_view_handles_at_most_one_shard_per_step():
    """All of them together would hold up the node's calls."""
    shards = [SHARD._replace(group=group) for group in range(2, 7)]
    found = ClusterView(Overview("test", 1, shards, [], [], None, {}), {}, 0)

    assert {len(found.shards) for _ in found.fill(None)} == {0, 1, 2, 3, 4, 5}


def test_a_backup_from_the_future_does_not_pass_for_a_recent_one():
    now_ms = 10**12
    reports = [Report(pb.ListReplicasResponse(backup_ms=now_ms + 30 * 86_400_000), 0)]

    assert [finding.kind for finding in checks.backup_problems(reports, now_ms)] == ["backup-old"]
