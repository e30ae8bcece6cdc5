"""What `holdfast.admin` repeats, and how its waits end. tests/virtual/test_sdk_admin.py has the rest."""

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
CANCELLING = pb.CancelPlanResponse(plan=plan(pb.Plan.PHASE_CANCELLING))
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


def test_a_refused_name_is_accepted_only_if_the_namespace_exists():
    """The limit on namespaces is refused with the same reason and field."""
    listed = pb.ListNamespacesResponse(namespaces=[pb.Namespace(name="shop", unit_separator=b"/")])
    service = ScriptedAdmin(CreateNamespace=refusal(field="namespace.name"), ListNamespaces=listed)
    with connected(service) as admin:
        assert admin.create_namespace("shop", exist_ok=True).name == "shop"
        with pytest.raises(holdfast.InvalidError, match="scripted"):
            admin.create_namespace("other", exist_ok=True)


def test_a_wait_for_a_plan_that_is_cancelled_raises_with_the_reason():
    """Also after a node has failed to answer."""
    cancelled = pb.GetPlanResponse(plan=plan(pb.Plan.PHASE_CANCELLED, "asked for"))
    service = ScriptedAdmin(GetPlan=[RUNNING, grpc.StatusCode.UNAVAILABLE, cancelled])
    with connected(service) as admin, pytest.raises(holdfast.ConditionFailedError, match="cancelled: asked"):
        admin.wait_for_plan(7)


def test_a_cancellation_that_is_accepted_too_late_raises():
    """The cluster accepts it until the map has the new shards, but their logs may have decided before."""
    service = ScriptedAdmin(CancelPlan=CANCELLING, GetPlan=pb.GetPlanResponse(plan=plan(pb.Plan.PHASE_DONE)))
    with connected(service) as admin, pytest.raises(holdfast.ConditionFailedError, match="too late"):
        admin.cancel_plan(7)


def test_a_wait_that_runs_out_claims_no_end():
    """A cancellation has been sent by then, so it is not refused."""
    with connected(ScriptedAdmin(CancelPlan=CANCELLING, GetPlan=RUNNING)) as admin:
        with pytest.raises(holdfast.DeadlineError, match=r"plan 7 was not seen to end in 0\.1 s"):
            admin.wait_for_plan(7, timeout_s=0.1)
        with pytest.raises(holdfast.UnknownOutcomeError, match="not seen to end"):
            admin.cancel_plan(7, timeout_s=0.1)


def test_the_copy_of_a_node_that_is_cut_off_is_not_believed():
    """It would say that a new namespace does not exist. Another node is asked."""
    cut_off = ScriptedAdmin(ListNamespaces=pb.ListNamespacesResponse(warning="no majority"))
    other = ScriptedAdmin(ListNamespaces=pb.ListNamespacesResponse(namespaces=[{"name": "new"}]))
    with serving(cut_off) as first, serving(other) as second:
        with holdfast.admin.connect_blocking([first, second], timeout_s=30) as admin:
            assert admin.get_namespace("new") is not None
        with holdfast.admin.connect_blocking(first, timeout_s=30) as admin:
            admin._inner._connection.timeout_s = 1
            with pytest.raises(holdfast.NoQuorumError, match="no majority"):
                admin.get_namespace("new")


def test_a_call_that_the_close_ends_says_so():
    """It must not blame the cluster."""

    async def work(address):
        admin = await holdfast.admin.connect(address, timeout_s=30)
        listing = asyncio.create_task(admin.list_nodes())
        await asyncio.sleep(0)
        await admin.aclose()
        await listing

    with (
        serving(ScriptedAdmin()) as address,
        pytest.raises(holdfast.UnavailableError, match=r"STOPPED: the client was closed"),
    ):
        asyncio.run(work(address))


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


@pytest.mark.parametrize("exists", [True, False])
def test_a_creation_or_deletion_waits_until_the_nodes_know_it(exists):
    """A client that asked one of them before would find no namespace, or write to a deleted one."""

    class Late(ScriptedAdmin):
        asked_for_it = 0

        def GetMap(self, request, context):  # noqa: N802 - the name in the proto
            self.asked_for_it += request.namespace == "new"
            return pb.GetMapResponse(map={"shards": [{"group": 9}] * ((self.asked_for_it >= 3) == exists)})

        def ListNodes(self, request, context):  # noqa: N802 - the name in the proto
            return pb.ListNodesResponse(nodes=[{"id": 1, "address": address, "state": "STATE_UP"}])

    service = Late(
        CreateNamespace=pb.CreateNamespaceResponse(namespace={"name": "new"}),
        DeleteNamespace=pb.DeleteNamespaceResponse(),
    )
    with serving(service) as address, holdfast.admin.connect_blocking(address, timeout_s=30) as admin:
        (admin.create_namespace if exists else admin.delete_namespace)("new")

    assert service.asked_for_it == 3
