"""Whole nodes in virtual time, whose memory the test sets."""

from __future__ import annotations

import asyncio
import gc
import weakref
from itertools import pairwise

import pytest
from holdfast._shared import system
from holdfast.errors import Reason
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.policy import UNBOUNDED, Consumer
from holdfast_node.limits import MIB
from holdfast_node.monitoring import heap_trim
from holdfast_node.monitoring.memory import MemoryUsage
from holdfast_node.placement.commands import SetNamespace
from holdfast_node.process.disk_keeper import DiskKeeper
from holdfast_node.process.memory_keeper import SILENT_S, MemoryKeeper

from tests.unit.holdfast_node.cores import LEFT, SOURCE, Cores, copy_of, moved_to
from tests.unit.holdfast_node.process.kept_cores import VALUE, KeptCores
from tests.unit.holdfast_node.scripted import delete_range, put

SMALL = 4 * MIB
"""A limit that leaves half a MiB for keys, and 256 KiB for logs."""


def test_a_node_that_is_down_bounds_its_shards_after_the_others_restart() -> None:
    """Otherwise they outgrow it, and it ends at each return."""
    cluster = KeptCores(eviction="noevict")
    cluster.limit(SMALL, 3)
    cluster.nodes[3].kill()
    for node in cluster.on(1, 2):
        node.restart()

    assert cluster.is_refused_within(20)


def test_a_cache_is_bounded_only_while_a_node_is_short_of_memory() -> None:
    cluster = KeptCores()
    for number in range(8):
        cluster.write(b"a%d" % number, value=VALUE)
    shard = cluster.led().shard(SOURCE)
    assert shard.memory_bound == UNBOUNDED

    cluster.limit(SMALL, 3)
    assert shard.memory_bound.budget_bytes

    cluster.limit(1 << 40, 3)
    assert shard.memory_bound == UNBOUNDED


def test_slow_turns_do_not_make_a_quiet_node_look_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    """A small node takes many short pauses between two rounds, and each of them ends late."""
    cluster = KeptCores()
    node = cluster.nodes[1]
    rounds_at: list[float] = []

    def measure(_least_bytes: int) -> MemoryUsage:
        rounds_at.append(node.monotonic())
        return MemoryUsage(0, SMALL)

    async def sleep_late(seconds: float) -> None:
        if len(rounds_at) == 5:
            raise asyncio.CancelledError
        cluster.world.run_for(seconds + 0.3)

    disk = DiskKeeper(node.core, node, node.wal.options)
    keeper = MemoryKeeper(node.core, node, measure, lambda _: None, disk, lambda: 0)
    monkeypatch.setattr(system, "monotonic", node.monotonic)
    monkeypatch.setattr(asyncio, "sleep", sleep_late)
    with pytest.raises(asyncio.CancelledError):
        keeper.run().send(None)

    assert max(later - earlier for earlier, later in pairwise(rounds_at)) < SILENT_S / 2


@pytest.mark.slow
def test_a_full_node_collects_garbage_again_within_a_minute_of_a_freeze(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The frozen collection looks slow, but a pause in proportion to it could last for hours."""
    cluster = KeptCores()
    node = cluster.nodes[1]
    collected_at: list[float] = []

    def collect() -> None:
        if collected_at:
            raise asyncio.CancelledError
        cluster.world.run_for(5)
        collected_at.append(node.monotonic())

    async def sleep(_seconds: float) -> None:
        assert not collected_at or node.monotonic() < collected_at[0] + 60
        cluster.world.run_for(1)

    disk, full = DiskKeeper(node.core, node, node.wal.options), MemoryUsage(SMALL, SMALL)
    keeper = MemoryKeeper(node.core, node, lambda _: full, lambda _: None, disk, lambda: 0)
    monkeypatch.setattr(system, "monotonic", node.monotonic)
    monkeypatch.setattr(asyncio, "sleep", sleep)
    monkeypatch.setattr(gc, "collect", collect)
    monkeypatch.setattr(heap_trim, "trim_soon", lambda: None)
    with pytest.raises(asyncio.CancelledError):
        keeper.run().send(None)


@pytest.mark.slow
def test_a_queue_stops_growing_on_a_full_node() -> None:
    """Its namespace evicts, and its own bound is far away."""
    cluster = KeptCores(placement=True, eviction="clock")
    cluster.ask(SetNamespace("default", set_consumer=Consumer(0, "db", stores=True, copies=False)))
    cluster.until(lambda: bool(cluster.led().shard(SOURCE).state.queues))
    cluster.limit(SMALL, 3)

    assert cluster.is_refused_within(30)
    assert "a node's memory" in cluster.write(b"a").message


@pytest.mark.slow
def test_the_halves_of_a_shard_are_bounded_from_their_start() -> None:
    """Otherwise their leaders would lift the budget until the next check."""
    cluster = KeptCores(eviction="noevict")
    cluster.limit(SMALL, 3)
    assert cluster.is_refused_within(20)
    cluster.until(lambda: all(node.shard(SOURCE).memory_bound.budget_bytes for node in cluster.on()))

    cluster.seal()

    assert all(node.shard(LEFT).memory_bound.budget_bytes for node in cluster.on())


@pytest.mark.slow
def test_entries_for_a_copy_are_kept_beyond_the_budget_for_logs() -> None:
    """Otherwise the copy of a shard under writes starts over again and again. They pause no write."""
    cluster = KeptCores(nodes=4)
    cluster.limit(SMALL, 1, 2, 3)
    cluster.write(b"k", value=VALUE)
    source = cluster.nodes[1].shard(SOURCE).group
    slow = copy_of(moved_to(1, 2, 4), from_nodes=(1,))._replace(bytes_per_s=8 << 10)
    cluster.nodes[4].core.agent.execute(slow)
    cluster.until(lambda: source.snapshots.is_copied)
    needed = source.applied_index

    for _ in range(12):
        cluster.write(b"k", value=VALUE)
    source.want_snapshot()
    cluster.world.run_for(1.0)

    assert source.journal.base_index <= needed < source.snapshots.position.index
    assert not cluster.nodes[1].core.agent.memory.paused_groups


def test_a_shard_that_has_dropped_its_state_is_empty() -> None:
    """It stays so if the next state cannot be read, and reports and metrics still look at it."""
    cluster = Cores()
    cluster.write(b"k")
    shard = cluster.led().shard(SOURCE)

    shard.drop_state()

    assert (shard.state.key_count, shard.state.middle_key()) == (0, None)


def test_new_keys_for_a_full_shard_are_refused_before_the_log() -> None:
    """Otherwise a client that ignores refusals would make every replica write snapshots without end."""
    cluster = KeptCores(eviction="noevict")
    cluster.limit(SMALL, 3)
    assert cluster.is_refused_within(20)
    journal = cluster.led().shard(SOURCE).group.journal
    before = journal.last_index

    refusal = cluster.write(b"new", value=VALUE)

    assert (refusal.reason, journal.last_index) == (Reason.OUT_OF_SPACE, before)
    assert refusal.retry_after_ms
    assert "node 3 has no memory" in str(refusal)
    assert not cluster.write(b"a0", value=VALUE).error


@pytest.mark.slow
def test_a_put_gets_the_room_that_a_delete_before_it_makes() -> None:
    """It is not judged by the state until the entries before it are applied."""
    cluster = KeptCores(eviction="noevict")
    cluster.limit(SMALL, 3)
    assert cluster.is_refused_within(20)
    node = cluster.led()
    shard, told = node.shard(SOURCE), []

    for op in (delete_range(b"a0", stamp_ms=shard.stamp_ms()), put(b"b0", VALUE, stamp_ms=shard.stamp_ms())):
        data = op.SerializeToString()
        shard.write(b"", 0, [data], [decode_operation(data)], node.monotonic() + 5, lambda *o: told.append(o))
    cluster.until(lambda: len(told) == 2)

    assert shard.state.get(b"b0") is not None


def test_an_answered_write_does_not_hold_its_caller() -> None:
    """A frame holds its writes. A node died because frames with large values waited for the collector."""
    cluster = Cores()
    node = cluster.led()
    shard = node.shard(SOURCE)
    data = put(b"k", VALUE, stamp_ms=shard.stamp_ms()).SerializeToString()

    def done(*_: object) -> None: ...

    write = shard.write(b"", 0, [data], [decode_operation(data)], node.monotonic() + 5, done)
    caller = weakref.ref(done)
    del done
    cluster.until(lambda: write.settled)

    assert caller() is None
