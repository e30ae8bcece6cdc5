"""Which hosts get a cordon. Requests that compete are in tests/virtual/test_cordons.py."""

from __future__ import annotations

import asyncio

import pytest
from holdfast._shared.status.readiness import is_unsafe
from holdfast.errors import HoldfastError, Outcome, Reason, error
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.status import cordon_rules
from holdfast_node.status.cordon_rules import Layout, cordon_host

from tests.unit.five_nodes import FOREVER_MS, overview


class FixedCluster:
    """Always shows the same overview, and records the nodes that it cordons."""

    def __init__(self, shown, failing_node=0):
        self.shown, self.failing_node = shown, failing_node
        self.cordoned = []

    async def layout(self):
        return Layout(self.shown.nodes, self.shown.groups, (), now_ms=1)

    async def survey(self):
        return self.shown

    async def set_cordon(self, node, cordon_ms, *, dry_run):
        if node == self.failing_node:
            raise error(Reason.NOT_LEADER, "another node leads")
        if cordon_ms and not dry_run:
            self.cordoned.append(node)
        return pb.Node(id=node)


@pytest.fixture(autouse=True)
def _no_time_to_catch_up(monkeypatch):
    monkeypatch.setattr(cordon_rules, "CATCH_UP_S", 0)


def cordon(cluster, host, **fields):
    request = pb.CordonHostRequest(host=host, cordon_ms=1000, **fields)
    return asyncio.run(cordon_host(cluster, request, asyncio.Lock()))


@pytest.mark.parametrize(("name", "ids"), [("CACHE-3.", [3, 4]), ("cache-3:7401", [4]), ("[FD00:0::5]", [5])])
def test_all_nodes_with_the_name_are_cordoned(name, ids):
    cordon(cluster := FixedCluster(overview()), name)

    assert cluster.cordoned == ids


@pytest.mark.parametrize(
    ("shown", "says"),
    [
        (overview({2: {"state": "STATE_DOWN"}}), "is not up"),
        (overview({2: {"cordoned_until_ms": FOREVER_MS}}), "is cordoned"),
        (overview({2: {"disk": "full"}}), "cannot write to its disk"),
        (overview(applied=(9, 8, 9)), "is catching up"),
    ],
)
def test_a_host_is_not_cordoned_while_a_shard_needs_it(shown, says):
    cluster = FixedCluster(shown)
    with pytest.raises(HoldfastError, match=rf"node 2 \(b:7400\) {says}") as refused:
        cordon(cluster, "cache-3")
    assert (is_unsafe(refused.value), cluster.cordoned) == (True, [])

    forced = cordon(cluster, "cache-3", force=True)
    assert (says in forced.warnings[0], cluster.cordoned) == (True, [3, 4])


def test_a_shard_that_always_needs_the_host_is_only_a_warning():
    """Otherwise each restart would need --force, which would hide the other case."""
    (warning,) = cordon(FixedCluster(overview(applied=(9,))), "a").warnings

    assert "while it is down: shard 2" in warning


def test_a_failure_halfway_is_not_reported_as_a_refusal():
    with pytest.raises(HoldfastError, match="interrupted before it was granted") as failed:
        cordon(FixedCluster(overview(), failing_node=4), "cache-3")

    assert failed.value.outcome is Outcome.UNKNOWN
