"""What `holdfast.admin` repeats, and how its waits end. tests/integration/test_sdk_admin.py has the rest."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager

import grpc
import holdfast
import holdfast.admin
import pytest
from holdfast.errors import Reason
from holdfast.v1 import placement_pb2 as pb

from tests.unit.holdfast_cli.console import serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin, plan, refusal

MERGED = pb.MergeShardsResponse(plan=plan())
RUNNING = pb.GetPlanResponse(plan=plan())


@contextmanager
def connected(service):
    with serving(service) as address, holdfast.admin.connect_blocking(address, timeout_s=30) as admin:
        yield admin


def test_a_change_that_was_refused_during_an_election_is_sent_again():
    """It had no effect."""
    service = ScriptedAdmin(MergeShards=[refusal(Reason.NOT_LEADER), MERGED])
    with connected(service) as admin:
        assert admin.merge_shards(2, 3).id == 7


def test_a_change_with_an_unknown_outcome_is_sent_once():
    """It may have been applied."""
    service = ScriptedAdmin(MergeShards=[grpc.StatusCode.UNAVAILABLE, MERGED])
    with connected(service) as admin, pytest.raises(holdfast.UnknownOutcomeError):
        admin.merge_shards(2, 3)

    assert len(service.requests("MergeShards")) == 1


def test_a_wait_returns_a_cancelled_plan_with_the_reason():
    """Also after a node has failed to answer."""
    cancelled = pb.GetPlanResponse(plan=plan(pb.Plan.PHASE_CANCELLED, "asked for"))
    service = ScriptedAdmin(
        CancelPlan=pb.CancelPlanResponse(plan=plan(pb.Plan.PHASE_CANCELLING)),
        GetPlan=[RUNNING, grpc.StatusCode.UNAVAILABLE, cancelled],
    )
    with connected(service) as admin:
        assert not admin.cancel_plan(7).has_ended
        ended = admin.wait_for_plan(7)

    assert (ended.phase, ended.progress) == ("cancelled", "asked for")


def test_a_wait_that_runs_out_says_that_the_plan_goes_on():
    """It is a DeadlineError."""
    with connected(ScriptedAdmin(GetPlan=RUNNING)) as admin:  # noqa: SIM117 - the second is the assertion
        with pytest.raises(holdfast.DeadlineError, match=r"plan 7 has not ended in 0\.1 s; it goes on"):
            admin.wait_for_plan(7, timeout_s=0.1)


def test_closing_the_client_ends_a_wait():
    """It would otherwise take the closed client for an outage, and try for a minute."""

    async def work(address):
        admin = await holdfast.admin.connect(address, timeout_s=30)
        waiting = asyncio.create_task(admin.wait_for_plan(7))
        await admin.get_plan(7)
        await admin.aclose()
        await waiting

    with serving(ScriptedAdmin(GetPlan=RUNNING)) as address, pytest.raises(holdfast.ClientUnusableError):
        asyncio.run(work(address))


def test_a_creation_waits_until_the_nodes_have_the_namespace():
    """A client that asked one of them before would be told that there is none."""

    class Late(ScriptedAdmin):
        asked_for_it = 0

        def GetMap(self, request, context):  # noqa: N802 - the name in the proto
            self.asked_for_it += request.namespace == "new"
            return pb.GetMapResponse(map={"shards": [{"group": 9}] * (self.asked_for_it >= 3)})

        def ListNodes(self, request, context):  # noqa: N802 - the name in the proto
            return pb.ListNodesResponse(nodes=[{"id": 1, "address": address, "state": "STATE_UP"}])

    service = Late(CreateNamespace=pb.CreateNamespaceResponse(namespace={"name": "new"}))
    with serving(service) as address, holdfast.admin.connect_blocking(address, timeout_s=30) as admin:
        admin.create_namespace("new")

    assert service.asked_for_it == 3
