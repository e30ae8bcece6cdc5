"""Whole nodes on small disks, in virtual time."""

from __future__ import annotations

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.policy import Consumer
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.limits import MIB
from holdfast_node.placement.commands import DeleteNamespace, SetNamespace
from holdfast_raft.wal.wal import WalOptions

from tests.unit.holdfast_node.cores import SOURCE, Core
from tests.unit.holdfast_node.process.kept_cores import VALUE, KeptCores
from tests.unit.holdfast_node.scripted import delete_range

pytestmark = pytest.mark.slow


class SmallDisks(KeptCores):
    """Each has room for about 90 values."""

    def make_node(self, number: int) -> Core:
        self.wal_options = WalOptions(segment_bytes=MIB // 2)
        node = super().make_node(number)
        node.disk.space = 9 * MIB
        return node

    def take_free_space(self, *numbers: int) -> None:
        """As another program does."""
        self.world.run_for(2)
        for node in self.on(*numbers):
            node.disk.space = node.disk.used()
        self.world.run_for(3)

    def delete_all(self) -> None:
        node, told = self.led(), []
        shard = node.shard(SOURCE)
        data = delete_range(b"a", stamp_ms=shard.stamp_ms()).SerializeToString()
        shard.write(b"", 0, [data], [decode_operation(data)], node.monotonic() + 5, lambda *o: told.append(o))
        self.world.run_for(5)
        assert not isinstance(told[0][0], HoldfastError)
        assert not any(node.keys(SOURCE) for node in self.on())


@pytest.mark.parametrize(("has_other_files", "restarts"), [(False, 0), (True, 3)])
def test_deleting_a_prefix_frees_three_full_disks(has_other_files: bool, restarts: int) -> None:
    """Restarts on them lose no key."""
    cluster = SmallDisks(eviction="noevict")
    assert cluster.is_refused_within(120)
    count = cluster.led().shard(SOURCE).state.key_count
    if has_other_files:
        cluster.take_free_space()
    for _ in range(restarts):
        for node in cluster.on():
            node.restart()
        cluster.world.run_for(3)
    assert cluster.led().shard(SOURCE).state.key_count == count

    cluster.delete_all()

    assert not cluster.is_refused_within(count // 2)


def test_a_consumer_can_be_dropped_on_full_disks() -> None:
    """Its queue keeps the values of deleted keys."""
    cluster = SmallDisks(placement=True, level=LEVEL_MAX)
    cluster.ask(SetNamespace("default", set_consumer=Consumer(0, "db", stores=True, copies=False)))
    cluster.until(lambda: bool(cluster.led().shard(SOURCE).state.queues))
    assert cluster.is_refused_within(120)
    assert "disk" in cluster.write(b"b", value=VALUE).message
    cluster.take_free_space()

    cluster.delete_all()
    cluster.ask(SetNamespace("default", drop_consumer="db"))
    cluster.world.run_for(5)

    assert not cluster.is_refused_within(5)


def test_deleting_a_namespace_frees_three_full_disks() -> None:
    """Even if other files have taken all free space."""
    cluster = SmallDisks(eviction="noevict", placement=True, level=LEVEL_MAX)
    assert cluster.is_refused_within(120)
    cluster.take_free_space()

    cluster.ask(DeleteNamespace("default"))

    cluster.until(lambda: all(node.disk.free_bytes() > 4 * MIB for node in cluster.on()), 15)


def test_a_cache_evicts_for_its_disks() -> None:
    """It takes twice as many values as fit."""
    assert not SmallDisks(eviction="clock").is_refused_within(200)


def test_keys_without_a_ttl_stop_at_the_size_of_the_disks() -> None:
    cluster = SmallDisks()

    assert cluster.is_refused_within(200)
    assert cluster.led().shard(SOURCE).state.removals() == (0, 0)


def test_a_shard_goes_on_without_a_full_node_while_the_others_are_a_majority() -> None:
    """Once it needs that node, it refuses to grow."""
    cluster = SmallDisks(eviction="noevict")
    cluster.take_free_space(3)
    assert not cluster.is_refused_within(10)

    cluster.nodes[2].kill()
    cluster.world.run_for(5)

    assert cluster.write(b"b", value=VALUE).reason is Reason.DISK_FULL
