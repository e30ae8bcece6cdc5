"""Splits, merges and moves with a failure at each step, of each participating node.

Whatever fails, the plan ends or is cancelled, and all rules of the oracle hold.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable
from functools import partial

import pytest
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.cluster import Refusal
from holdfast_node.placement.controller import MERGE_SEALED_MAX
from holdfast_node.placement.node_messages import Order, SealOrder
from holdfast_node.placement.plan import Kind, Phase, Plan, Shape
from holdfast_node.placement.state import PlacementState
from holdfast_raft.transport.messages import PeerMessage, RaftMessage

from tests.sim.cluster import SimNode
from tests.sim.core_cluster import CoreCluster
from tests.sim.plan import Plan as SchedulePlan
from tests.sim.reshape_schedule import ReshapeSchedule
from tests.sim.reshapes import VICTIMS, WISHES, Wish, cancel, propose

pytestmark = pytest.mark.slow

GROUPS = {Kind.SPLIT: 1, Kind.MERGE: 2, Kind.MOVE: 1}
STEPS = {
    Kind.SPLIT: ("prepare", "seal", "sealed", "created", "retire", "done"),
    Kind.MERGE: ("prepare", "seal", "half-sealed", "sealed", "created", "retire", "done"),
    Kind.MOVE: ("prepare", "copying", "seal", "sealed", "created", "retire", "done"),
}
DOWN_SECONDS = 0.3
ALL_STEPS = [(kind, step) for kind in Kind for step in STEPS[kind]]


class Scenario:
    """A schedule with clients and one reshape of the given kind, after others that it may need."""

    def __init__(self, kind: Kind, seed: int = 1, wish: Wish | None = None) -> None:
        """wish: the requested plan. None: any of that kind."""
        self._wish = wish or WISHES[kind.name.lower()]
        plan = SchedulePlan(seed, "reshape", 3, (), 2, 2.0, GROUPS[kind], 0)
        self.kind = kind
        self.schedule = ReshapeSchedule(plan)
        self.cluster = self.schedule.cluster
        self.plan: Plan | None = None
        self.heard: list[str] = []
        self._acts: list[tuple[str, float, Callable[[Plan], None]]] = []
        self.cluster.listeners.append(self._happened)
        self.schedule.later(0.3, self._ask)

    def when(self, step: str, act: Callable[[Plan], None], delay: float = 0.0) -> None:
        """Runs `act` when the reshape has reached this step."""
        self._acts.append((step, delay, act))

    def strike(self, step: str, who: str, *, power: bool, delay: float = 0.0) -> None:
        """Stops one of the participating nodes, and starts it again later."""

        def go(plan: Plan) -> None:
            for node in VICTIMS[who](self.cluster, plan, random.Random(1)):
                node.lose_power() if power else node.kill()
                self.schedule.later(DOWN_SECONDS, lambda node=node: self.schedule.start(node))  # type: ignore[misc]

        self.when(step, go, delay)

    def run(self) -> Plan:
        """Runs until the plan has ended, and returns it. Raises Violation."""
        self.schedule.run()
        assert self.plan is not None, "the reshape never began"
        plan = self.cluster.lineage.placement.plans[self.plan.id]
        assert not plan.is_open
        return plan

    def _ask(self) -> None:
        if self.plan is None:
            propose(self.cluster, self._wish, random.Random(1), lambda _: None)
            self.schedule.later(0.05, self._ask)

    def _happened(self, what: str, number: int) -> None:
        plan = self.cluster.lineage.placement.plans[number]
        if plan.kind is not self.kind or (self.plan is not None and self.plan.id != number):
            return
        self.plan = plan
        self.heard.append(what)
        for step, delay, act in self._acts:
            if step == what:
                self.schedule.later(delay, lambda act=act: act(plan))  # type: ignore[misc]


@pytest.mark.parametrize("kind", list(Kind))
def test_without_failures_a_reshape_passes_all_steps(kind: Kind) -> None:
    """The other tests cause failures at these steps."""
    scenario = Scenario(kind)

    assert scenario.run().phase is Phase.DONE
    assert set(STEPS[kind]) <= set(scenario.heard)


@pytest.mark.parametrize(("kind", "step"), ALL_STEPS)
def test_a_reshape_ends_whichever_node_fails_at_any_step(kind: Kind, step: str) -> None:
    """Each participating node is killed or loses its power, immediately or a moment later."""
    for number, who in enumerate(VICTIMS):
        scenario = Scenario(kind, seed=number)
        scenario.strike(step, who, power=bool(number % 2), delay=0.002 * (number // 2 % 2))
        plan = scenario.run()

        assert step in scenario.heard
        assert plan.phase is Phase.DONE or step in ("prepare", "copying", "seal", "half-sealed"), (who, plan)


@pytest.mark.parametrize(("kind", "delay"), list(itertools.product(Kind, (0.0, 0.0005, 0.003, 0.01))))
def test_all_nodes_lose_power_right_after_the_seal_and_nothing_is_lost(kind: Kind, delay: float) -> None:
    """Whether or not a majority has the Seal, the targets have all data of the sources."""
    scenario = Scenario(kind)
    scenario.strike("sealed", "everybody", power=True, delay=delay)

    assert scenario.run().phase is Phase.DONE


@pytest.mark.parametrize("kind", [Kind.SPLIT, Kind.MOVE])
def test_a_source_replica_that_lags_during_the_whole_reshape_catches_up(kind: Kind) -> None:
    """Its sources are kept until then, however long it takes."""
    scenario = Scenario(kind)
    lagging: list[SimNode] = []

    def part(plan: Plan) -> None:
        leader = scenario.cluster.leader(plan.sources[0].group)
        stays = [n for n in plan.sources[0].replicas if any(n in t.replicas for t in plan.targets)]
        spare = [n for n in stays if leader is None or n != leader.number]
        lagging.append(scenario.cluster.nodes[spare[-1]])
        scenario.cluster.isolate(lagging[0])

    scenario.when("prepare", part)
    scenario.when("retire", lambda _: scenario.cluster.rejoin(lagging[0]), delay=1.0)

    assert scenario.run().phase is Phase.DONE
    assert lagging


@pytest.mark.parametrize("kind", list(Kind))
def test_a_seal_and_an_abort_race_and_the_first_applied_wins(kind: Kind) -> None:
    """The log of the last source decides how the plan ends, and clients get the matching map."""
    ended = set()
    for step, delay in itertools.product(("prepare", "seal", "sealed"), (0.0, 0.0007, 0.002)):
        scenario = Scenario(kind)
        scenario.when(step, lambda plan: cancel(scenario.cluster, plan.id), delay)  # noqa: B023 - run here
        ended.add(scenario.run().phase)

    assert ended == {Phase.DONE, Phase.CANCELLED}


def test_a_merge_whose_second_source_has_no_leader_is_cancelled() -> None:
    """After MERGE_SEALED_MAX. When the second source has confirmed it, the first one serves again."""
    scenario = Scenario(Kind.MERGE)
    world = scenario.cluster.world
    mute = Mute(scenario.cluster)
    at: dict[str, float] = {}
    for step in ("half-sealed", "cancelling", "cancelled"):
        scenario.when(step, lambda _, step=step: at.setdefault(step, world.now))  # type: ignore[misc]
    scenario.when("half-sealed", lambda plan: mute.begin(plan.decider.group))
    scenario.when("cancelling", lambda _: mute.end(), delay=0.5)
    scenario.schedule.plan = scenario.schedule.plan._replace(seconds=8.0)

    assert scenario.run().phase is Phase.CANCELLED
    assert at["cancelling"] - at["half-sealed"] < MERGE_SEALED_MAX + 0.5
    assert at["cancelled"] - at["cancelling"] < 2.0


# ---- the placement group itself ------------------------------------------------------------------------


def one_goes(state: PlacementState, desk: AdminPlanner, _: random.Random) -> Shape | Refusal | None:
    """The placement group leaves one of its three nodes."""
    return desk.move(state.placement.group, (2, 3, 4))


def two_come(state: PlacementState, desk: AdminPlanner, _: random.Random) -> Shape | Refusal | None:
    """The placement group ends on two nodes, one of them new. A majority needs both."""
    return desk.move(state.placement.group, (4, 1))


@pytest.mark.parametrize("wish", [one_goes, two_come])
@pytest.mark.parametrize("step", STEPS[Kind.MOVE])
def test_the_placement_group_moves_or_stays_whichever_node_fails_at_any_step(step: str, wish: Wish) -> None:
    """Each participating node is killed or loses its power, immediately or a moment later. One group
    decides.
    """
    for number, who in enumerate(VICTIMS):
        scenario = Scenario(Kind.MOVE, number, wish)
        scenario.strike(step, who, power=bool(number % 2), delay=0.002 * (number // 2 % 2))
        plan = scenario.run()

        assert step in scenario.heard
        assert plan.phase is Phase.DONE, (who, plan)
        assert scenario.cluster.placement_group == plan.targets[0].group


def test_a_briefly_led_group_still_gets_its_missing_replica() -> None:
    """The new node misses the Seal and restarts. Another node fails after the group had a leader, so there is
    no leader without the new node. Found by the chaos harness: the nodes with the old state stopped
    sending it.
    """
    scenario = Scenario(Kind.MOVE, wish=one_goes)
    cluster, schedule = scenario.cluster, scenario.schedule
    gone, new = cluster.nodes[3], cluster.nodes[4]
    led: list[object] = []

    def strike(_: Plan) -> None:
        gone.kill()
        new.kill()
        cluster.rejoin(new)
        schedule.later(DOWN_SECONDS, lambda: schedule.start(new))

    def check(plan: Plan) -> None:
        led.append(cluster.leader(plan.targets[0].group))
        schedule.start(gone)

    scenario.when("seal", lambda _: cluster.isolate(new))
    scenario.when("retire", strike, delay=0.2)
    scenario.when("retire", check, delay=3.0)
    schedule.plan = schedule.plan._replace(seconds=8.0)

    assert scenario.run().phase is Phase.DONE
    (leader,) = led
    assert leader is not None


def test_a_seal_and_a_cancellation_of_a_placement_move_race_and_the_first_wins() -> None:
    """The plan and the decision are in the same log. The group is either sealed or stays."""
    ended = set()
    for step, delay in itertools.product(("prepare", "seal", "sealed"), (0.0, 0.0007, 0.002)):
        scenario = Scenario(Kind.MOVE, wish=one_goes)
        scenario.when(step, lambda plan: cancel(scenario.cluster, plan.id), delay)  # noqa: B023 - run here
        ended.add(scenario.run().phase)

    assert ended == {Phase.DONE, Phase.CANCELLED}


class Mute:
    """A group whose replicas receive nothing from each other, and whose leader learns of no Seal."""

    def __init__(self, cluster: CoreCluster) -> None:
        self._cluster = cluster
        self._group = 0

    def begin(self, group: int) -> None:
        self._group = group
        for node in self._cluster.core_nodes():
            driver, agent = node.driver, node.core.agent
            assert driver is not None
            driver.received = partial(self._receive, driver.received)  # type: ignore[method-assign]
            agent.execute = partial(self._obey, agent.execute)  # type: ignore[method-assign]

    def end(self) -> None:
        self._group = 0

    def _receive(self, receive: Callable[..., None], peer: int, message: PeerMessage) -> None:
        if not (isinstance(message, RaftMessage) and message.group == self._group):
            receive(peer, message)

    def _obey(self, obey: Callable[[Order], None], order: Order) -> None:
        if not (isinstance(order, SealOrder) and order.group == self._group):
            obey(order)
