"""holdfast_cli.admin.waiting: a wait survives lost answers, and Ctrl-C never stops the work."""

from __future__ import annotations

import os
import signal

import grpc
import pytest
from holdfast._admin import polling
from holdfast.errors import Reason
from holdfast.v1 import placement_pb2 as pb
from holdfast_cli.progress_display import ProgressDisplay

from tests.unit.holdfast_cli.console import Console, serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin, plan, refusal

UNDER_WAY = pb.GetPlanResponse(plan=plan())
DONE = pb.GetPlanResponse(plan=plan(pb.Plan.PHASE_DONE))


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    """Polls without a pause."""
    monkeypatch.setattr(polling, "POLL_S", 0.001)


def follow(*answers):
    service = ScriptedAdmin(GetPlan=[UNDER_WAY, *answers])
    with serving(service) as address:
        return Console().run("plan", "show", "7", "--wait", "--endpoints", address)


@pytest.mark.parametrize(
    "gap", [grpc.StatusCode.UNAVAILABLE, refusal(Reason.NO_QUORUM), refusal(Reason.NOT_LEADER)]
)
def test_a_wait_survives_a_change_of_the_leader(gap):
    """One message is printed, and the wait continues."""
    result = follow(gap, gap, DONE)

    assert (result.exit_code, result.stderr.count("still trying")) == (0, 1)


def test_a_wait_ends_at_a_permanent_error():
    """Exit code 4, because the plan may continue."""
    result = follow(refusal(Reason.INVALID, message="no plan 7"))

    assert (result.exit_code, "no plan 7" in result.stderr) == (4, True)


def test_a_wait_ends_when_no_node_answers_for_long(monkeypatch):
    """Exit code 4, with the command that follows the plan again."""
    monkeypatch.setattr(polling, "UNANSWERED_S_MAX", 0.01)

    result = follow(grpc.StatusCode.UNAVAILABLE)

    assert (result.exit_code, "holdfast plan show 7 --wait" in result.stderr) == (4, True)


def test_ctrl_c_only_ends_the_wait():
    """The plan continues. Exit code 4, with the command that follows it. No request cancels the plan."""

    def interrupt(_):
        if len(service.requests("GetPlan")) == 3:
            os.kill(os.getpid(), signal.SIGINT)
        return UNDER_WAY

    service = ScriptedAdmin(MergeShards=pb.MergeShardsResponse(plan=plan()), GetPlan=interrupt)
    with serving(service) as address:
        result = Console().run("shard", "merge", "2", "3", "--endpoints", address)

    assert result.exit_code == 4
    assert "plan 7 continues in the cluster; `holdfast plan show 7 --wait` follows it" in result.stderr
    assert service.requests("CancelPlan") == []


def test_on_a_terminal_progress_is_a_bar(monkeypatch, capsys):
    """No lines are printed, and brackets in the text are not taken for markup."""
    monkeypatch.setattr("sys.stderr.isatty", lambda: True, raising=False)

    with ProgressDisplay("plan 7") as display:
        display.show(1, 3, "prepare: [a, b) copies")
        display.print("no news")

    printed = capsys.readouterr()
    assert printed.out == ""
    assert "plan 7: prepare" not in printed.err
    assert "no news" in printed.err


def test_only_a_new_text_prints_a_line(capsys):
    with ProgressDisplay("plan 7") as display:
        for text in ("prepare", "prepare", "seal"):
            display.show(1, 3, text)

    assert capsys.readouterr().err == "plan 7: prepare\nplan 7: seal\n"
