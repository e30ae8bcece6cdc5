"""holdfast_cli.admin.hosts, through the verbs that take a host."""

from __future__ import annotations

import pytest
from holdfast._admin import polling, survey
from holdfast._shared.hosts import is_named
from holdfast.errors import Reason
from holdfast.types import Outcome
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.cluster_pb2 import ListEventsResponse
from holdfast_cli.admin import node_cordon

from tests.unit.five_nodes import FOREVER_MS, nodes, overview
from tests.unit.holdfast_cli.console import Console, serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin, refusal


def cluster(changes=None, **scripts):
    def cordon_host(request):
        return pb.CordonHostResponse(nodes=[each for each in nodes() if is_named(request.host, each.address)])

    def changed(kind):
        return lambda request: kind(node=pb.Node(id=request.node))

    usual = {"SetNode": changed(pb.SetNodeResponse), "RemoveNode": changed(pb.RemoveNodeResponse)}
    usual["CordonHost"] = cordon_host
    usual["ListPlans"] = pb.ListPlansResponse()
    return ScriptedAdmin(nodes=nodes(changes), **usual | scripts)


def changes_at(service):
    return [
        *(each for each in service.requests("SetNode") if each != pb.SetNodeRequest(node=each.node)),
        *service.requests("RemoveNode"),
    ]


@pytest.fixture
def overviews(monkeypatch):
    """What successive surveys find. The last one repeats."""
    found = [overview()]

    async def next_one(*_, **__):
        return found.pop(0) if len(found) > 1 else found[0]

    monkeypatch.setattr(survey, "overview", next_one)
    monkeypatch.setattr(polling, "POLL_S", 0.001)
    monkeypatch.setattr(node_cordon, "SETTLE_S", 0)
    monkeypatch.setattr(node_cordon, "RETRY_PAUSE_S", 0)
    return found


def run(service, line):
    with serving(service) as address:
        return Console().run(*line.split(), "--endpoints", address)


@pytest.mark.slow
@pytest.mark.usefixtures("overviews")
@pytest.mark.parametrize("verb", ["uncordon", "drain", "remove"])
@pytest.mark.parametrize(
    ("name", "ids"),
    [
        ("cache-3", {3, 4}), ("CACHE-3.", {3, 4}), ("cache-3:7401", {4}), ("4", {4}), ("fd00::5", {5}),
        ("[FD00:0::5]", {5}), ("[fd00::5]:7400", {5}), ("cache", set()), ("cache-3:7402", set()),
    ],
)  # fmt: skip
def test_all_verbs_find_the_same_nodes(verb, name, ids):
    result = run(service := cluster(), f"node {verb} {name}")

    assert {request.node for request in changes_at(service)} == ids
    assert (result.exit_code, "the hosts are a, b, cache-3" in result.stderr) == (0 if ids else 3, not ids)


@pytest.mark.usefixtures("overviews")
@pytest.mark.parametrize("verb", ["cordon", "uncordon", "drain", "remove"])
def test_a_dry_run_changes_no_node_of_the_host(verb):
    result = run(service := cluster(), f"node {verb} cache-3 --dry-run")

    sent = [*changes_at(service), *service.requests("CordonHost")]
    assert (result.exit_code, {request.dry_run for request in sent}) == (0, {True})


@pytest.mark.usefixtures("overviews")
@pytest.mark.parametrize(("verb", "successes"), [("uncordon", 1), ("drain", 2), ("drain", 3)])
def test_a_failure_halfway_is_not_reported_as_a_refusal(verb, successes):
    answers = [*[pb.SetNodeResponse()] * successes, refusal(Reason.CONDITION_FAILED)]

    result = run(cluster(SetNode=answers), f"node {verb} cache-3")

    assert (result.exit_code, "Run the command again" in result.stderr) == (4, True)
    assert "nothing was changed" not in result.stderr


def test_no_node_of_a_host_takes_replicas_once_the_first_one_drains():
    run(service := cluster(), "node drain cache-3")

    changes = [each for each in service.requests("SetNode") if not each.dry_run]
    sent = [(each.node, each.draining, each.cordon_ms > 0) for each in changes]
    assert sent == [(3, False, True), (4, False, True), (3, True, False), (4, True, False)]
    assert all(each.force for each in service.requests("SetNode") if each.cordon_ms)


def test_a_drain_keeps_the_operators_cordon_and_warns_of_two_hosts():
    service = cluster({3: {"cordoned_until_ms": FOREVER_MS}, 5: {"draining": True}})

    result = run(service, "node drain cache-3")

    assert {each.HasField("cordon_ms") for each in service.requests("SetNode") if each.node == 3} == {False}
    assert "warning: only a and b will remain" in result.stderr


def test_no_node_of_a_host_is_removed_if_one_cannot_go():
    service = cluster(RemoveNode=[pb.RemoveNodeResponse(), refusal(Reason.CONDITION_FAILED)])

    result = run(service, "node remove cache-3")

    assert (result.exit_code, [each.dry_run for each in service.requests("RemoveNode")]) == (3, [True, True])
    assert "holdfast node drain cache-3 --wait" in result.stderr


UNSAFE = refusal(Reason.CONDITION_FAILED, field="force", message="b is cordoned")
INTERRUPTED = refusal(Reason.LEADERSHIP_LOST, Outcome.UNKNOWN)


@pytest.mark.usefixtures("overviews")
def test_a_host_that_a_shard_needs_is_refused():
    refused = run(service := cluster(CordonHost=UNSAFE), "node cordon cache-3")

    assert (refused.exit_code, "b is cordoned" in refused.stderr, changes_at(service)) == (3, True, [])


@pytest.mark.usefixtures("overviews")
def test_a_forced_cordon_prints_the_warnings_of_the_cluster():
    service = cluster(CordonHost=pb.CordonHostResponse(nodes=[{"id": 1}], warnings=["b is not up"]))

    forced = run(service, "node cordon a --force")

    assert (forced.exit_code, "b is not up" in forced.stderr) == (0, True)
    assert [request.force for request in service.requests("CordonHost")] == [True]


@pytest.mark.usefixtures("overviews")
def test_a_cordon_that_fails_halfway_is_not_reported_as_a_refusal():
    result = run(cluster(CordonHost=refusal(Reason.CONDITION_FAILED, Outcome.UNKNOWN)), "node cordon cache-3")

    assert (result.exit_code, "Do not stop the host" in result.stderr) == (4, True)
    assert "nothing was changed" not in result.stderr


@pytest.mark.usefixtures("overviews")
def test_cordon_waits_for_its_turn_through_a_change_of_leader():
    service = cluster(CordonHost=[UNSAFE, INTERRUPTED, UNSAFE, pb.CordonHostResponse(nodes=[{"id": 1}])])

    result = run(service, "node cordon a --wait")

    assert (result.exit_code, result.stderr.count("waiting: b is cordoned")) == (0, 1)
    assert [request.exclusive for request in service.requests("CordonHost")] == [True, True, False, True]


@pytest.mark.usefixtures("overviews")
def test_a_refusal_after_an_interrupted_attempt_lifts_the_cordons_that_it_may_have_left():
    service = cluster({4: {"cordoned_until_ms": FOREVER_MS}}, CordonHost=[INTERRUPTED, UNSAFE])

    result = run(service, "node cordon cache-3")

    assert (result.exit_code, changes_at(service)) == (3, [pb.SetNodeRequest(node=3, cordon_ms=0)])


@pytest.mark.usefixtures("overviews")
def test_an_interrupted_wait_spares_a_cordon_that_a_colleague_got_meanwhile():
    known, answers = nodes(), [UNSAFE, INTERRUPTED, UNSAFE, pb.CordonHostResponse()]

    def cordon_host(_request):
        known[0].cordoned_until_ms = FOREVER_MS
        return answers

    run(
        service := ScriptedAdmin(nodes=known, **cluster(CordonHost=cordon_host).scripts),
        "node cordon a --wait",
    )

    assert [request.exclusive for request in service.requests("CordonHost")] == [True] * 4
    assert changes_at(service) == []


@pytest.mark.usefixtures("overviews")
def test_uncordon_survives_the_restart_of_the_next_host():
    service = cluster(SetNode=[pb.SetNodeResponse(), INTERRUPTED, pb.SetNodeResponse()])

    assert run(service, "node uncordon cache-3").exit_code == 0
    assert [request.node for request in changes_at(service)] == [3, 4, 4]


def test_uncordon_waits_for_what_was_committed_when_it_began(overviews):
    """Under load, a follower is always a little behind."""
    down, behind = overview({4: {"state": "STATE_DOWN"}}), overview(applied=(20, 20, 8), committed=20)
    overviews[:] = [down, behind, overview(applied=(30, 30, 9), committed=30)]

    result = run(cluster(), "node uncordon cache-3")

    assert [line for line in result.stderr.splitlines() if line.startswith("cache-3: node")] == [
        "cache-3: node 4 is not up",
        "cache-3: node 3 is catching up with shard 2",
    ]
    assert result.exit_code == 0


@pytest.mark.parametrize(("cordoned_until_ms", "exit_code"), [(0, 3), (FOREVER_MS, 0)])
def test_uncordon_gives_up_on_a_node_that_stays_down_beyond_its_cordon(
    cordoned_until_ms, exit_code, overviews, monkeypatch
):
    monkeypatch.setattr(node_cordon, "DOWN_S_MAX", 0)
    down = overview({4: {"state": "STATE_DOWN", "cordoned_until_ms": cordoned_until_ms}})
    overviews[:] = [down, down, overview()]

    result = run(service := cluster(), "node uncordon cache-3")

    assert result.exit_code == exit_code
    assert bool(changes_at(service)) == (exit_code == 0)


@pytest.mark.parametrize("words", ["cache-3 --no-wait", "4"])
def test_a_node_that_is_down_can_be_uncordoned(words, overviews):
    overviews[:] = [overview({4: {"state": "STATE_DOWN"}})]

    assert run(cluster(), f"node uncordon {words}").exit_code == 0


def test_lists_name_hosts():
    with serving(cluster()) as address:
        listed = Console().json("node", "list", "--endpoints", address)
        shown = Console().json("node", "show", "CACHE-3", "--endpoints", address)

    assert [row["host"] for row in listed] == ["a", "b", "cache-3", "cache-3", "fd00::5"]
    assert [row["id"] for row in shown["nodes"]] == [3, 4]
    assert "host cache-3: nodes 3, 4" in run(cluster(), "node list").stderr


def test_a_host_is_unknown_only_if_it_has_neither_nodes_nor_events(monkeypatch):
    async def list_events(_admin, request):
        events = [{"node": 9, "address": "removed:7400", "text": "about-9"}]
        return ListEventsResponse(events=events if request.host == "removed" else [])

    monkeypatch.setattr("holdfast._admin.connection.Connection.list_events", list_events)

    rows = run(cluster(), "cluster events --node removed").stdout.splitlines()[1:]

    assert [row.split()[-2:] for row in rows] == [["removed", "about-9"]]
    assert run(cluster(), "cluster events --node cache-3").exit_code == 0
    assert run(cluster(), "cluster events --node cache-9").exit_code == 3
