"""The placement controller: its orders, their repetition, and its use of reports."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast._shared.floor import LEVEL_MIN
from holdfast.units import Units
from holdfast_node.cache.seal import Target
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.placement.cluster import Namespace, PlannerRule
from holdfast_node.placement.commands import (
    CreateNamespace,
    DeleteNamespace,
    JoinNode,
    SetPlanning,
    StartPlan,
)
from holdfast_node.placement.controller import (
    MERGE_SEALED_MAX,
    POLICIES_EVERY,
    REPEAT_ORDER,
)
from holdfast_node.placement.node_messages import (
    AbortOrder,
    CopyOrder,
    CopyReport,
    CreateOrder,
    DropCopyOrder,
    ReplicaReport,
    Report,
    RetireOrder,
    SealOrder,
    SnapshotOrder,
    UnsealOrder,
)
from holdfast_node.placement.plan import Kind, Part, Phase, Shape
from holdfast_node.placement.policies.reported_loads import DOWN_AFTER
from holdfast_raft.errors import Busy

from tests.unit.holdfast_node.placement.controllers import AS_IS, HERE, World

HALVES = (Part(b"", b"m", HERE), Part(b"m", b"", HERE))
SEALED = {"sealed": 1, "seal_index": 9, "seal_term": 2}


def exact(orders: list[tuple[int, Any]]) -> list[tuple[int, str]]:
    """The orders with their kinds, because orders of two kinds can be equal as tuples."""
    return [(node, repr(order)) for node, order in orders]


def splitting() -> World:
    world = World()
    world.report_everywhere()
    world.plan(Kind.SPLIT, (2,), *HALVES)
    return world


# ---- plans ---------------------------------------------------------------------------------------------


def test_a_split_is_carried_out_from_the_seal_to_the_snapshots() -> None:
    """Order the Seal, change the map, order snapshots, finish the plan, remove the source."""
    world = splitting()
    [(node, order)] = world.orders()
    assert (node, type(order), order.plan, order.group, order.decides) == (1, SealOrder, 1, 2, True)
    assert [t.group for t in order.targets] == [3, 4]

    world.report_everywhere(**SEALED)
    assert world.phase() is Phase.RETIRE
    assert [s.group for s in world.replica.state.shard_map().shards] == [3, 4]
    for node in HERE:
        world.report(
            node, ReplicaReport(2, **SEALED), ReplicaReport(3), ReplicaReport(4, has_own_snapshot=True)
        )
    assert exact(world.orders()) == exact([(node, SnapshotOrder(3)) for node in HERE])
    for node in HERE:
        world.report(
            node,
            ReplicaReport(2, **SEALED),
            ReplicaReport(3, has_own_snapshot=True),
            ReplicaReport(4, has_own_snapshot=True),
        )

    assert world.phase() is Phase.DONE
    world.wait(0.05)
    assert exact(world.orders()) == exact([(node, RetireOrder(2)) for node in HERE])
    assert world.controller.progress == {}


def test_the_leader_of_the_source_should_lead_the_targets() -> None:
    """It has applied everything. It comes first only if it keeps a replica."""
    world = World()
    world.report_everywhere(leader=3)
    world.plan(Kind.SPLIT, (2,), *HALVES)

    [(node, order)] = world.orders()

    assert node == 3
    assert [t.replicas for t in order.targets] == [(3, 1, 2)] * 2


def test_an_order_without_effect_is_repeated() -> None:
    """Messages can be lost. The pause keeps each reconciliation from sending it again."""
    world = splitting()
    assert len(world.orders()) == 1
    world.wait(REPEAT_ORDER / 2)
    assert world.orders() == []

    world.wait(REPEAT_ORDER)

    assert [type(order) for _, order in world.orders()] == [SealOrder]


def test_a_copy_uses_the_configured_rate() -> None:
    """The new node copies from the nodes of the source."""
    world = World()
    world.do(JoinNode("127.0.0.1:7404", 104, program_level=LEVEL_MAX))
    world.report_everywhere()
    world.plan(Kind.MOVE, (2,), Part(b"", b"", (4, 1, 2)))
    target = Target(3, b"", b"", (4, 1, 2))

    rate = world.replica.state.planning.copy_bytes_per_s
    assert world.orders() == [(4, CopyOrder(1, "default", target, 2, (2, 3, 1), rate))]
    world.report(4, copies=(CopyReport(3, durable=True),))

    assert world.phase() is Phase.SEAL
    assert "copies" not in world.controller.progress[1]


def test_a_merge_is_cancelled_if_its_second_source_cannot_be_sealed() -> None:
    """The clients of the first source wait only that long."""
    world = World()
    world.do(CreateNamespace(Namespace("jobs"), HALVES))

    def report(first: dict[str, int], second: dict[str, int], *, leader: bool = True) -> None:
        for node in HERE:
            world.report(
                node,
                ReplicaReport(3, leads=node == 1, staleness_ms=5, **first),
                ReplicaReport(4, leads=leader and node == 2, staleness_ms=5, **second),
            )

    report({}, {})
    world.orders()
    number = world.plan(Kind.MERGE, (3, 4), Part(b"", b"", HERE)).id
    [(node, order)] = world.orders()
    assert (node, order.group, order.decides) == (1, 3, False)
    report(SEALED, {}, leader=False)
    world.wait(MERGE_SEALED_MAX - 0.1)
    report(SEALED, {}, leader=False)
    assert world.phase(number) is Phase.SEAL

    world.wait(0.2)

    assert world.phase(number) is Phase.CANCELLING
    world.orders()
    report(SEALED, {})
    assert exact(world.orders()) == exact([(2, AbortOrder(number, 4))])
    report(SEALED, {"max_aborted_plan": number})
    assert exact(world.orders()) == exact([(1, UnsealOrder(number, 3))])
    report({"max_aborted_plan": number}, {"max_aborted_plan": number})
    assert world.phase(number) is Phase.CANCELLED


def test_a_step_that_raft_refuses_is_retried_in_the_next_round() -> None:
    """The refusal can arrive inside the call. An immediate retry would never end."""
    world = World()
    world.report_everywhere()
    shape = Shape(Kind.SPLIT, (2,), HALVES, world.replica.state.epoch)
    world.do(StartPlan(shape, "a test", 0, by_hand=True))
    world.group.refusing = Busy("the hand-over of the leadership", 20)

    world.controller.reconcile()
    assert world.phase() is Phase.PREPARE
    world.group.refusing = None
    world.wait(0.05)

    assert world.phase() is Phase.SEAL


def test_only_the_leader_acts() -> None:
    """Followers receive all reports too, so the next leader has them."""
    world = splitting()
    world.orders()
    world.group.depose(2)
    world.report_everywhere(**SEALED)
    world.wait(1.0)
    assert world.orders() == []
    assert world.controller.progress == {}

    world.group.is_leader = True
    world.wait(0.05)

    assert world.phase() is Phase.RETIRE


def test_below_the_floor_the_leader_only_raises_the_level() -> None:
    """It needs no report for that, and proposes the level again after Raft has refused it."""
    world = World(joined=False, level=LEVEL_MIN - 1)
    world.group.refusing = Busy("a window", 20)
    world.controller.start()
    assert (world.replica.state.level, world.controller.leads, world.sent) == (LEVEL_MIN - 1, False, [])

    world.group.refusing = None
    world.timers.pop(0)()  # the next regular round
    world.group.committed()

    assert (world.replica.state.level, world.controller.leads) == (LEVEL_MIN, True)


def test_an_exception_in_one_round_does_not_end_the_loop() -> None:
    """The next round is already scheduled."""
    world = World()
    world.report_everywhere()
    world.controller._spread_metadata = lambda _: 1 / 0  # type: ignore[method-assign, assignment, return-value]

    with pytest.raises(ZeroDivisionError):
        world.controller.start()

    assert len(world.timers) == 1


# ---- unneeded and missing replicas ---------------------------------------------------------------------


def test_replicas_in_the_map_or_an_open_plan_are_kept() -> None:
    """Ids that this leader has not assigned are kept too: a newer leader may have assigned them."""
    world = splitting()
    world.orders()
    future = world.replica.state.next_group

    world.report(1, *(ReplicaReport(number) for number in (1, 2, 3, 4, future)), copies=(CopyReport(4),))
    world.orders()
    world.wait(REPEAT_ORDER)

    assert [order for _, order in world.orders() if isinstance(order, RetireOrder | DropCopyOrder)] == []


def test_the_replicas_and_copies_of_a_deleted_namespace_are_removed() -> None:
    """Both are in no map and no plan."""
    world = World()
    world.do(CreateNamespace(Namespace("jobs"), (Part(b"", b"", HERE),)))
    world.do(DeleteNamespace("jobs"))

    world.report(2, ReplicaReport(2), ReplicaReport(3), copies=(CopyReport(3, started=False),))

    assert exact(world.orders()) == exact([(2, RetireOrder(3)), (2, DropCopyOrder(3))])


def test_missing_replicas_of_an_empty_shard_are_created() -> None:
    """On nodes whose reports lack them."""
    world = World()
    world.do(CreateNamespace(Namespace("jobs"), (Part(b"", b"", (1, 2)),)))
    target = Target(3, b"", b"", (1, 2))

    for node in HERE:
        world.report(node, ReplicaReport(2))

    assert world.orders() == [(node, CreateOrder("jobs", target)) for node in (1, 2)]
    world.report(1, ReplicaReport(2), ReplicaReport(3))
    world.wait(REPEAT_ORDER)
    assert world.orders() == [(2, CreateOrder("jobs", target))]


def test_orders_and_the_map_contain_the_units_of_a_hashed_namespace() -> None:
    """The load figures translate a hot place back to its key."""
    world, units, target = World(), Units(1, b"/", hashed=True), Target(3, b"", b"", (1, 2))
    devices = Namespace("devices", unit_parts=1, hashed=True)
    world.do(CreateNamespace(devices, (Part(b"", b"", (1, 2)),)))
    for node in HERE:
        world.report(node, ReplicaReport(2))
    assert world.orders() == [(node, CreateOrder("devices", target, units)) for node in (1, 2)]
    assert {shard.namespace: shard.units for shard in world.controller.map().shards} == {
        "default": None, "devices": units,
    }  # fmt: skip
    hot, middle = units.placed(b"dev/x"), units.placed(b"dev/y")
    world.report(1, ReplicaReport(2), ReplicaReport(3, leads=True, middle=middle, hot_key=hot))
    load = world.controller.loads().shards[3]
    assert (load.hot_key, load.middle) == (b"dev/x", middle[:8])


def test_a_copy_order_contains_the_units() -> None:
    """The node may have no metadata of the namespace yet."""
    world = World()
    world.do(JoinNode("127.0.0.1:7404", 104, program_level=LEVEL_MAX))
    world.do(CreateNamespace(Namespace("devices", unit_parts=1, hashed=True), (Part(b"", b"", HERE),)))
    for node in HERE:
        world.report(node, ReplicaReport(2), ReplicaReport(3))
    world.plan(Kind.MOVE, (3,), Part(b"", b"", (4, 1, 2)))

    ((_, order),) = [sent for sent in world.orders() if isinstance(sent[1], CopyOrder)]
    assert order.units == Units(1, b"/", hashed=True)


def test_a_target_is_never_created_empty() -> None:
    """If a node lacks it, an empty replica in its place would lose every key. It comes from the source."""
    world = splitting()
    world.report_everywhere(**SEALED)
    world.orders()

    for node in HERE:
        world.report(node)
    world.wait(1.0)

    (source,) = world.replica.state.plans[1].sources
    assert {order.target.group for _, order in world.orders() if isinstance(order, CreateOrder)} == {
        source.group
    }


# ---- nodes ---------------------------------------------------------------------------------------------


def test_the_incarnation_of_an_initial_node_comes_from_its_first_report() -> None:
    """It is recorded once in the log."""
    world = World(joined=False)
    assert world.replica.state.nodes[2].incarnation == 0

    world.report(2)
    world.report(2)

    assert world.replica.state.nodes[2].incarnation == 102
    assert world.group.proposed == []


def test_a_node_counts_as_down_only_after_this_leader_has_waited_for_its_reports() -> None:
    """Until then its state is unknown. Four missed reports mean that it is down."""
    world = World()
    assert world.controller.loads().node(2).down_ms is None, "it does not lead yet"
    world.report(1)
    assert world.controller.loads().node(1).down_ms == 0
    assert world.controller.loads().node(2).down_ms is None

    world.wait(DOWN_AFTER + 0.5)

    loads = world.controller.loads()
    assert loads.node(1).down_ms == loads.node(2).down_ms == 2500
    world.report(2)
    assert world.controller.loads().node(2).down_ms == 0


def test_a_new_leader_uses_the_reports_it_received_before() -> None:
    """Reports go to every replica of the placement group. So the new leader knows which nodes are up."""
    world = World()
    world.group.is_leader = False
    world.report(2)
    world.clock.now += 0.1
    world.group.is_leader = True

    world.wait(0.1)

    assert world.controller.loads().node(2).down_ms == 0


def test_the_latest_report_of_a_leader_counts() -> None:
    """If two nodes report to lead a shard, for the map and for its load."""
    world = World()
    world.report(1)
    world.report(3, ReplicaReport(2, leads=True, keys=1))
    world.clock.now += 1.0
    world.report(1, ReplicaReport(2, leads=True, keys=5))

    assert world.controller.map().shards[0].leader == 1
    assert (world.controller.loads().shards[2].leader, world.controller.loads().shards[2].keys) == (1, 5)


def test_the_planner_learns_the_machine_of_a_node() -> None:
    """From its report."""
    world = World()
    world.controller.receive_report(1, Report(101, 1 << 30, (), machine="m"))

    assert world.controller.loads().node(1).machine == "m"


def test_the_planner_remembers_reported_loads_while_it_leads() -> None:
    """With the spare CPU of each node. After a change of the leader they would be out of date."""
    world = World()
    world.controller.receive_report(1, Report(101, 1 << 30, (), spare_cpu_percent=120))
    world.wait(1.5)
    assert [loads.node(1).spare_cpu_percent for loads in world.controller.last_round.memory.recent] == [
        120,
        120,
    ]

    world.group.depose(2)
    world.wait(0.5)

    assert world.controller.last_round.memory.recent == ()


@pytest.mark.parametrize(("ops_per_s", "keys", "rounds"), [(0, 0, 1), (0, 1, 2), (7, 0, 2)])
def test_slow_policies_pause_only_while_a_cluster_without_load_stays_as_it_is(
    ops_per_s: int, keys: int, rounds: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And only for some seconds, because policies also decide by the time."""
    world = World()
    world.report_everywhere(operations_per_s=ops_per_s)
    loads, ran = world.controller.loads, []

    def slow_loads() -> object:
        world.clock.now += 0.01
        ran.append(world.clock.now)
        return loads()

    monkeypatch.setattr(world.controller, "loads", slow_loads)
    world.wait(1.1)
    world.report_everywhere(operations_per_s=ops_per_s, keys=keys)
    world.wait(1.1)
    assert len(ran) == rounds

    for _ in range(5):
        world.report_everywhere(operations_per_s=ops_per_s, keys=keys)
        world.wait(1.1)
    assert len(ran) > rounds


def test_the_planner_runs_again_within_a_minute_of_a_freeze(monkeypatch: pytest.MonkeyPatch) -> None:
    """The frozen round looks slow, but a pause in proportion to it would hold up all repairs."""
    world = World()
    loads, freezes_s = world.controller.loads, [0, 120]

    def frozen_loads() -> object:
        world.clock.now += freezes_s.pop() if freezes_s else 0
        return loads()

    monkeypatch.setattr(world.controller, "loads", frozen_loads)
    world.wait(1.1)
    assert freezes_s == [0]

    world.wait(60)

    assert freezes_s == []


def in_a_slow_round(monkeypatch: pytest.MonkeyPatch) -> World:
    """The planner has paused in a round in which it finds a shard that is too large."""
    world = World()
    world.report_everywhere(size_bytes=1 << 40, keys=1000, middle=b"m", has_own_snapshot=True)
    world.do(SetPlanning((), (PlannerRule.SPLIT_BY_SIZE,), AS_IS))
    loads = world.controller.loads

    def slow_loads() -> object:
        world.clock.now += 0.01
        return loads()

    monkeypatch.setattr(world.controller, "loads", slow_loads)
    world.clock.now += POLICIES_EVERY
    world.controller.reconcile()
    world.group.committed()
    return world


def test_a_slow_round_of_the_planner_continues_in_a_later_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    world = in_a_slow_round(monkeypatch)
    world.controller.reconcile()
    assert (len(world.timers), len(world.replica.state.plans)) == (1, 0), "no second round begins"

    world.finish_round()

    assert [plan.kind for plan in world.replica.state.plans.values()] == [Kind.SPLIT]


def test_a_policy_that_is_paused_during_a_round_starts_no_plan(monkeypatch: pytest.MonkeyPatch) -> None:
    world = in_a_slow_round(monkeypatch)

    world.do(SetPlanning(tuple(PlannerRule), (), AS_IS))
    world.finish_round()

    assert not world.replica.state.plans


def test_a_round_of_the_planner_ends_with_the_leadership(monkeypatch: pytest.MonkeyPatch) -> None:
    world = in_a_slow_round(monkeypatch)

    world.group.depose(2)
    world.wait(0.5)

    assert world.controller.last_round.memory.recent == ()


def test_the_load_of_a_node_includes_all_its_replicas() -> None:
    """Bytes count on every node with a replica."""
    world = World()
    report = ReplicaReport(2, leads=True, size_bytes=100, operations_per_s=7, middle=b"m", hot_key=b"h")
    world.report(1, report)

    loads = world.controller.loads()

    assert [loads.node(n).bytes for n in HERE] == [100] * 3
    shard = loads.shards[2]
    assert (shard.bytes, shard.ops_per_s, shard.middle, shard.hot_key) == (100, 7, b"m", b"h")
