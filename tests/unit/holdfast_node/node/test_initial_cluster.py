"""The initial cluster, from configuration."""

from __future__ import annotations

from collections import Counter

import pytest
from holdfast_node.cache.policy import Eviction
from holdfast_node.config import first_map, from_mapping
from holdfast_node.node.data_directory import BootstrapOptions, DataDirectory, shape_of
from holdfast_node.node.initial_cluster import as_bootstrapped, bootstrap
from holdfast_node.placement.state import PlacementState


def config():
    return from_mapping(
        {
            "cluster_id": "c",
            "node": 2,
            "data_dir": "d",
            "nodes": [
                {"id": i, "address": f"127.0.0.1:74{i:02}", "http": f"127.0.0.1:75{i:02}", "zone": f"z{i}"}
                for i in (1, 2, 3, 4)
            ],
            "namespaces": [
                {"name": "default", "splits": ["m"]},
                {"name": "jobs", "eviction": "noevict", "budget_bytes": 1 << 20, "strict_ttl": True},
            ],
        }
    )


def test_the_first_map_follows_the_configuration():
    """The placement group and the nodes start with the same map."""
    state = PlacementState()
    state.apply(bootstrap(config()))

    assert state.shard_map().shards == first_map(config()).shards
    assert (state.placement.replicas, state.next_node, state.next_group) == ((1, 2, 3), 5, 5)
    assert state.nodes[3].zone == "z3"


def on_hosts(hosts, **settings):
    """Node 1 is on the host named by the first letter, and so on. There are as many shards as nodes."""
    nodes = [
        {"id": n, "address": f"127.0.0.{ord(host)}:74{n:02}", "http": f"127.0.0.1:75{n:02}"}
        for n, host in enumerate(hosts, 1)
    ]
    spaces = [{"name": "default", "splits": list("bcdefgh"[: len(hosts) - 1])}]
    return from_mapping(
        {"cluster_id": "c", "node": 1, "data_dir": "d", "nodes": nodes, "namespaces": spaces, **settings}
    )


def first_groups(config):
    first = bootstrap(as_bootstrapped(config))
    return [first.replicas, *(row.replicas for row in first.shards)]


@pytest.mark.parametrize("hosts", ["aabbcc", "aaaabc", "abca", "aabbccdd"])
def test_no_host_has_the_majority_of_a_first_group(hosts):
    groups = first_groups(on_hosts(hosts))

    assert {len({hosts[node - 1] for node in group}) for group in groups} == {3}
    assert Counter(group[0] for group in groups[1:]) == dict.fromkeys(range(1, len(hosts) + 1), 1)


@pytest.mark.parametrize("hosts", ["abcabc", "aabb", "abcde"])
def test_other_lists_keep_the_first_map_of_earlier_releases(hosts):
    assert first_groups(on_hosts(hosts))[:3] == [(1, 2, 3), (1, 2, 3), (2, 3, 4)]


@pytest.mark.parametrize(("is_spread", "placement"), [(False, (1, 2, 3)), (True, (1, 3, 5))])
def test_a_data_directory_keeps_its_first_map_when_nodes_change_their_hosts(tmp_path, is_spread, placement):
    """Releases before 0.5.0 did not spread it."""
    first = on_hosts("aabbcc", data_dir=str(tmp_path))
    if is_spread:
        first = as_bootstrapped(first)
    shape, founding = shape_of(first_map(first)), BootstrapOptions(spread_over=first.spread_over)
    with DataDirectory.open(
        tmp_path, cluster_id="c", node=1, shape=shape, init=True, bootstrap_options=founding
    ):
        pass

    later = as_bootstrapped(on_hosts("abbacc", data_dir=str(tmp_path)))

    assert shape_of(first_map(later)) == shape
    assert bootstrap(later).replicas == placement


def test_namespaces_keep_their_policies_and_cuts():
    """The planner keeps configured cuts."""
    state = PlacementState()
    state.apply(bootstrap(config()))
    jobs = state.namespaces["jobs"]

    assert (jobs.eviction, jobs.budget_bytes, jobs.strict_ttl) == (Eviction.NOEVICT, 1 << 20, True)
    assert [row.kept for row in state.shards_of("default")] == [False, True]
