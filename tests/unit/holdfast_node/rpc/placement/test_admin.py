"""Methods that change the placement: the leader answers them, and other nodes forward them once."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import holdfast
import holdfast.admin
import pytest
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.node.forwarder import FORWARDED_KEY, Forwarder
from holdfast_node.placement.cluster import Refusal
from holdfast_node.requests.call import Call
from holdfast_node.rpc.placement.admin import PlacementAdmin
from holdfast_node.rpc.placement.leader import LeaderCalls
from holdfast_raft.errors import Busy, LeadershipLost, NoQuorum, NotLeader, RaftError, Stopped, Superseded

from tests.one_node import config_of, error_of, free_ports, led, one_node
from tests.unit.holdfast_node.statuses import abort
from tests.waiting import waiting_until

Scenario = Callable[[Any], Awaitable[Any]]


def on_node(folder: Path, scenario: Scenario) -> Any:
    """Runs a scenario on a real node that leads its placement group and plans nothing by itself."""

    async def main() -> Any:
        async with one_node(config_of(folder)) as channel:
            await led(channel)
            stub: Any = PlacementStub(channel)
            async with asyncio.timeout(20):
                while not await _paused(stub):  # noqa: ASYNC110 - another program's doing
                    await asyncio.sleep(0.02)
                return await scenario(stub)

    return asyncio.run(main())


async def _paused(stub: Any) -> bool:
    try:
        await stub.SetPlanning(pb.SetPlanningRequest(pause=range(1, 7)))
    except grpc.aio.AioRpcError as failure:
        if error_of(failure).reason not in (Reason.NOT_LEADER, Reason.NO_QUORUM):
            raise
        return False
    nodes = (await stub.ListNodes(pb.ListNodesRequest())).nodes
    return bool(nodes[0].incarnation)


async def refused(call: Awaitable[Any]) -> Any:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return error_of(caught.value)


async def ended(stub: Any, number: int) -> pb.Plan:
    async with waiting_until(f"plan {number} has ended"):
        while True:
            plan = (await stub.GetPlan(pb.GetPlanRequest(id=number))).plan
            if plan.ended_ms:
                return plan  # type: ignore[no-any-return]
            await asyncio.sleep(0.02)


def test_a_new_namespace_is_reported_when_its_shards_have_leaders(tmp_path: Path, monkeypatch) -> None:
    """A cache that met one without would bypass it."""
    monkeypatch.setattr("holdfast_node.rpc.placement.admin.REPORT_WAITS", 400)

    async def scenario(stub: Any) -> list[int]:
        await stub.CreateNamespace(
            pb.CreateNamespaceRequest(namespace={"name": "new"}, cuts_text=list("abcdefg")), timeout=60
        )
        spaces = (await stub.ListNamespaces(pb.ListNamespacesRequest())).namespaces
        return [each.uncounted_shards for each in spaces if each.name == "new"]

    assert on_node(tmp_path, scenario) == [0]


def test_a_shard_for_each_node_needs_a_hashed_namespace_and_no_number(tmp_path: Path) -> None:
    """The answer repeats the wish, which tells a caller that the node knows it."""

    async def scenario(stub: Any) -> None:
        def create(*, hashed: bool, shards: int = 0) -> Any:
            wanted = pb.Namespace(name="new", hashed=hashed)
            return stub.CreateNamespace(
                pb.CreateNamespaceRequest(namespace=wanted, shards=shards, shard_per_node=True)
            )

        assert (await refused(create(hashed=False))).field == "shard_per_node"
        assert (await refused(create(hashed=True, shards=2))).field == "shard_per_node"
        made = await create(hashed=True)
        assert (made.namespace.shards, made.shard_per_node) == (1, True)

    on_node(tmp_path, scenario)


def test_a_split_just_after_a_load_takes_the_new_middle(tmp_path: Path) -> None:
    """The latest report is that of an empty shard, and then that of a smaller one."""

    async def scenario(stub: Any) -> None:
        (node,) = (await stub.ListNodes(pb.ListNodesRequest())).nodes
        async with holdfast.connect(node.address) as client:
            for count, middle in ((10, b"05"), (40, b"20")):
                await client.put_many({f"{number:02}": "x" for number in range(count)})
                split = await stub.SplitShard(pb.SplitShardRequest(group=2, middle=True, dry_run=True))
                assert split.plan.targets[1].start == middle

    on_node(tmp_path, scenario)


def test_split_and_merge_return_their_plan(tmp_path: Path) -> None:
    """With dry_run the plan is returned but not started."""

    async def scenario(stub: Any) -> None:
        asked = pb.SplitShardRequest(group=2, key=b"m", dry_run=True)
        tried = (await stub.SplitShard(asked)).plan
        assert (tried.id, [s.start for s in tried.targets]) == (0, [b"", b"m"])
        assert not (await stub.ListPlans(pb.ListPlansRequest(ended=True))).plans

        split = (await stub.SplitShard(pb.SplitShardRequest(group=2, key=b"m"))).plan
        done = await ended(stub, split.id)
        assert (done.phase, done.kind, done.reason) == (
            pb.Plan.PHASE_DONE,
            pb.Plan.KIND_SPLIT,
            "requested by an administrator",
        )
        left, right = [s.group for s in done.targets]
        merge = (await stub.MergeShards(pb.MergeShardsRequest(group=left, other=right))).plan
        assert (await ended(stub, merge.id)).phase == pb.Plan.PHASE_DONE
        listed = (await stub.ListPlans(pb.ListPlansRequest(ended=True, limit=1))).plans
        assert [plan.id for plan in listed] == [merge.id]
        problem = await refused(stub.CancelPlan(pb.CancelPlanRequest(id=merge.id)))
        assert (problem.reason, problem.field) == (Reason.CONDITION_FAILED, "id")

    on_node(tmp_path, scenario)


def test_an_impossible_request_is_refused_by_field(tmp_path: Path) -> None:
    """Invalid input is never an internal error."""

    async def scenario(stub: Any) -> None:
        calls = (
            (stub.SplitShard(pb.SplitShardRequest(group=2)), Reason.INVALID, "where"),
            (stub.SplitShard(pb.SplitShardRequest(group=9, key=b"m")), Reason.INVALID, "group"),
            (stub.MoveShard(pb.MoveShardRequest(group=2)), Reason.INVALID, "nodes"),
            (stub.MoveShard(pb.MoveShardRequest(group=2, nodes=[1], to_node=1)), Reason.INVALID, "nodes"),
            (stub.GetPlan(pb.GetPlanRequest(id=9)), Reason.INVALID, "id"),
            (stub.ListPlans(pb.ListPlansRequest(limit=1001)), Reason.INVALID, "limit"),
            (stub.SetNode(pb.SetNodeRequest(node=1, cordon_ms=1 << 40)), Reason.INVALID, "cordon_ms"),
            (stub.SetNode(pb.SetNodeRequest(node=9)), Reason.INVALID, "node"),
            (stub.AddNode(pb.AddNodeRequest(address="127.0.0.1:55536")), Reason.INVALID, "address"),
            (stub.RemoveNode(pb.RemoveNodeRequest(node=1)), Reason.CONDITION_FAILED, "node"),
            (stub.DeleteNamespace(pb.DeleteNamespaceRequest(name="default")), Reason.INVALID, "confirm"),
            (
                stub.SetNamespace(pb.SetNamespaceRequest(name="default", eviction=9)),
                Reason.INVALID,
                "eviction",
            ),
            (
                stub.CreateNamespace(pb.CreateNamespaceRequest(namespace=pb.Namespace(name="a", eviction=9))),
                Reason.INVALID,
                "namespace.eviction",
            ),
            (stub.SetPlanning(pb.SetPlanningRequest(pause=[99])), Reason.INVALID, "pause"),
            (
                stub.JoinCluster(
                    pb.JoinClusterRequest(address="nowhere", incarnation=1, program_level=LEVEL_MAX)
                ),
                Reason.INVALID,
                "address",
            ),
        )
        for call, reason, field in calls:
            problem = await refused(call)
            assert (problem.reason, problem.field) == (reason, field), problem

    on_node(tmp_path, scenario)


def test_nodes_can_be_added_changed_and_removed(tmp_path: Path) -> None:
    """A node that joins receives everything that it needs to start."""

    async def scenario(stub: Any) -> None:
        address = "127.0.0.1:7999"
        tried = await stub.AddNode(pb.AddNodeRequest(address=address, dry_run=True))
        assert tried.node.expected
        assert len((await stub.ListNodes(pb.ListNodesRequest())).nodes) == 1
        added = (await stub.AddNode(pb.AddNodeRequest(address=address, zone="z"))).node
        joined = await stub.JoinCluster(
            pb.JoinClusterRequest(address=address, incarnation=5, program_level=LEVEL_MAX)
        )
        assert (joined.cluster_id, joined.node) == ("test", added.id)
        assert [node.id for node in joined.nodes] == [1, added.id]
        assert [replica.node for replica in joined.placement] == [1]
        assert joined.placement_group == 1
        assert joined.map.epoch == (await stub.GetMap(pb.GetMapRequest())).map.epoch
        again = await stub.JoinCluster(
            pb.JoinClusterRequest(address=address, incarnation=5, program_level=LEVEL_MAX)
        )
        assert again.node == added.id, "an answer that was lost has not made another"

        request = pb.SetNodeRequest(node=added.id, draining=True, weight=5, set_labels={"rack": "r1"})
        changed = await stub.SetNode(request)
        assert (changed.node.draining, changed.node.weight, changed.node.labels) == (True, 5, {"rack": "r1"})
        assert changed.explanation
        assert (await stub.RemoveNode(pb.RemoveNodeRequest(node=added.id))).node.id == added.id
        (left,) = (await stub.ListNodes(pb.ListNodesRequest())).nodes
        assert (left.id, left.replicas, left.state) == (1, 1, pb.Node.STATE_UP)

    on_node(tmp_path, scenario)


def test_a_node_inherits_zone_and_labels_from_the_one_that_it_replaces(tmp_path: Path) -> None:
    """Unless it names its own."""

    async def scenario(stub: Any) -> None:
        async def join(incarnation: int, **own: Any) -> tuple[int, str, dict[str, str]]:
            request = pb.JoinClusterRequest(
                address="127.0.0.1:7999", incarnation=incarnation, program_level=LEVEL_MAX, **own
            )
            await stub.JoinCluster(request)
            node = (await stub.ListNodes(pb.ListNodesRequest())).nodes[-1]
            return node.id, node.zone, dict(node.labels)

        await join(5)
        await stub.SetNode(pb.SetNodeRequest(node=2, zone="a", set_labels={"rack": "r1"}))
        assert await join(6) == (3, "a", {"rack": "r1"})
        assert await join(7, zone="b") == (4, "b", {"rack": "r1"})
        assert await join(8, labels={"disk": "ssd"}) == (5, "b", {"disk": "ssd"})

    on_node(tmp_path, scenario)


def test_a_loopback_address_does_not_join_a_cluster_of_several_hosts(tmp_path: Path) -> None:
    """At most one of them could reach it. To a node, 127.1 is the name of another machine."""

    async def scenario(stub: Any) -> None:
        def join(address: str, incarnation: int) -> Any:
            return stub.JoinCluster(
                pb.JoinClusterRequest(address=address, incarnation=incarnation, program_level=LEVEL_MAX)
            )

        await join("127.1:7999", 5)
        await join("127.2:7999", 6)
        assert "127.1, 127.2 cannot all reach" in (await refused(join("localhost:7998", 7))).message

    on_node(tmp_path, scenario)


def test_namespaces_can_be_created_changed_and_deleted(tmp_path: Path) -> None:
    """A namespace is listed with its shards and the size of its data."""

    async def scenario(stub: Any) -> None:
        wanted = pb.Namespace(name="jobs", budget_bytes=8 << 20, replicas=1)
        tried = pb.CreateNamespaceRequest(namespace=wanted, cuts=[b"m"], dry_run=True)
        await stub.CreateNamespace(tried)
        assert len((await stub.ListNamespaces(pb.ListNamespacesRequest())).namespaces) == 1
        made = (
            await stub.CreateNamespace(pb.CreateNamespaceRequest(namespace=wanted, cuts=[b"m"]))
        ).namespace
        assert (made.shards, made.budget_bytes) == (2, 8 << 20)
        changed = (await stub.SetNamespace(pb.SetNamespaceRequest(name="jobs", strict_ttl=True))).namespace
        assert (changed.strict_ttl, changed.budget_bytes) == (True, 8 << 20)
        listed = (await stub.ListNamespaces(pb.ListNamespacesRequest())).namespaces
        assert [space.name for space in listed] == ["default", "jobs"]
        await stub.DeleteNamespace(pb.DeleteNamespaceRequest(name="jobs", confirm="jobs"))
        gone = await refused(stub.GetMap(pb.GetMapRequest(namespace="jobs")))
        assert gone.reason == Reason.UNKNOWN_NAMESPACE

    on_node(tmp_path, scenario)


def test_planning_can_be_read_and_changed(tmp_path: Path) -> None:
    """This covers limits, pauses and the present proposals."""

    async def scenario(stub: Any) -> None:
        limits = pb.Planning(split_bytes=64 << 20)
        changed = await stub.SetPlanning(pb.SetPlanningRequest(resume=[1], limits=limits))
        assert (changed.planning.split_bytes, list(changed.planning.paused)) == (64 << 20, [2, 3, 4, 5, 6])
        assert (await stub.GetPlanning(pb.GetPlanningRequest())).planning == changed.planning
        explained = await stub.ExplainPlanning(pb.ExplainPlanningRequest())
        assert not explained.proposals
        assert explained.idle

    on_node(tmp_path, scenario)


# ---- sent on -------------------------------------------------------------------------------------------


class Peer:
    """Another node that returns one prepared error or answer. It records requests."""

    def __init__(self, number: int, exc: HoldfastError | None = None, *, drops: bool = False) -> None:
        """drops: the connection ends without an answer."""
        self.number, self.problem, self.drops = number, exc, drops
        self.asked = 0
        self.address = f"127.0.0.1:{free_ports(1)[0]}"

    async def answer(self, _: Any, context: Any) -> pb.GetPlanningResponse:
        self.asked += 1
        assert (FORWARDED_KEY, "1") in [(key, value) for key, value in context.invocation_metadata()]
        if self.drops:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "connection reset")
        if self.problem is not None:
            await abort(context, self.problem)
        return pb.GetPlanningResponse(planning=pb.Planning(plans_max=self.number))

    @asynccontextmanager
    async def serving(self) -> Any:
        server = grpc.aio.server()
        row = grpc.unary_unary_rpc_method_handler(
            self.answer, lambda _: None, lambda message: message.SerializeToString()
        )
        names = ("GetPlanning", "SetPlanning", "JoinCluster")
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("holdfast.v1.Placement", dict.fromkeys(names, row)),)
        )
        server.add_insecure_port(self.address)
        await server.start()
        try:
            yield
        finally:
            await server.stop(None)


def sent_on(
    peers: list[Peer],
    *,
    leader: int | None = None,
    silent: tuple[Peer, ...] = (),
    apart: tuple[Peer, ...] = (),
    verb: str = "GetPlanning",
    is_forwarded: bool = False,
    controller: Any = None,
) -> Any:
    """Asks node 9, which does not lead. Its placement group is on the peers."""
    addresses = {peer.number: peer.address for peer in peers}
    group = SimpleNamespace(leader=leader)
    core: Any = SimpleNamespace(
        node=9,
        controller=controller or SimpleNamespace(leads=False),
        placement=SimpleNamespace(state=SimpleNamespace(sealed=None), group=group),
        addresses=SimpleNamespace(placement=tuple(addresses)),
        placement_entry=lambda: None,
    )
    served: Any = SimpleNamespace(
        address_of=lambda node: addresses.get(node, ""),
        node=9,
        awaits_migration=False,
        now=time.monotonic,
        wall_ms=lambda: 0,
        unreachable=set(),
        cut_off_refusal=lambda _: None,
        is_connected=lambda node: node not in {peer.number for peer in apart},
    )

    async def main() -> Any:
        forwarder = Forwarder()
        async with AsyncExitStack() as stack:
            stack.push_async_callback(forwarder.close)
            for peer in peers:
                if peer not in silent:
                    await stack.enter_async_context(peer.serving())
            handler: Any = PlacementAdmin(
                served, core, LeaderCalls(served, core, forwarder), forwarder, SimpleNamespace()
            ).handlers()[verb]
            caller: Any = SimpleNamespace(forwarded=lambda: "ann:1 7")
            call = Call(caller, time.monotonic(), 30)
            call.is_forwarded = is_forwarded
            return await handler(getattr(pb, f"{verb}Request")(), call)

    return asyncio.run(main())


def test_a_call_goes_to_the_known_leader() -> None:
    peers = [Peer(1), Peer(2)]

    assert sent_on(peers, leader=2).planning.plans_max == 2
    assert [peer.asked for peer in peers] == [0, 1]


def test_without_a_known_leader_all_members_are_asked() -> None:
    """The search ends when one leads or names the leader."""
    one, three = Peer(1, error(Reason.NOT_LEADER, "m")), Peer(3)
    two = Peer(2, error(Reason.NOT_LEADER, "m", leader=three.address))

    assert sent_on([one, two, three]).planning.plans_max == 3
    assert [one.asked, two.asked, three.asked] == [1, 1, 1]


def test_only_reads_are_retried_when_a_node_does_not_answer() -> None:
    """A read has no effect. A change may have taken effect, so it is not repeated."""
    dying, living = Peer(1, drops=True), Peer(2)
    assert sent_on([dying, living], leader=1).planning.plans_max == 2

    with pytest.raises(HoldfastError) as caught:
        sent_on([dying, living], leader=1, verb="SetPlanning")

    assert caught.value.outcome is Outcome.UNKNOWN


def test_a_change_is_not_sent_to_an_unresponsive_node() -> None:
    """Its outcome would be unknown. The present leader is asked instead."""
    dead, living = Peer(1), Peer(2)

    assert sent_on([dead, living], leader=1, silent=(dead,), verb="SetPlanning").planning.plans_max == 2


def test_unconnected_nodes_are_asked_last() -> None:
    """A change sent to a dead node has an unknown outcome."""
    dead, living = Peer(1), Peer(2)
    for leader in (None, 1):
        sent_on([dead, living], leader=leader, silent=(dead,), apart=(dead,), verb="SetPlanning")

    assert living.asked == 2


def test_a_join_is_retried_on_other_nodes() -> None:
    """The same incarnation gets the same answer, so a repetition is harmless."""
    dead, living = Peer(1), Peer(2)
    sent_on([dead, living], leader=1, silent=(dead,), verb="JoinCluster")

    assert living.asked == 1


def test_a_refusal_of_the_leader_is_the_answer() -> None:
    peers = [Peer(1, error(Reason.CONDITION_FAILED, "m")), Peer(2)]

    with pytest.raises(HoldfastError) as caught:
        sent_on(peers, leader=1)

    assert caught.value.reason is Reason.CONDITION_FAILED
    assert peers[1].asked == 0


def test_a_forwarded_call_is_not_forwarded_again() -> None:
    """Otherwise two nodes with outdated data could forward it back and forth.

    The refusal names the leader.
    """
    peer = Peer(1)

    with pytest.raises(HoldfastError) as caught:
        sent_on([peer], leader=1, is_forwarded=True)

    assert (caught.value.reason, caught.value.leader, peer.asked) == (Reason.NOT_LEADER, peer.address, 0)


def test_an_unreachable_placement_group_is_reported() -> None:
    """The error names the nodes of the placement group."""
    peers = [Peer(1), Peer(2), Peer(3, error(Reason.NOT_LEADER, "m"))]
    lost = tuple(peers[:2])

    with pytest.raises(HoldfastError, match="no majority: of its nodes 1, 2, 3, node 9 cannot reach 1, 2"):
        sent_on(peers, silent=lost, apart=lost)


def proposing(result: Refusal | RaftError) -> Any:
    """A confirmed leader whose proposals have this result."""
    replica = SimpleNamespace(
        state=SimpleNamespace(level=0),
        propose=lambda _, done, **__: done(result),
        barrier=lambda _, done: done(7),
    )
    return SimpleNamespace(leads=True, replica=replica, loads=lambda: None)


@pytest.mark.parametrize(
    "refusal",
    [
        Refusal(Reason.NOT_LEADER, "the placement group has moved"),
        NotLeader(1),
        Busy("the leadership is being transferred", 20),
        Superseded("another leader's entry was applied instead"),
        Stopped("retired"),
    ],
)
def test_a_command_that_misses_its_leader_is_forwarded(refusal: Refusal | RaftError) -> None:
    """It was refused, so the next leader can carry it out."""
    peer = Peer(1)

    assert sent_on([peer], verb="SetPlanning", controller=proposing(refusal)).planning.plans_max == 1

    with pytest.raises(HoldfastError) as caught:
        sent_on([peer], verb="SetPlanning", controller=proposing(refusal), is_forwarded=True)
    assert (caught.value.reason, peer.asked) == (Reason.NOT_LEADER, 1)


def test_a_command_that_may_have_been_applied_is_not_forwarded() -> None:
    """The next leader could apply it a second time."""
    peer = Peer(1)

    with pytest.raises(HoldfastError) as caught:
        sent_on([peer], verb="SetPlanning", controller=proposing(LeadershipLost("deposed")))

    assert (caught.value.outcome, peer.asked) == (Outcome.UNKNOWN, 0)


def leader(told: int | RaftError | None, *, seals: bool = False) -> Any:
    """A node that believes it leads.

    told: the result of its barrier; None: no result. seals: it is sealed afterwards.
    """

    def barrier(_: float, done: Callable[[int | RaftError], None]) -> None:
        controller.leads = not seals
        if told is not None:
            done(told)

    planning = SimpleNamespace(plans_max=9)
    replica = SimpleNamespace(state=SimpleNamespace(planning=planning), barrier=barrier)
    controller = SimpleNamespace(leads=True, replica=replica, loads=lambda: None)
    return controller


@pytest.mark.parametrize(
    "controller",
    [
        leader(NotLeader(1)),
        leader(Stopped("retired")),
        leader(7, seals=True),
        leader(NoQuorum("n"), seals=True),
    ],
)
def test_a_deposed_leader_forwards_reads(controller: Any) -> None:
    """Its own state may be outdated."""
    peer = Peer(1)

    assert sent_on([peer], controller=controller).planning.plans_max == 1
    assert peer.asked == 1


@pytest.mark.parametrize("told", [NoQuorum("no majority"), None])
def test_an_unconfirmed_leader_refuses_reads(told: RaftError | None, monkeypatch: Any) -> None:
    """Another leader may have accepted changes since. None: the barrier round does not end."""
    monkeypatch.setattr("holdfast_node.rpc.placement.leader.CONFIRMED_WITHIN_S", 0.05)
    with pytest.raises(HoldfastError) as caught:
        sent_on([Peer(1)], controller=leader(told))

    assert (caught.value.reason, caught.value.outcome) == (Reason.NO_QUORUM, Outcome.REFUSED)


def test_an_unconfirmed_leader_does_not_end_the_search() -> None:
    """It has refused the call, so the present leader can be asked next."""
    apart, living = Peer(1, error(Reason.NO_QUORUM, "m")), Peer(2)

    assert sent_on([apart, living], leader=1, verb="SetPlanning").planning.plans_max == 2


def test_a_namespace_keeps_its_eviction_policy_while_it_does_not_evict(tmp_path: Path) -> None:
    """Clients of earlier releases read only `eviction`, which says whether it evicts."""

    async def scenario(stub: Any) -> None:
        await stub.CreateNamespace(
            pb.CreateNamespaceRequest(namespace={"name": "a", "eviction_policy": "lfu"})
        )
        for change, expected in (
            ({"eviction": "EVICTION_NOEVICT"}, (pb.Namespace.EVICTION_NOEVICT, "lfu")),
            ({"eviction": "EVICTION_CLOCK"}, (pb.Namespace.EVICTION_CLOCK, "lfu")),
            ({"eviction_policy": "clock"}, (pb.Namespace.EVICTION_CLOCK, "")),
        ):
            changed = (await stub.SetNamespace(pb.SetNamespaceRequest(name="a", **change))).namespace
            assert (changed.eviction, changed.eviction_policy) == expected

    on_node(tmp_path, scenario)


def test_only_a_creation_waits_for_the_shards_and_not_exist_ok(tmp_path, monkeypatch) -> None:
    """A service that calls it at every start must start while a shard is down."""
    config = config_of(tmp_path)

    async def main() -> None:
        async with one_node(config) as channel:
            await led(channel)
            async with holdfast.admin.connect(config.nodes[0].address, timeout_s=30) as admin:
                monkeypatch.setattr("holdfast_node.shard.shard.Shard.confirm_policy", lambda *_: None)
                monkeypatch.setattr("holdfast_node.rpc.placement.confirmation.POLL_S", 60)  # one round
                with pytest.raises(holdfast.UnknownOutcomeError, match="has not confirmed"):
                    await admin.create_namespace("locks", eviction="noevict", exist_ok=True)
                found = await admin.create_namespace("locks", eviction="noevict", exist_ok=True)
                assert found.eviction == "noevict"

    asyncio.run(main())
