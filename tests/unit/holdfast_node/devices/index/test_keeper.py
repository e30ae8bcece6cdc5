"""Building indexes in steps, between which replicas may go and memory may run out."""

import random
from itertools import islice
from types import SimpleNamespace

from holdfast._shared.device_prefixes import PLAIN
from holdfast._shared.documents import patches
from holdfast.v1.device_record_pb2 import DeviceRecord
from holdfast_node.cache.keyspace.record import pack_record
from holdfast_node.cache.policy import Eviction, Policy
from holdfast_node.cache.state import State
from holdfast_node.devices.index.keeper import KEY_BYTES_GUESS, IndexKeeper
from holdfast_node.devices.index.terms import Reader
from holdfast_node.namespace_limits import Limits
from holdfast_node.placement.cluster import Namespace
from holdfast_node.placement.node_messages import MemoryReport

from tests.property.odd_fleets import raw_value

KEYS = 200
QUOTA_BYTES = 1_000_000
LABELS = patches.dumps({f"label{number:02}": "yes" for number in range(30)})


class Replica:
    """The part of a shard that the keeper uses."""

    is_leader = True

    def __init__(self, group):
        self.entry = SimpleNamespace(group=group, namespace="fleet", units=None)
        self.state, value = State(Policy(eviction=Eviction.NOEVICT)), raw_value(random.Random(1), [1], 0)
        for number in range(KEYS):
            self.state.pages.set(b"%03d" % number, pack_record(0, 1, 0, value))

    def add_long_name(self, number):
        """Adds a document that takes about 20 times its size in the index."""
        labels = DeviceRecord.Section(json=LABELS, stamps=[0] * 30, revisions=[0], times_ms=[0])
        record = pack_record(0, 1, 0, PLAIN + DeviceRecord(created_ms=1, labels=labels).SerializeToString())
        self.state.pages.set(name := b"long-%03d".ljust(700, b"x") % number, record)
        if observer := self.state._space.observer:
            observer(name, record, None)


def keeper_of(replicas, memory, quota_bytes=0):
    core = SimpleNamespace(
        local_replicas=SimpleNamespace(replicas=replicas),
        namespaces={"fleet": Namespace("fleet", eviction=Eviction.NOEVICT, limits=Limits(quota_bytes))},
        node=1,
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


def test_an_index_is_dropped_by_the_very_write_with_which_it_outgrows_the_quota():
    keeper = keeper_of(replicas := {1: Replica(1), 2: Replica(2)}, MemoryReport(), QUOTA_BYTES)
    list(keeper._steps())
    assert keeper.figures("fleet").ready == 2

    for number in range(KEYS):
        replicas[1 + number % 2].add_long_name(number)
        assert keeper.size_bytes() < QUOTA_BYTES

    assert "exceed the quota (--max-bytes) of fleet" in keeper.problems()[0]


def test_an_index_is_built_only_as_far_as_the_quota_allows_and_not_again_until_it_fits(caplog):
    keeper = keeper_of(replicas := {1: Replica(1)}, MemoryReport(), QUOTA_BYTES)
    for number in range(KEYS):
        replicas[1].add_long_name(number)

    for _ in range(3):
        assert max(keeper.size_bytes() for _ in keeper._steps()) < QUOTA_BYTES
    assert (keeper.figures("fleet").dropped, len(caplog.records)) == (1, 1)

    keeper._core.namespaces["fleet"] = Namespace("fleet", eviction=Eviction.NOEVICT)
    list(keeper._steps())
    assert keeper.size_bytes() > QUOTA_BYTES


def test_a_document_that_cannot_be_indexed_costs_only_the_index(monkeypatch, caplog):
    monkeypatch.setattr(Reader, "facts", lambda *_: 1 / 0)
    keeper = keeper_of({1: Replica(1)}, MemoryReport())

    assert len(list(islice(keeper._steps(), 100))) < 100, "it waits before it tries again"

    assert (keeper.figures("fleet").ready, len(caplog.records)) == (0, 1)
