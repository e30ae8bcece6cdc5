"""Local replicas: how they are created, opened, copied and removed."""

from __future__ import annotations

from collections.abc import Iterable

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard
from holdfast.types import Level
from holdfast.units import Units
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.seal import OtherSource, Target
from holdfast_node.node.learner import LearnerStateMachine
from holdfast_node.placement.cluster import PLACEMENT_GROUP
from holdfast_node.placement.node_messages import CopyOrder, CreateOrder, SealOrder, UnsealOrder
from holdfast_node.placement.state import PlacementState
from holdfast_raft.state_machine import CorruptImage

from tests.shard_reads import read_at
from tests.unit.holdfast_node.cores import HALVES, LEFT, PLAN, RIGHT, SOURCE, Cores, copy_of, moved_to
from tests.unit.holdfast_node.scripted import get, put

LOW, HIGH, WHOLE = 2, 3, 10
MERGED = (Target(WHOLE, b"", b"", (1, 2, 3)),)


def written(cluster: Cores) -> Cores:
    for key in (b"a", b"z"):
        assert not cluster.write(key).error
    return cluster


def split(cluster: Cores) -> Cores:
    """Two keys, one in each half, and a sealed source beside its targets."""
    written(cluster).seal()
    return cluster


def stood(cluster: Cores, *groups: int) -> None:
    """Takes snapshots of the groups on all nodes."""
    nodes = [node for node in cluster.on() if node.driver]
    for node in nodes:
        for group in groups:
            node.core.local_replicas.snapshot(group)
    cluster.until(
        lambda: all(
            n.core.local_replicas.has_own_snapshot(group)
            for n in nodes
            for group in groups
            if group in n.core.local_replicas.shards
        )
    )


def copied(cluster: Cores, *, to: int = 4) -> Target:
    """Lets a node without a replica of the source copy it and catch up."""
    target = moved_to(to, 1, 2)
    written(cluster)
    node = cluster.nodes[to]
    node.core.local_replicas.copy(copy_of(target))
    cluster.until(
        lambda: (
            node.core.local_replicas.copies[LEFT].durable_index >= cluster.led().shard(2).group.applied_index
        )
    )
    return target


# ---- after a restart -----------------------------------------------------------------------------------


def test_a_restart_opens_the_replicas_in_the_wal() -> None:
    """Range and nodes come from the creation record, not from the configuration."""
    cluster = written(Cores(splits=("m",)))
    for node in cluster.on():
        node.restart()

    cluster.led()
    assert [sorted(node.core.local_replicas.shards) for node in cluster.on()] == [[2, 3]] * 3
    entry = cluster.nodes[1].shard(3).entry
    assert (entry.namespace, entry.range, [r.node for r in entry.replicas]) == (
        "default",
        KeyRange(b"m", b""),
        [2, 3, 1],
    )


def test_an_interrupted_first_start_is_completed() -> None:
    """The process may end after the creation records and before node.json notes them.

    The replicas are then opened.
    """
    cluster = Cores(splits=("m",), placement=True)
    node = cluster.nodes[1]
    node.kill()
    node.creates = True  # node.json lacks the note

    node.start()

    assert sorted(node.core.local_replicas.shards) == [2, 3]
    assert node.core.controller is not None
    assert cluster.led(2)


def test_targets_without_snapshots_are_restored_from_their_source() -> None:
    """All nodes stop right after the Seal. Writes to the targets since then are not lost."""
    cluster = split(Cores())
    assert not cluster.write(b"b", LEFT).error
    for node in cluster.on():
        node.kill()
    for node in cluster.on():
        node.start()

    cluster.led(LEFT)
    cluster.led(RIGHT)
    cluster.until(lambda: all(n.keys(LEFT) == [b"a", b"b"] and n.keys(RIGHT) == [b"z"] for n in cluster.on()))


def test_targets_are_restored_from_a_sealed_snapshot() -> None:
    """If the source's snapshot contains the Seal, no entry announces it after the restart."""
    cluster = split(Cores())
    stood(cluster, SOURCE)
    for node in cluster.on():
        node.driver.groups[SOURCE].want_snapshot()  # type: ignore[union-attr]
    cluster.until(lambda: all(n.driver.groups[SOURCE].own_snapshot() is not None for n in cluster.on()))  # type: ignore[union-attr]
    for node in cluster.on():
        node.restart()

    cluster.led(LEFT)
    assert all(node.core.local_replicas.waiting == {} for node in cluster.on())
    cluster.until(lambda: all(node.keys(LEFT) == [b"a"] for node in cluster.on()))


def test_chained_targets_open_in_order() -> None:
    """A target that was ended before its first snapshot is a source that waits for its own source."""
    cluster = split(Cores())
    cluster.seal((Target(20, b"", b"c", (1, 2, 3)), Target(21, b"c", b"m", (1, 2, 3))), LEFT, PLAN + 1)
    assert not cluster.write(b"b", 20).error
    for node in cluster.on():
        node.restart()

    cluster.led(20)
    cluster.until(lambda: all(node.keys(20) == [b"a", b"b"] for node in cluster.on()))
    assert all(sorted(n.core.local_replicas.shards) == [SOURCE, LEFT, RIGHT, 20, 21] for n in cluster.on())


def test_a_node_without_a_needed_source_does_not_start() -> None:
    """No replica is left out silently."""
    cluster = split(Cores())
    node = cluster.nodes[1]
    node.driver.retire_group(SOURCE)  # type: ignore[union-attr] - bypasses the check of LocalReplicas
    cluster.world.run_for(0.2)
    node.kill()

    with pytest.raises(CorruptImage, match="no longer holds the groups from which it was made"):
        node.start()


# ---- from sources on the node --------------------------------------------------------------------------


def test_a_seal_creates_its_targets_in_the_same_call() -> None:
    """The sealed source and its targets appear together. No request sees a state in between."""
    cluster = written(Cores())
    seen: list[bool] = []
    node = cluster.nodes[2]
    local_replicas, learn = node.core.local_replicas, node.core.entries_learned

    def learned(entries: Iterable[Shard]) -> None:
        seen.append(cluster.have(LEFT, 2) and local_replicas.shards[SOURCE].moved is not None)
        learn(entries)

    node.core.entries_learned = learned  # type: ignore[method-assign]

    cluster.seal()

    assert seen[-1]
    located = node.core.routing.locate("default", b"a")
    assert not isinstance(located, HoldfastError)
    assert located.entry.group == LEFT
    assert [node.keys(LEFT), node.keys(RIGHT)] == [[b"a"], [b"z"]]


def test_a_merge_creates_its_target_when_every_source_is_sealed() -> None:
    """Until then the first source answers BUSY. The Seal that decides creates the target."""
    cluster = Cores(splits=("m",))
    cluster.write(b"a", LOW)
    cluster.write(b"z", HIGH)
    cluster.told(SealOrder(PLAN, LOW, False, MERGED, ()), LOW)
    cluster.until(lambda: all(n.shard(LOW).moved is not None for n in cluster.on()))
    assert cluster.write(b"b", LOW).reason is Reason.BUSY
    assert not cluster.have(WHOLE, 1)

    first = cluster.nodes[1].shard(LOW).state.sealed
    assert first is not None
    others = (OtherSource(LOW, first.index, first.term),)
    cluster.told(SealOrder(PLAN, HIGH, True, MERGED, others), HIGH)

    cluster.until(lambda: cluster.have(WHOLE))
    assert cluster.nodes[3].keys(WHOLE) == [b"a", b"z"]
    assert cluster.write(b"b", LOW).reason is Reason.BUSY
    assert cluster.write(b"y", HIGH).reason is Reason.WRONG_SHARD
    assert not cluster.write(b"b", WHOLE).error


def test_an_unsealed_source_serves_again() -> None:
    cluster = Cores(splits=("m",))
    cluster.write(b"a", LOW)
    cluster.told(SealOrder(PLAN, LOW, False, MERGED, ()), LOW)
    cluster.until(lambda: all(n.shard(LOW).moved is not None for n in cluster.on()))

    cluster.told(UnsealOrder(PLAN, LOW), LOW)

    cluster.until(lambda: all(n.shard(LOW).moved is None for n in cluster.on()))
    assert not cluster.write(b"b", LOW).error
    assert cluster.nodes[1].shard(LOW).state.max_aborted_plan == PLAN


# ---- copies --------------------------------------------------------------------------------------------


def test_a_copy_becomes_a_replica_at_the_seal() -> None:
    """All nodes of the target have the same state and serve it immediately."""
    cluster = Cores(nodes=4)
    target = copied(cluster)
    cluster.write(b"b")

    cluster.seal((target,))

    cluster.until(lambda: cluster.have(LEFT, 1, 2, 4))
    assert not cluster.write(b"c", LEFT).error
    cluster.until(lambda: all(n.keys(LEFT) == [b"a", b"b", b"c", b"z"] for n in cluster.on(1, 2, 4)))
    assert not cluster.have(LEFT, 3)
    located = cluster.nodes[4].core.routing.locate("default", b"a")
    assert not isinstance(located, HoldfastError), "no map contains the replica yet"


def test_a_copied_replica_restarts_without_its_source() -> None:
    """The node has no replica of the source. The copy holds the whole state."""
    cluster = Cores(nodes=4)
    target = copied(cluster)
    cluster.write(b"b")
    cluster.seal((target,))
    cluster.until(lambda: cluster.have(LEFT, 1, 2, 4))
    cluster.write(b"c", LEFT)
    cluster.until(lambda: cluster.nodes[4].keys(LEFT) == [b"a", b"b", b"c", b"z"])

    cluster.nodes[4].restart()

    assert cluster.nodes[4].keys(LEFT)[:2] == [b"a", b"b"], (
        "as it was at its birth, before it hears of anybody"
    )
    cluster.until(lambda: cluster.nodes[4].keys(LEFT) == [b"a", b"b", b"c", b"z"])


def test_a_replica_counts_as_independent_after_its_creation_is_on_disk() -> None:
    """Other nodes remove their sources because of this report, so it must stay true after a crash."""
    cluster = Cores(nodes=4)
    target = copied(cluster)
    node = cluster.nodes[4]
    node.seconds["wal"] = (1.0, 1.0)
    cluster.seal((target,))
    cluster.until(lambda: cluster.have(LEFT, 4))
    assert not node.core.local_replicas.has_own_snapshot(LEFT)

    cluster.world.run_for(3.0)

    assert node.core.local_replicas.has_own_snapshot(LEFT)


def test_an_unfinished_copy_starts_over_after_a_restart() -> None:
    """The node reports it as not started until it is ordered again."""
    cluster = Cores(nodes=4)
    copied(cluster)
    node = cluster.nodes[4]
    node.restart()
    assert node.core.local_replicas.copies == {}
    assert node.core.driver.unfinished_copies() == {LEFT: SOURCE}

    node.core.local_replicas.copy(copy_of(moved_to(4, 1, 2)))

    cluster.until(lambda: node.core.local_replicas.copies[LEFT].durable_index > 0)


def test_a_dropped_copy_is_never_started_again() -> None:
    """A late order for its id does nothing."""
    cluster = Cores(nodes=4)
    target = copied(cluster)
    local_replicas = cluster.nodes[4].core.local_replicas

    local_replicas.drop_copy(LEFT)
    local_replicas.drop_copy(LEFT)
    local_replicas.copy(copy_of(target))

    assert local_replicas.copies == {}
    assert cluster.nodes[4].core.driver.retired(LEFT)


def test_a_copy_of_an_earlier_process_can_be_dropped() -> None:
    """Its plan was cancelled while the node was down."""
    cluster = Cores(nodes=4)
    copied(cluster)
    node = cluster.nodes[4]
    node.restart()

    node.core.local_replicas.drop_copy(LEFT)

    assert node.core.driver.unfinished_copies() == {}


# ---- empty shards --------------------------------------------------------------------------------------


def test_an_empty_shard_is_created_once() -> None:
    """Orders are repeated. A removed replica is never created again."""
    cluster = Cores()
    order = CreateOrder("jobs", Target(30, b"", b"", (1, 2, 3)))
    for node in cluster.on():
        node.core.agent.execute(order)
        node.core.agent.execute(order)
    assert not cluster.write(b"job", 30).error
    assert [r.address for r in cluster.nodes[1].shard(30).entry.replicas] == [
        f"127.0.0.1:740{n}" for n in (1, 2, 3)
    ]

    assert cluster.nodes[1].core.local_replicas.retire(30) == ""
    cluster.nodes[1].core.agent.execute(order)

    assert not cluster.have(30, 1)


# ---- removal -------------------------------------------------------------------------------------------


def test_a_source_is_kept_while_a_local_target_needs_it() -> None:
    """The node refuses to remove it, even if it is ordered to."""
    cluster = split(Cores())
    local_replicas = cluster.nodes[1].core.local_replicas
    assert "group 10 has no snapshot of its own" in local_replicas.retire(SOURCE)

    stood(cluster, LEFT, RIGHT)

    assert local_replicas.retire(SOURCE) == ""
    assert local_replicas.retire(SOURCE) == "", "again: nothing"
    assert sorted(local_replicas.shards) == [LEFT, RIGHT]
    assert cluster.nodes[1].core.driver.retired(SOURCE)
    cluster.world.run_for(0.1)
    cluster.nodes[1].restart()
    assert sorted(cluster.nodes[1].core.local_replicas.shards) == [LEFT, RIGHT]


def test_a_replaced_target_is_removed_before_its_source() -> None:
    """Of a source, its target and the target's target, the middle one goes first."""
    cluster = split(Cores())
    cluster.seal((Target(20, b"", b"m", (1, 2, 3)),), LEFT, PLAN + 1)
    stood(cluster, RIGHT)
    local_replicas = cluster.nodes[1].core.local_replicas
    assert local_replicas.retire(SOURCE)
    assert local_replicas.retire(LEFT), "a restart would make 20 from it"

    stood(cluster, 20)

    assert local_replicas.retire(SOURCE), "a restart would make LEFT from it"
    assert local_replicas.retire(LEFT) == ""
    assert local_replicas.retire(SOURCE) == ""
    cluster.world.run_for(0.1)
    cluster.nodes[1].restart()
    assert sorted(cluster.nodes[1].core.local_replicas.shards) == [RIGHT, 20]


def test_a_removed_replica_serves_no_requests() -> None:
    """Waiting requests get an error."""
    cluster = written(Cores())
    node = cluster.led()
    told: list[object] = []
    shard = node.shard(SOURCE)
    read_at(shard, Level.LINEARIZABLE, 0, False, [get(b"a")], None, node.monotonic() + 5, told.append)

    node.core.local_replicas.retire(SOURCE)

    assert isinstance(told[0], HoldfastError)
    assert told[0].reason is Reason.STOPPED
    assert isinstance(node.core.routing.locate("default", b"a"), HoldfastError)


def test_a_sealed_source_names_its_targets_with_addresses() -> None:
    """Clients learn where the targets are before a map contains them."""
    cluster = split(Cores())

    moved = cluster.nodes[1].shard(SOURCE).moved

    assert moved is not None
    replicas = tuple(Replica(n, f"127.0.0.1:740{n}") for n in (1, 2, 3))
    assert [(s.group, s.range) for s in moved.shards] == [(t.group, KeyRange(t.start, t.end)) for t in HALVES]
    assert all(isinstance(s, Shard) and set(s.replicas) == set(replicas) for s in moved.shards)


# ---- hashed namespaces ---------------------------------------------------------------------------------

UNITS = Units(1, hashed=True)
HASHED, FIRST_HALF, SECOND_HALF, MOVED = 30, 31, 32, 33
HASH_HALVES = (Target(FIRST_HALF, b"", b"\x80", (1, 2, 3)), Target(SECOND_HALF, b"\x80", b"", (1, 2, 3)))


def with_devices(cluster: Cores) -> Cores:
    for node in cluster.on(1, 2, 3):
        node.core.local_replicas.create_empty(
            CreateOrder("devices", Target(HASHED, b"", b"", (1, 2, 3)), UNITS)
        )
    cluster.led(HASHED)
    return cluster


def units_on(cluster: Cores, group: int, *nodes: int) -> set[Units | None]:
    return {cluster.nodes[node].shard(group).entry.units for node in nodes}


def test_a_replica_knows_its_units_from_its_creation() -> None:
    """From the order that creates it, before any map arrives; after a restart from its creation record."""
    cluster = with_devices(Cores())
    assert units_on(cluster, HASHED, 1, 2, 3) == {UNITS}
    assert units_on(cluster, SOURCE, 1, 2, 3) == {None}
    for node in cluster.on():
        node.restart()

    assert units_on(cluster, HASHED, 1, 2, 3) == {UNITS}


def test_targets_inherit_the_units_of_their_source() -> None:
    """Also when they are restored after a restart. The error for clients contains the units too."""
    cluster = with_devices(Cores())
    leader = cluster.led(HASHED)
    data = put(b"dev/x", stamp_ms=leader.shard(HASHED).stamp_ms()).SerializeToString()
    op = decode_operation(data, UNITS)
    leader.shard(HASHED).write(b"", 0, [data], [op], leader.monotonic() + 5, lambda *_: None)
    cluster.until(lambda: all(n.keys(HASHED) == [UNITS.placed(b"dev/x")] for n in cluster.on()))
    cluster.seal(HASH_HALVES, HASHED)
    told = cluster.nodes[1].shard(HASHED).moved
    assert told is not None
    assert {entry.units for entry in told.shards} == {UNITS}
    assert units_on(cluster, FIRST_HALF, 1, 2, 3) == units_on(cluster, SECOND_HALF, 1, 2, 3) == {UNITS}
    for node in cluster.on():
        node.restart()
    cluster.until(lambda: cluster.have(FIRST_HALF, 1, 2, 3))

    assert units_on(cluster, FIRST_HALF, 1, 2, 3) == {UNITS}


def test_a_copy_gets_its_units_from_the_order() -> None:
    """The node may never have had a replica or metadata of the namespace."""
    cluster = with_devices(Cores(nodes=4))
    target = Target(MOVED, b"", b"", (4, 1, 2))
    cluster.nodes[4].core.local_replicas.copy(
        CopyOrder(PLAN, "devices", target, HASHED, (1, 2, 3), 1 << 30, UNITS)
    )
    leader = cluster.led(HASHED).shard(HASHED)
    cluster.until(
        lambda: cluster.nodes[4].core.local_replicas.copies[MOVED].durable_index >= leader.group.applied_index
    )
    cluster.told(SealOrder(PLAN, HASHED, True, (target,), ()), HASHED)
    cluster.until(lambda: cluster.have(MOVED, 4, 1, 2))

    assert units_on(cluster, MOVED, 4, 1, 2) == {UNITS}


def test_a_placement_group_without_a_descriptor_is_opened() -> None:
    """Early versions wrote none. Its nodes are the members in the creation record."""
    cluster = Cores()
    node = cluster.nodes[1]
    assert node.driver is not None
    node.driver.create_group(PLACEMENT_GROUP, (1, 2, 3), LearnerStateMachine(PlacementState()))
    cluster.world.run_for(0.1)

    node.restart()

    assert node.core.placement is not None
    assert [replica.node for replica in node.core.placement.entry.replicas] == [1, 2, 3]
    assert PLACEMENT_GROUP not in node.core.local_replicas.shards
