"""Which changes the nodes have the memory for. tests/virtual/test_fitting.py has whole nodes."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast_node.cache.keyspace.pages import Pages
from holdfast_node.cache.keyspace.record import pack_record
from holdfast_node.cache.policy import Eviction
from holdfast_node.cache.sizes import _packed_bytes
from holdfast_node.limits import MIB
from holdfast_node.placement import commands as c
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.node_messages import MemoryReport
from holdfast_node.placement.policies.memory_fit import memory_refusal, uncompressed_bytes
from holdfast_node.placement.policies.reported_loads import NodeLoad, ShardLoad

from tests.placement_world import cluster, refusal

UNCOMPRESSED = c.SetNamespace("default", uncompressed=True)


def world_of(nodes, shards, memory_mib, *, replicas=1, eviction=Eviction.NOEVICT):
    """Each node may keep 70 MiB, and each shard has 40 MiB when it is not compressed."""
    world = cluster(nodes, shards, replicas=replicas)
    world.state.apply(c.SetNamespace("default", eviction=eviction))
    for group, load in world.shards.items():
        world.shards[group] = load._replace(keys=1, bytes=40 * MIB, memory_bytes=memory_mib * MIB)
    report = MemoryReport(256 * MIB, keys_bytes_max=80 * MIB)
    world.nodes = dict.fromkeys(world.nodes, NodeLoad(memory=report))
    return world


def verdict(world, command):
    return memory_refusal(world.state, world.state.after(command), world.loads, world.now_ms)


@pytest.mark.parametrize("value_bytes", [8, 100, 500, 1000, 9000])
def test_the_estimate_without_compression_is_a_little_above_real_pages(value_bytes):
    pages = Pages()
    for number in range(1000):
        pages.set(b"device/%09d" % number, pack_record(0, 1, 0, bytes(value_bytes)))

    estimate = uncompressed_bytes(ShardLoad(keys=pages.key_count, bytes=pages.byte_count))

    assert 0.99 <= estimate / _packed_bytes(pages) <= 1.1


def test_replicas_that_are_not_copied_yet_count_against_the_next_change():
    world = world_of(3, 3, memory_mib=4)
    assert verdict(world, UNCOMPRESSED) is None

    world.state.apply(c.SetNamespace("default", replicas=3))

    assert "another replica of" in refusal(verdict(world, UNCOMPRESSED)).message


def test_a_cache_may_outgrow_its_nodes_because_it_evicts():
    world = world_of(3, 3, memory_mib=30, eviction=Eviction.CLOCK)

    assert verdict(world, UNCOMPRESSED._replace(replicas=3)) is None


def test_a_node_that_is_too_full_already_accepts_changes_that_need_no_more():
    world = world_of(1, 3, memory_mib=30)

    assert verdict(world, c.SetNamespace("default", eviction=Eviction.NOEVICT, replicas=3)) is None


def test_a_shard_of_unknown_size_is_not_taken_for_empty():
    world = world_of(1, 1, memory_mib=4)
    world.shards.clear()

    assert refusal(verdict(world, UNCOMPRESSED)).reason is Reason.NO_QUORUM
    assert verdict(world, c.SetNamespace("default", strict_ttl=True)) is None


def test_an_operator_cannot_split_what_the_planner_has_no_memory_to_split():
    world = world_of(1, 1, memory_mib=70)
    world.nodes[1] = NodeLoad(memory=world.nodes[1].memory._replace(keys_bytes=70 * MIB))

    split = AdminPlanner(world.state, world.loads, world.now_ms).split_at(2, b"m")

    assert "no memory to split" in refusal(split).message
