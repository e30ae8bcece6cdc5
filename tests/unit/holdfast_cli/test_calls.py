"""holdfast_cli.calls: queries try every endpoint, changes are sent once."""

from __future__ import annotations

import asyncio

import grpc
import pytest
from holdfast._admin.connection import Connection
from holdfast._admin.failures import UnreachableError
from holdfast._shared.network.python_channel import RECONNECT_S
from holdfast.errors import Reason
from holdfast.types import Outcome
from holdfast.v1 import placement_pb2 as pb

from tests.unit.holdfast_cli.console import Console, serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin, plan, refusal
from tests.waiting import waiting_until

MERGE = ("shard", "merge", "2", "3", "--no-wait", "--endpoints")
MERGED = pb.MergeShardsResponse(plan=plan())


def test_an_unsupported_request_is_explained_by_the_version():
    """UNIMPLEMENTED means that the node is older than the command line."""
    with serving(ScriptedAdmin()) as address:
        for words in (MERGE, ("plan", "list", "--endpoints"), ("namespace", "list", "--endpoints")):
            result = Console().run(*words, address)

            assert (result.exit_code, "does not support" in result.stderr) == (1, True)
            assert "holdfast node list" in result.stderr


def test_a_newer_endpoint_gets_an_unsupported_request():
    """During an upgrade of the cluster, the next endpoint may support it."""
    with serving(ScriptedAdmin()) as old, serving(ScriptedAdmin(MergeShards=MERGED)) as new:
        assert Console().run(*MERGE, f"{old},{new}").exit_code == 0


def test_an_unsupported_query_counts_as_such_although_the_node_attaches_an_error():
    """Nodes with a gRPC server of their own do that."""

    class Old(ScriptedAdmin):
        def answer(self, method, request, context):
            context.set_trailing_metadata((("holdfast-error-bin", refusal().SerializeToString()),))
            return super().answer(method, request, context)

    with serving(Old()) as old, serving(ScriptedAdmin(ListPlans=pb.ListPlansResponse())) as new:
        assert "upgrade the node" in Console().run("plan", "list", "--endpoints", old).stderr
        assert Console().run("plan", "list", "--endpoints", f"{old},{new}").exit_code == 0


def test_a_change_goes_to_the_first_reachable_endpoint():
    with serving(ScriptedAdmin()) as dead:
        pass
    service = ScriptedAdmin(MergeShards=MERGED)
    with serving(service) as address:
        result = Console().run(*MERGE, f"{dead},{address}")

    assert (result.exit_code, len(service.requests("MergeShards"))) == (0, 1)


def test_no_reachable_endpoint_is_exit_code_1():
    """Nothing was sent, so the outcome is known."""
    with serving(ScriptedAdmin()) as dead:
        pass

    result = Console().run(*MERGE, dead)

    assert (result.exit_code, "no endpoint answers" in result.stderr) == (1, True)


@pytest.mark.parametrize("code", [grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.UNKNOWN])
def test_an_interrupted_change_is_not_sent_again(code):
    """It may have been applied: exit code 4."""
    first, second = ScriptedAdmin(MergeShards=code), ScriptedAdmin(MergeShards=MERGED)
    with serving(first) as one, serving(second) as other:
        result = Console().run(*MERGE, f"{one},{other}")

    assert (result.exit_code, "it may have been applied" in result.stderr) == (4, True)
    assert second.requests("MergeShards") == []


def test_an_interrupted_query_goes_to_the_next_endpoint():
    """A dry run is a query, because it changes nothing."""
    first = ScriptedAdmin(MergeShards=grpc.StatusCode.UNAVAILABLE)
    with serving(first) as one, serving(ScriptedAdmin(MergeShards=MERGED)) as other:
        assert Console().run(*MERGE[:-2], "--dry-run", "--endpoints", f"{one},{other}").exit_code == 0


def test_a_refusal_is_exit_code_3_with_the_next_step():
    """The message has the node's sentence, that nothing was changed, and a command that helps."""
    said = refusal(Reason.INVALID, message="shards 2 and 3 are no neighbours")
    with serving(ScriptedAdmin(MergeShards=said)) as address:
        result = Console().run(*MERGE, address)

    assert result.exit_code == 3
    assert "shards 2 and 3 are no neighbours; nothing was changed" in result.stderr
    assert "Next: `holdfast shard list`" in result.stderr


def test_an_unknown_outcome_is_exit_code_4():
    """The leader changed during the request, which may have been applied."""
    said = refusal(Reason.LEADERSHIP_LOST, Outcome.UNKNOWN)
    with serving(ScriptedAdmin(MergeShards=said)) as address:
        assert Console().run(*MERGE, address).exit_code == 4


def test_a_refusal_without_details_is_recognized_by_its_code():
    """Status codes that mean refused are exit code 3."""
    with serving(ScriptedAdmin(MergeShards=grpc.StatusCode.NOT_FOUND)) as address:
        result = Console().run(*MERGE, address)

    assert (result.exit_code, "nothing was changed" in result.stderr) == (3, True)


def test_a_request_follows_the_named_leader():
    """A node that cannot forward the request names the leader in its refusal."""
    leader = ScriptedAdmin(MergeShards=MERGED)
    with serving(leader) as there:
        follower = ScriptedAdmin(MergeShards=refusal(Reason.NOT_LEADER, leader=there))
        with serving(follower) as address:
            assert Console().run(*MERGE, address).exit_code == 0

    assert len(leader.requests("MergeShards")) == 1


def test_an_unknown_outcome_is_not_repeated_at_the_leader():
    """NOT_LEADER only allows a repetition if the request was refused."""
    service = ScriptedAdmin()
    with serving(service) as address:
        service.scripts["MergeShards"] = refusal(Reason.NOT_LEADER, Outcome.UNKNOWN, leader=address)
        result = Console().run(*MERGE, address)

    assert (result.exit_code, len(service.requests("MergeShards"))) == (4, 1)


def test_only_a_few_leader_hints_are_followed():
    """Then the request fails as refused."""
    service = ScriptedAdmin()
    with serving(service) as address:
        service.scripts["MergeShards"] = refusal(Reason.NOT_LEADER, leader=address)
        result = Console().run(*MERGE, address)

    assert (result.exit_code, len(service.requests("MergeShards"))) == (3, 4)


def test_a_query_skips_a_node_without_a_quorum():
    """If no other node answers, its refusal is reported."""
    alone = ScriptedAdmin(ListPlans=refusal(Reason.NO_QUORUM))
    with serving(alone) as one, serving(ScriptedAdmin(ListPlans=pb.ListPlansResponse())) as other:
        passed = Console().run("plan", "list", "--endpoints", f"{one},{other}")
        refused = Console().run("plan", "list", "--endpoints", one)

    assert (passed.exit_code, refused.exit_code, "NO_QUORUM" in refused.stderr) == (0, 3, True)


async def find_again(address: str) -> None:
    """Polls a stopped node with one connection until it has started."""
    async with Connection.to(address, 5.0) as admin:
        with pytest.raises(UnreachableError):
            await admin.list_nodes(pb.ListNodesRequest())
        with serving(ScriptedAdmin(), address):
            async with waiting_until("the node answers"):
                while True:
                    try:
                        await admin.list_nodes(pb.ListNodesRequest())
                    except UnreachableError:
                        await asyncio.sleep(0.02)
                    else:
                        return


def test_a_poll_finds_a_node_that_starts():
    """The connection is kept, and the pauses between attempts stay short."""
    with serving(ScriptedAdmin()) as stopped:
        pass

    asyncio.run(find_again(stopped))
    assert RECONNECT_S == 0.2
