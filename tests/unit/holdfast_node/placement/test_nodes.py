"""How nodes join, change and leave."""

from __future__ import annotations

from holdfast.errors import Reason
from holdfast_node.placement import commands as c
from holdfast_node.placement.content import Answer
from holdfast_node.placement.nodes import removal_refusal
from holdfast_node.placement.plan import Phase

from tests.placement_world import cluster, move, refusal

AT4 = "10.0.0.4:7400"


def node_of(result):
    assert isinstance(result, Answer), result
    return result.node


def test_a_new_node_gets_the_next_id_and_a_new_epoch():
    """The epoch makes all nodes receive its address."""
    state = cluster(3).state
    node = node_of(state.apply(c.JoinNode(AT4, 77, zone="z9", http="10.0.0.4:7500")))

    assert (node.id, node.zone, node.weight, state.epoch) == (4, "z9", 100, 2)
    assert state.addresses()[4] == AT4


def test_joining_again_returns_the_same_id():
    """The same incarnation is the same node, and nothing changes."""
    state = cluster(3).state
    first = node_of(state.apply(c.JoinNode(AT4, 77)))
    again = state.apply(c.JoinNode(AT4, 77, zone="other"))

    assert again == Answer(2, "node 4 is known", changed=False, node=first)


def test_a_node_keeps_its_id_at_another_address():
    """The epoch increases, because the metadata contains the address."""
    state = cluster(3).state
    state.apply(c.JoinNode(AT4, 77))
    moved = node_of(state.apply(c.JoinNode("10.0.0.9:7400", 77)))

    assert (moved.id, moved.address, state.epoch) == (4, "10.0.0.9:7400", 3)


def test_a_node_with_a_new_disk_gets_a_new_id():
    """The old id is marked as gone permanently."""
    state = cluster(3).state
    new = node_of(state.apply(c.JoinNode("10.0.0.2:7400", 77)))

    assert new.id == 4
    assert state.nodes[2].gone
    assert state.addresses() == {1: "10.0.0.1:7400", 3: "10.0.0.3:7400", 4: "10.0.0.2:7400"}
    assert state.groups_on(2), "its replicas must still be replaced"


def test_a_gone_node_cannot_return():
    """The refusal explains how to join as a new node."""
    state = cluster(3).state
    state.apply(c.JoinNode("10.0.0.2:7400", 77))
    refused = refusal(state.apply(c.JoinNode("10.0.0.8:7400", 1002)))

    assert (refused.reason, refused.field) == (Reason.CONDITION_FAILED, "incarnation")
    assert "a new data directory, and keep the old one" in refused.message, (
        "the old directory must not be emptied"
    )


def test_an_initial_node_gets_its_incarnation_when_it_first_joins():
    """The epoch stays, because the metadata does not contain the incarnation."""
    state = cluster(3).state
    state.nodes[2] = state.nodes[2]._replace(incarnation=0)
    node = node_of(state.apply(c.JoinNode("10.0.0.2:7400", 55, node=2)))

    assert (node.id, node.incarnation, state.epoch) == (2, 55, 1)


def test_a_new_incarnation_cannot_claim_an_old_id():
    """It gets a new id."""
    state = cluster(3).state
    node = node_of(state.apply(c.JoinNode("10.0.0.2:7400", 55, node=2)))

    assert node.id == 4


def test_a_removed_node_cannot_return_under_its_id():
    """The refusal explains how to join as a new node."""
    state = cluster(3).state
    state.apply(c.JoinNode(AT4, 77))
    state.apply(c.RemoveNode(4))
    refused = refusal(state.apply(c.JoinNode(AT4, 77, node=4)))

    assert (refused.reason, refused.field) == (Reason.CONDITION_FAILED, "node")
    assert node_of(state.apply(c.JoinNode(AT4, 77))).id == 5, "ids are never reused"


def test_a_data_directory_belongs_to_one_node():
    """A different id for its incarnation is refused."""
    state = cluster(3).state

    assert refusal(state.apply(c.JoinNode(AT4, 1002, node=3))).field == "node"


def test_two_members_never_share_an_address():
    """A node cannot move to the address of another one."""
    state = cluster(3).state
    refused = refusal(state.apply(c.JoinNode("10.0.0.3:7400", 1002)))

    assert (refused.reason, refused.field) == (Reason.CONDITION_FAILED, "address")
    assert not state.nodes[3].gone


def test_a_registered_node_gets_its_settings():
    """Settings of AddNode override those that the node brings."""
    state = cluster(3).state
    expected = node_of(state.apply(c.AddNode(AT4, "z7", (("rack", "r1"),), 50)))
    joined = node_of(state.apply(c.JoinNode(AT4, 77, zone="z1", labels=(("disk", "hdd"), ("rack", "r9")))))

    assert (expected.expected, state.members().get(4)) == (True, joined)
    assert (joined.id, joined.zone, joined.weight) == (4, "z7", 50)
    assert joined.labels == (("disk", "hdd"), ("rack", "r1"))


def test_the_address_of_a_member_cannot_be_registered():
    """For a registered node, AddNode changes the settings."""
    state = cluster(3).state
    state.apply(c.AddNode(AT4))

    assert refusal(state.apply(c.AddNode("10.0.0.1:7400"))).field == "address"
    assert node_of(state.apply(c.AddNode(AT4, weight=7))).weight == 7


def test_invalid_values_are_refused_with_their_field():
    """Addresses, weights and incarnations are checked when the command is applied."""
    state = cluster(3).state

    assert refusal(state.apply(c.JoinNode("nowhere", 7))).field == "address"
    assert refusal(state.apply(c.JoinNode(AT4, 0))).field == "incarnation"
    assert refusal(state.apply(c.SetNode(1, weight=10_001))).field == "weight"
    assert refusal(state.apply(c.SetNode(9))).field == "node"


def test_settings_of_a_node_change_one_by_one():
    """Other settings stay. The answer lists the changes."""
    state = cluster(3).state
    done = state.apply(c.SetNode(1, draining=True, weight=7, set_labels=(("rack", "r1"),)))
    state.apply(c.SetNode(1, cordoned_until_ms=5, drop_labels=("rack",)))
    node = state.nodes[1]

    assert (node.draining, node.weight, node.cordoned_until_ms, node.labels) == (True, 7, 5, ())
    assert "weight: 100 -> 7" in done.explanation
    assert "2 replicas will be moved" in done.explanation


def test_a_node_with_replicas_cannot_be_removed():
    """The refusal names the shards that would lose their majority, and the command to drain the node."""
    state = cluster(3, shards=2, replicas=1).state
    refused = refusal(state.apply(c.RemoveNode(1)))

    assert "majority of shards 2" in refused.message
    assert "holdfast node drain 1" in refused.message


def test_a_node_with_redundant_replicas_cannot_be_removed():
    """Replicas are moved first, never dropped."""
    refused = refusal(cluster(3).state.apply(c.RemoveNode(1)))

    assert "holds replicas of 2 shards (2, 3)" in refused.message


def test_a_removal_considers_nodes_that_are_down():
    """With another replica down, it would break the majority."""
    state = cluster(3).state

    assert "majority" not in removal_refusal(state, 1).message
    assert "majority of shards 2, 3" in removal_refusal(state, 1, down=[2]).message
    assert "holdfast recover plan" in removal_refusal(state, 1, down=[1, 2]).message, "no drain could work"


def test_a_node_of_the_placement_group_cannot_be_removed():
    """Even if it holds no shards."""
    state = cluster(4, shards=1).state

    assert "majority" in removal_refusal(state, 1, down=[2]).message
    state.placement = state.placement._replace(replicas=(4,))
    message = refusal(state.apply(c.RemoveNode(4))).message
    assert "placement group" in message
    assert "holdfast node drain 4" in message


def test_a_node_in_an_open_plan_cannot_be_removed():
    """It will get a replica."""
    world = cluster(5, shards=1)
    assert isinstance(world.state.apply(move(world, 2, 1, 2, 5)), Answer)

    assert "plans 1" in refusal(world.state.apply(c.RemoveNode(5))).message


def test_an_empty_node_can_be_removed():
    """The epoch increases."""
    world = cluster(5, shards=1)
    assert isinstance(world.state.apply(c.RemoveNode(5)), Answer)

    assert 5 not in world.state.nodes
    assert world.state.epoch == 2


def test_a_cluster_has_at_most_64_nodes():
    """The next one is refused, unless it replaces a node at the same address."""
    state = cluster(64, shards=1).state

    assert "64 nodes" in refusal(state.apply(c.JoinNode("10.0.1.1:7400", 7))).message
    assert node_of(state.apply(c.JoinNode("10.0.0.9:7400", 7))).id == 65


def test_a_node_with_a_needed_source_cannot_be_removed():
    """After the map has changed, a target may still need a new copy of the source."""
    world = cluster(4, shards=1)
    plan = world.state.apply(move(world, 2, 2, 3, 4)).plan
    for before, after in ((1, 2), (2, 3)):
        world.state.apply(c.Advance(plan.id, Phase(before), Phase(after), 1))
    world.state.placement = world.state.placement._replace(replicas=(2, 3, 4))
    assert "plans 1 still use node 1" in refusal(world.state.apply(c.RemoveNode(1))).message

    world.state.apply(c.Advance(plan.id, Phase.RETIRE, Phase.DONE, 1))

    assert world.state.apply(c.RemoveNode(1)).node.id == 1
