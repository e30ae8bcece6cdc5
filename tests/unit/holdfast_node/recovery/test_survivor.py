"""What a survivor tells about its replicas."""

from __future__ import annotations

from holdfast_node.cache.encoding.commands import policy_of
from holdfast_node.cache.policy import Eviction
from holdfast_node.placement.commands import SetNamespace
from holdfast_node.recovery.survivor import describe_replica

from tests.unit.holdfast_node.cores import SOURCE
from tests.unit.holdfast_node.node.plans import planned_by_hand


def test_a_survivor_tells_a_policy_that_it_has_stored_but_not_applied():
    """With its copy the entry was committed, so `--noevict` may have succeeded."""
    cluster = planned_by_hand()
    leader = cluster.led()
    survivor, other = (node for node in cluster.on() if node is not leader)
    cluster.ask(SetNamespace("default", eviction=Eviction.NOEVICT))
    cluster.until(lambda: not survivor.shard(SOURCE).state.policy.eviction.evicts)
    assert not cluster.write(b"kept").error
    cluster.world.run_for(0.1)
    committed = leader.shard(SOURCE).state.policy
    leader.kill()
    other.kill()
    survivor.restart()

    shard = survivor.shard(SOURCE)
    assert shard.state.policy.eviction.evicts
    assert policy_of(describe_replica(shard, survivor.core.driver).policy) == committed
