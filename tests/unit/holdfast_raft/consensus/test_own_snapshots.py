"""When a replica takes snapshots of its own state, in simulated time."""

import pytest
from holdfast_raft.consensus import own_snapshots
from holdfast_raft.consensus.log import LogLimits
from holdfast_raft.snapshots.pace import LARGE_BYTES
from holdfast_raft.wal.wal import WalOptions

from tests.sim.cluster import Cluster
from tests.unit.holdfast_raft.small_disks import ADD, REPLACE, SmallDisks


class Piles(Cluster):
    """One node that takes only early snapshots."""

    make_machine = SmallDisks.make_machine

    def __init__(self, groups=(2,)):
        limits = LogLimits(snapshot_after_bytes=1 << 30, early_snapshot_bytes=3 * len(ADD))
        super().__init__(1, 1, groups, limits, WalOptions(1 << 20))

    def burst(self, data, count, then_s):
        """Returns the latest snapshot afterwards."""
        for _ in range(count):
            self.write(data, 2)
        self.world.run_for(then_s)
        return self.elect(2).group(2).snapshots.latest()

    def to_replay(self):
        group = self.elect(2).group(2)
        return group.applied_index - group.snapshots.position.index


def test_a_small_state_has_a_short_log_under_steady_writes():
    cluster = Piles()
    cluster.burst(ADD, 5, 0)

    for _ in range(100):
        cluster.burst(REPLACE, 1, 0.3)
        assert cluster.to_replay() < 25


@pytest.mark.slow
def test_a_pause_leaves_nothing_to_replay_but_many_pauses_write_only_half_as_much_as_the_log():
    cluster = Piles()
    cluster.burst(ADD, 20, 3)
    cluster.burst(REPLACE, 25, 3)
    assert cluster.to_replay() == 0

    snapshots = {cluster.burst(REPLACE, 4, 3) for _ in range(50)}

    assert 4 <= len(snapshots) - 1 <= 50 * 4 / 20 / 2


def test_large_states_are_frozen_one_after_the_other():
    cluster = Piles(groups=(2, 3, 4))
    for group in (2, 3, 4):
        cluster.write(ADD, group)
    cluster.nodes[1].driver.disk_capacity.image_bytes = lambda _: LARGE_BYTES
    snapshots = [cluster.nodes[1].group(group).snapshots for group in (2, 3, 4)]
    counts = set()

    def are_taken():
        counts.add(sum(each.is_taking for each in snapshots))
        return all(each.latest() for each in snapshots)

    for each in snapshots:
        each.want()

    assert cluster.world.run_until(are_taken, 10)
    assert counts == {0, 1}


def test_after_a_load_the_waiting_group_with_the_longest_log_is_frozen_first(monkeypatch):
    monkeypatch.setattr(own_snapshots, "QUIET_LOG_SHARE", 0)
    cluster, frozen = Piles(groups=(2, 3, 4)), []
    driver = cluster.nodes[1].driver
    driver.disk_capacity.image_bytes = lambda _: LARGE_BYTES
    driver.store.pace.frozen(9, LARGE_BYTES)
    for group, count in {2: 4, 3: 8, 4: 6}.items():
        for _ in range(count):
            cluster.write(ADD, group)
    cluster.world.run_for(3)

    def are_taken():
        frozen.extend(n for n in {2, 3, 4} - {*frozen} if driver.groups[n].snapshots.is_taking)
        return len(frozen) == 3

    driver.store.pace.released(9)

    assert cluster.world.run_until(are_taken, 10)
    assert frozen == [3, 4, 2]
