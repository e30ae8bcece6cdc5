"""Moves of the placement group itself, with whole nodes below their services."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast_node.cache.policy import Eviction
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.placement.cluster import PLACEMENT_GROUP, Refusal
from holdfast_node.placement.commands import AddNode, CancelPlan, JoinNode, SetNamespace
from holdfast_node.placement.content import Answer
from holdfast_node.placement.plan import Kind, Part, Phase

from tests.unit.holdfast_node.cores import SOURCE, Core, Cores
from tests.unit.holdfast_node.node.plans import _all_know, plan, planned_by_hand, start

HERE, THERE = (1, 2, 3), (2, 3, 4)
MOVED = 3
"""The id of the first plan's target in a cluster with one shard."""


def four(joined: int = 1) -> Cores:
    """Three nodes with the placement group, and others that have joined."""
    cluster = planned_by_hand(nodes=3 + joined)
    for number in range(4, 4 + joined):
        answer = cluster.ask(JoinNode(f"127.0.0.1:740{number}", 100 + number, program_level=LEVEL_MAX))
        assert isinstance(answer, Answer)
        news = cluster.conducting().core.controller.metadata()  # type: ignore[union-attr]
        cluster.nodes[number].core.update_metadata(news)
    return cluster


def moving(cluster: Cores, *nodes: int, group: int = PLACEMENT_GROUP) -> int:
    """Starts a plan to move the placement group."""
    return start(cluster, Kind.MOVE, (group,), Part(b"", b"", nodes))


def moved(cluster: Cores, *nodes: int, group: int = PLACEMENT_GROUP) -> int:
    """Moves the group and waits until every node knows it. Returns the new group's id."""
    number = moving(cluster, *nodes, group=group)
    finished(cluster, number)
    return plan(cluster, number).targets[0].group


def finished(cluster: Cores, number: int) -> None:
    cluster.until(lambda: not plan(cluster, number).is_open, 30.0)
    assert plan(cluster, number).phase is Phase.DONE
    cluster.until(lambda: _all_know(cluster) and all(map(_is_tidy, _up(cluster))), 30.0)
    cluster.world.run_for(0.1)


def _up(cluster: Cores) -> list[Core]:
    return [node for node in cluster.on() if node.driver is not None]


def _is_tidy(node: Core) -> bool:
    """Whether the node holds exactly the placement replica that it should."""
    core = node.core
    local = core.local_replicas
    here = [group for group in local.replicas if group not in local.shards]
    wanted = [core.addresses.placement_group] if node.number in core.addresses.placement else []
    return here == wanted and not local.copies and not local.waiting


def test_the_placement_group_moves_to_other_nodes() -> None:
    """The new group has the whole state, and every node reports to it."""
    cluster = four()
    cluster.write(b"a")
    before = cluster.conducting().core.placement.state  # type: ignore[union-attr]

    group = moved(cluster, *THERE)

    leader = cluster.conducting()
    replica = leader.core.placement
    assert replica is not None
    assert (group, replica.entry.group, leader.number in THERE) == (MOVED, MOVED, True)
    assert all(node.core.addresses.placement == THERE for node in cluster.on())
    assert replica.state.epoch == before.epoch + 1
    assert cluster.nodes[1].core.controller is None
    assert isinstance(cluster.ask(AddNode("127.0.0.1:9")), Answer)
    assert sorted(leader.core.controller.last_reports) == [1, 2, 3, 4]  # type: ignore[union-attr]
    assert not cluster.write(b"b").error


def test_a_call_that_waits_for_the_shards_outlasts_a_move() -> None:
    """The controller with which it has begun gets no more reports. A growing cluster moves the group."""
    cluster = four()
    leader = cluster.conducting()
    cluster.ask(SetNamespace("default", eviction=Eviction.NOEVICT))
    controller = leader.core.controller
    assert controller is not None
    epoch = controller.replica.state.epoch

    moved(cluster, *(number for number in HERE if number != leader.number % 3 + 1), 4)

    cluster.until(lambda: controller.ask_for_policy("default", epoch) == [], 1.0)


@pytest.mark.slow
def test_the_placement_group_moves_again_and_back() -> None:
    """Ids and epochs only increase, also on nodes that had the group before."""
    cluster = four(joined=3)
    groups, epochs = [PLACEMENT_GROUP], [1]
    for nodes in ((4, 5, 6), (1, 2, 3), (3, 4, 5)):
        groups.append(moved(cluster, *nodes, group=groups[-1]))
        epochs.append(cluster.conducting().core.placement.state.epoch)  # type: ignore[union-attr]

    assert groups == [1, 3, 4, 5]
    assert epochs == sorted(set(epochs))
    assert [p.id for p in cluster.conducting().core.placement.state.ended.values()] == [1, 2, 3]  # type: ignore[union-attr]


def test_the_new_placement_group_moves_a_shard() -> None:
    """It continues with the plans, ids and nodes of the old one."""
    cluster = four()
    cluster.write(b"a")
    moved(cluster, *THERE)

    number = start(cluster, Kind.MOVE, (SOURCE,), Part(b"", b"", THERE))

    cluster.until(lambda: plan(cluster, number).phase is Phase.DONE, 20.0)
    assert (number, plan(cluster, number).targets[0].group) == (2, 4)
    assert cluster.nodes[4].keys(4) == [b"a"]


def test_a_plan_for_a_shard_continues_after_the_move() -> None:
    """The leader of the new group carries it out."""
    cluster = four()
    cluster.write(b"a")
    shard = start(cluster, Kind.MOVE, (SOURCE,), Part(b"", b"", THERE))
    number = moving(cluster, *THERE)

    finished(cluster, number)

    cluster.until(lambda: plan(cluster, shard).phase is Phase.DONE, 20.0)


def test_a_command_after_the_seal_is_refused_without_effect() -> None:
    """The refusal contains the new location, where the command succeeds."""
    cluster = four()
    node = cluster.conducting()
    old = node.core.placement
    assert old is not None
    number = moving(cluster, *THERE)
    cluster.until(lambda: plan(cluster, number).phase is Phase.RETIRE)
    assert old.state.sealed is not None
    cut = old.state.cut(b"", b"", 1).digest()

    refused = old.state.apply(AddNode("127.0.0.1:9"))

    assert isinstance(refused, Refusal)
    assert "ask nodes 2, 3, 4" in refused.message
    assert old.state.cut(b"", b"", 1).digest() == cut


def test_the_leader_of_a_sealed_group_sends_no_orders() -> None:
    """It can lead until its replicas are removed. Then its controller stops."""
    cluster = four()
    old = cluster.conducting()
    controller = old.core.controller
    assert controller is not None
    number = moving(cluster, 4)
    cluster.until(lambda: controller.replica.state.sealed is not None)
    said: list[Any] = []
    controller._send = lambda *word: said.append(word)
    looked = 0

    while controller.replica.is_leader:
        assert not controller.leads
        controller.reconcile()
        looked += 1
        cluster.world.run_for(0.0005)

    assert (said, looked > 1) == ([], True)
    finished(cluster, number)
    looks: list[float] = []
    controller.reconcile = lambda: looks.append(cluster.world.now)  # type: ignore[method-assign]
    cluster.world.run_for(2.0)
    assert looks == [], "its controller has stopped"


def test_a_cancelled_move_leaves_the_placement_group_in_place() -> None:
    """The Abort is in the log of the old group."""
    cluster = four()
    cluster.nodes[4].kill()  # the node that would copy
    number = moving(cluster, *THERE)
    assert isinstance(cluster.ask(CancelPlan(number, "", 1)), Answer)

    cluster.until(lambda: plan(cluster, number).phase is Phase.CANCELLED)

    state = cluster.conducting().core.placement.state  # type: ignore[union-attr]
    assert (state.placement.group, state.max_aborted_plan, state.sealed) == (PLACEMENT_GROUP, number, None)
    cluster.nodes[4].start()
    assert moved(cluster, *THERE) == MOVED + 1


@pytest.mark.slow
@pytest.mark.parametrize("victims", [(1,), (2,), (4,), (1, 2, 3, 4)])
@pytest.mark.parametrize("moment", ["prepare", "seal", "sealed", "retire"])
def test_the_move_survives_a_restart_at_any_step(moment: str, victims: tuple[int, ...]) -> None:
    """Of an old node, of a new node, and of all nodes together."""
    cluster = four()
    number = moving(cluster, *THERE)
    cluster.until(lambda: _has_come_to(cluster, number, moment))

    for victim in victims:
        cluster.nodes[victim].restart()

    finished(cluster, number)


def _has_come_to(cluster: Cores, number: int, moment: str) -> bool:
    replicas = [node.core.placement for node in _up(cluster)]
    states = [replica.state for replica in replicas if replica is not None]
    phases = [found.phase for state in states if (found := state.plan(number)) is not None]
    if moment == "sealed":
        return any(state.sealed is not None for state in states)
    return Phase[moment.upper()] in phases


@pytest.mark.slow
@pytest.mark.parametrize(("here", "there"), [((1,), (1, 4)), ((1, 2, 3), (4, 5, 6))])
def test_a_copy_that_is_lost_at_the_seal_is_replaced(here: tuple[int, ...], there: tuple[int, ...]) -> None:
    """No controller runs until the new group has a majority.

    The nodes with the sealed state order the copy.
    """
    cluster = four(joined=3)
    group = moved(cluster, *here) if here != HERE else PLACEMENT_GROUP
    number = moving(cluster, *there, group=group)
    newcomers = [node for node in cluster.on(*there) if node.number not in here]
    cluster.until(lambda: plan(cluster, number).phase is Phase.SEAL)
    for node in newcomers:
        node.kill()
    cluster.until(lambda: any(_is_sealed(node, group) for node in _up(cluster)))
    cluster.world.run_for(1.0)

    for node in newcomers:
        node.start()

    finished(cluster, number)


def _is_sealed(node: Core, group: int) -> bool:
    replica = node.core.local_replicas.replicas.get(group)
    return replica is not None and replica.state.sealed is not None


def test_a_node_that_missed_several_moves_gets_the_metadata() -> None:
    """No node that it knows has the placement group any more, and it lost its latest metadata too."""
    cluster = four(joined=4)
    away = cluster.nodes[6]
    cluster.until(lambda: away.core.epoch > 0)
    away.kill()
    group = moved(cluster, 2, 3, 4)
    group = moved(cluster, 4, 5, 7, group=group)
    for number in HERE:
        cluster.nodes[number].kill()

    away.start()
    assert set(away.core.addresses.placement) == set(HERE)

    cluster.until(lambda: away.core.addresses.placement_group == group)
    cluster.until(lambda: away.core.epoch == cluster.conducting().core.placement.state.epoch)  # type: ignore[union-attr]
    controller = cluster.conducting().core.controller
    assert controller is not None
    cluster.until(
        lambda: 6 in controller.last_reports and controller.last_reports[6].report.epoch == away.core.epoch
    )


def test_a_returning_node_removes_its_old_placement_replica() -> None:
    """No node needs the replica of the old group."""
    cluster = four(joined=3)
    away = cluster.nodes[1]
    away.kill()
    number = moving(cluster, 4, 5, 6)
    cluster.until(lambda: plan(cluster, number).phase is Phase.DONE, 20.0)

    away.start()
    assert away.core.placement is not None

    cluster.until(lambda: away.core.placement is None and away.core.controller is None, 20.0)
    assert away.core.addresses.placement == (4, 5, 6)


def test_a_leader_that_was_isolated_before_the_seal_has_no_effect() -> None:
    """It still leads the old group in its own view.

    Its orders are ignored, and it gets the metadata later.
    """
    cluster = four(joined=3)
    cluster.write(b"a")
    old = cluster.conducting()
    others = [n.number for n in cluster.on() if n is not old]
    to = (4, 5, 6)
    number = moving(cluster, *to)
    cluster.until(lambda: plan(cluster, number).phase is Phase.SEAL)
    for other in others:
        cluster.network.cut(old.number, other)

    def goes_on() -> bool:
        return any(n.core.controller is not None and n.core.controller.leads for n in cluster.on(*to))

    cluster.until(goes_on, 20.0)
    state = next(
        n.core.placement.state for n in cluster.on(*to) if n.core.controller and n.core.controller.leads
    )  # type: ignore[union-attr]
    assert state.placement.replicas == to
    for other in others:
        cluster.network.heal(old.number, other)

    finished(cluster, number)
    assert not cluster.write(b"b").error
