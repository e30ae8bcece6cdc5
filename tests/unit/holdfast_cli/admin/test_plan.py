"""holdfast_cli.admin.plan: lists, follows and cancels plans."""

from __future__ import annotations

import click
import pytest
from holdfast.errors import Reason
from holdfast.v1 import placement_pb2 as pb
from holdfast_cli.app import root
from holdfast_node.placement.cluster import Refusal
from holdfast_node.placement.commands import CancelPlan
from holdfast_node.placement.plan import Phase

from tests.placement_world import cluster, move
from tests.unit.holdfast_cli.console import Console, serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin, plan, refusal

DONE = pb.Plan.PHASE_DONE
CANCELLED = pb.Plan.PHASE_CANCELLED


def ask(service, *words):
    with serving(service) as address:
        return Console().run(*words, "--endpoints", address)


def listed(*plans):
    return pb.ListPlansResponse(plans=plans)


def test_list_shows_running_plans_and_history_ended_ones():
    service = ScriptedAdmin(
        ListPlans=listed(plan(id=8), plan(DONE, id=7, ended_ms=3000), plan(CANCELLED, id=6))
    )
    with serving(service) as address:
        under_way = Console().json("plan", "list", "--endpoints", address)
        ended = Console().json("plan", "history", "--endpoints", address)
        last = Console().json("plan", "history", "--limit", "1", "--endpoints", address)

    assert [entry["id"] for entry in under_way] == [8]
    assert [entry["id"] for entry in ended] == [7, 6]
    assert [entry["id"] for entry in last] == [7]
    assert [request.ended for request in service.requests("ListPlans")] == [False, True, True]


def test_an_empty_list_names_the_next_command():
    """`plan explain` shows why no plan is running."""
    result = ask(ScriptedAdmin(ListPlans=listed()), "plan", "list")

    assert (result.exit_code, "holdfast plan explain" in result.stderr) == (0, True)


def test_a_plan_of_a_newer_server_is_shown_with_its_number():
    """An unknown phase or kind does not break the list."""
    result = ask(ScriptedAdmin(ListPlans=listed(plan(99, kind=98))), "plan", "list")

    assert (result.exit_code, "98" in result.stdout, "99" in result.stdout) == (0, True, True)


def test_show_prints_the_shards_and_the_reason():
    """Source shards, target shards and the reason of the plan."""
    result = ask(ScriptedAdmin(GetPlan=pb.GetPlanResponse(plan=plan(progress="copies"))), "plan", "show", "7")

    assert "plan 7: split, prepare: copies\nreason: asked for" in result.stderr
    assert [line.split()[:2] for line in result.stdout.splitlines()[1:]] == [
        ["source", "2"], ["target", "4"], ["target", "5"],
    ]  # fmt: skip


def test_show_with_wait_returns_when_the_plan_ends():
    """Exit code 3 if the plan was cancelled."""
    steps = [plan(), plan(), plan(DONE)]
    done = ScriptedAdmin(GetPlan=[pb.GetPlanResponse(plan=step) for step in steps])
    gone = ScriptedAdmin(GetPlan=pb.GetPlanResponse(plan=plan(CANCELLED)))

    assert ask(done, "plan", "show", "7", "--wait").exit_code == 0
    assert ask(gone, "plan", "show", "7", "--wait").exit_code == 3
    assert ask(gone, "plan", "show", "7").exit_code == 0


def test_an_unknown_plan_is_refused_with_the_next_step():
    """The hint names the commands that list plans."""
    result = ask(ScriptedAdmin(GetPlan=refusal(message="no plan 9")), "plan", "show", "9")

    assert (result.exit_code, "holdfast plan history" in result.stderr) == (3, True)


def test_cancel_waits_until_the_plan_is_cancelled():
    service = ScriptedAdmin(
        CancelPlan=pb.CancelPlanResponse(plan=plan(pb.Plan.PHASE_CANCELLING)),
        GetPlan=pb.GetPlanResponse(plan=plan(CANCELLED)),
    )

    result = ask(service, "plan", "cancel", "7")

    assert (result.exit_code, "plan 7: cancelled" in result.stderr) == (0, True)


def test_cancelling_too_late_is_exit_code_3():
    """Both if the cluster refuses and if the plan was done before the request arrived."""
    sealed = ScriptedAdmin(CancelPlan=refusal(Reason.CONDITION_FAILED, message="its sources are sealed"))
    done = ScriptedAdmin(CancelPlan=pb.CancelPlanResponse(plan=plan(DONE)))

    assert "sealed" in ask(sealed, "plan", "cancel", "7").stderr
    assert (ask(sealed, "plan", "cancel", "7").exit_code, ask(done, "plan", "cancel", "7").exit_code) == (
        3,
        3,
    )


def test_a_dry_run_of_cancel_only_reads_the_plan():
    """Possible before the sources are sealed, refused afterwards."""
    early = ScriptedAdmin(GetPlan=pb.GetPlanResponse(plan=plan()))
    late = ScriptedAdmin(GetPlan=pb.GetPlanResponse(plan=plan(pb.Plan.PHASE_RETIRE)))

    assert ask(early, "plan", "cancel", "7", "--dry-run").exit_code == 0
    assert ask(late, "plan", "cancel", "7", "--dry-run").exit_code == 3
    assert early.requests("CancelPlan") == late.requests("CancelPlan") == []


@pytest.mark.parametrize("phase", list(Phase), ids=lambda phase: phase.name)
def test_a_dry_run_of_cancel_accepts_the_phases_that_the_cluster_accepts(phase):
    world = cluster(4)
    started = world.state.apply(move(world, 2, 1, 2, 4)).plan
    world.state.plans[started.id] = started._replace(phase=phase)
    is_refused = isinstance(world.state.preview(CancelPlan(started.id, "", world.now_ms)), Refusal)
    service = ScriptedAdmin(GetPlan=pb.GetPlanResponse(plan=plan(int(phase))))

    assert ask(service, "plan", "cancel", "7", "--dry-run").exit_code == 3 * is_refused


def test_op_is_the_former_name_and_is_offered_nowhere():
    """The alias gives the same JSON and exit codes."""
    service = ScriptedAdmin(ListPlans=listed(plan()), GetPlan=refusal(), CancelPlan=refusal())
    for words in (("list",), ("history",), ("show", "9"), ("cancel", "9")):
        old, new = (ask(service, noun, *words, "-o", "json") for noun in ("op", "plan"))
        assert (old.exit_code, old.stdout, old.stderr) == (new.exit_code, new.stdout, new.stderr)
        assert old.exit_code in (0, 3)

    assert "\n  op " not in Console().run("--help").stdout
    assert "holdfast op" not in Console().run("ops").stderr + Console().run("opp").stderr
    assert root.shell_complete(click.Context(root), "op") == []


@pytest.mark.parametrize("words", [("list",), ("history", "--limit", "1000")])
def test_a_list_asks_for_as_many_plans_as_a_node_gives(words):
    """A node refuses a limit above 1000, and silently takes 100 for none."""
    service = ScriptedAdmin(ListPlans=listed())
    ask(service, "plan", *words)

    assert [request.limit for request in service.requests("ListPlans")] == [1000]
