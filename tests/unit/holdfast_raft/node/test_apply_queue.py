"""All groups of a node share the time of one turn."""

from holdfast_raft.node import apply_queue

from tests.sim.cluster import Cluster

GROUPS = (2, 3, 4, 5)


def test_a_turn_whose_time_is_used_up_leaves_the_other_groups_to_later_turns(monkeypatch):
    monkeypatch.setattr(apply_queue, "TURN_S", 0)
    cluster = Cluster(1, 1, GROUPS)
    for number in GROUPS:
        cluster.write(b"first", number)
    node = cluster.nodes[1]
    groups, turn, served = [node.group(number) for number in GROUPS], node.driver.turn, []

    def noted_turn():
        before = {group: group.applied_index for group in groups}
        turn()
        assert all(group.staleness_ms() is not None for group in groups)
        served.append([group.id for group in groups if group.applied_index > before[group]])

    monkeypatch.setattr(node.driver, "turn", noted_turn)
    for group in groups:
        group.propose(b"second", None, node.driver.clock.monotonic() + 1, lambda _: None)
    cluster.world.run_for(0.05)

    assert list(filter(None, served)) == [[number] for number in GROUPS]
