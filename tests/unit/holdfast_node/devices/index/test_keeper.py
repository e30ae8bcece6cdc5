"""Building indexes in steps, between which replicas may go and memory may run out."""

import random
from types import SimpleNamespace

from holdfast_node.cache.keyspace.record import pack_record
from holdfast_node.cache.policy import Eviction, Policy
from holdfast_node.cache.state import State
from holdfast_node.devices.index.keeper import KEY_BYTES_GUESS, IndexKeeper
from holdfast_node.placement.cluster import Namespace
from holdfast_node.placement.node_messages import MemoryReport

from tests.property.odd_fleets import raw_value

KEYS = 200


class Replica:
    """The part of a shard that the keeper uses."""

    is_leader = True

    def __init__(self, group):
        self.entry = SimpleNamespace(group=group, namespace="fleet", units=None)
        self.state, value = State(Policy(eviction=Eviction.NOEVICT)), raw_value(random.Random(1), [1], 0)
        for number in range(KEYS):
            self.state.pages.set(b"%03d" % number, pack_record(0, 1, 0, value))


def keeper_of(replicas, memory):
    core = SimpleNamespace(
        local_replicas=SimpleNamespace(replicas=replicas),
        namespaces={"fleet": Namespace("fleet", eviction=Eviction.NOEVICT)},
        driver=SimpleNamespace(clock=SimpleNamespace(monotonic=lambda: 0.0)),
        agent=SimpleNamespace(memory=memory),
    )
    keeper = IndexKeeper(core, None)
    for replica in replicas.values():
        keeper.attach(replica)
    return keeper


def test_a_replica_that_is_removed_and_freed_between_any_two_steps_is_left_alone():
    for steps_before in range(6):
        keeper = keeper_of(replicas := {1: Replica(1), 2: Replica(2)}, MemoryReport())
        steps = keeper._steps()
        for _ in range(steps_before):
            next(steps)

        replicas.pop(2 if steps_before < 2 else 1).state.free(10 * KEYS)
        list(steps)

        figures = keeper.figures("fleet")
        assert (figures.ready, figures.building) == (1, 0)


def test_no_more_indexes_begin_than_the_memory_can_hold():
    memory = MemoryReport(limit_bytes=1 << 30, keys_bytes_max=3 * KEYS * KEY_BYTES_GUESS)
    keeper = keeper_of({group: Replica(group) for group in range(5)}, memory)
    steps = keeper._steps()

    for _ in range(5):
        next(steps)

    figures = keeper.figures("fleet")
    assert (figures.building, figures.dropped) == (2, 3)
