"""Load figures: how busy a node is, and which keys of a shard are requested."""

from __future__ import annotations

import gc
from collections.abc import Iterable

from holdfast_node.node.load_stats import REFRESH_EVERY, SAMPLES_MIN, LoadStats
from holdfast_node.shard.shard import SAMPLES

from tests.unit.holdfast_node.scripted import Replica1


class Cpu:
    """The CPU time of the process."""

    def __init__(self) -> None:
        self.seconds = 5.0


def figures(replica: Replica1, cpu: Cpu | None = None) -> LoadStats:
    spent = cpu or Cpu()
    return LoadStats(replica.clock.monotonic, lambda _: round(spent.seconds), lambda: spent.seconds)


def asked(replica: Replica1, keys: Iterable[bytes]) -> Replica1:
    for key in keys:
        replica.shard.operations += 1
        replica.shard.sampled.append(key)
    return replica


def test_busy_percent_covers_the_last_second() -> None:
    """A second call within that second returns the same value."""
    replica, cpu = Replica1(), Cpu()
    load = figures(replica, cpu)
    assert load.busy_percent() == 0

    replica.clock.now += 2.0
    cpu.seconds += 0.5
    assert load.busy_percent() == 25
    cpu.seconds += 0.5
    assert load.busy_percent() == 25
    replica.clock.now += 1.0
    cpu.seconds += 3.0

    assert load.busy_percent() == 100, "threads beside the loop count, but never above one core"


def test_the_spare_cpu_is_measured_once_a_second() -> None:
    """It is unknown until then."""
    replica, cpu = Replica1(), Cpu()
    load = figures(replica, cpu)
    assert load.spare_cpu_percent() is None

    replica.clock.now += 1.0
    assert load.spare_cpu_percent() == 5
    cpu.seconds += 3.0

    assert load.spare_cpu_percent() == 5


def test_a_frequent_key_goes_to_the_lighter_half() -> None:
    """A cut before it would leave 94 % of the load on one side."""
    replica = asked(Replica1(), [b"a"] * 6 + [b"b"] * 48 + [b"c", b"d"] * 23)

    assert figures(replica).shard_load(replica.shard)["middle_by_load"] == b"c"


def test_the_rate_is_measured_between_two_calls() -> None:
    """The first call has nothing to compare with."""
    replica = Replica1()
    load = figures(replica)
    asked(replica, [b"a"] * 10)
    assert load.shard_load(replica.shard)["operations_per_s"] == 0
    asked(replica, [b"a"] * 50)
    assert load.shard_load(replica.shard)["operations_per_s"] == 0, "the figures are reused for two seconds"

    replica.clock.now += REFRESH_EVERY

    assert load.shard_load(replica.shard)["operations_per_s"] == 25


def test_the_middle_by_load_halves_the_samples() -> None:
    """It depends on the requested keys, not on the stored ones."""
    replica = asked(Replica1(), [b"k%02d" % (i % 10) for i in range(SAMPLES_MIN)])

    measured = figures(replica).shard_load(replica.shard)

    assert (measured["middle_by_load"], measured["hot_key"]) == (b"k05", b"")


def test_a_key_with_most_of_the_load_is_hot() -> None:
    """No split divides its load, so there is no middle by load."""
    replica = asked(Replica1(), [b"hot"] * 60 + [b"a", b"z"] * 20)

    measured = figures(replica).shard_load(replica.shard)

    assert (measured["middle_by_load"], measured["hot_key"]) == (b"", b"hot")


def test_few_samples_give_no_middle() -> None:
    """The result would depend on chance."""
    replica = asked(Replica1(), [b"a", b"b"] * 20)

    measured = figures(replica).shard_load(replica.shard)

    assert (measured["middle_by_load"], measured["hot_key"]) == (b"", b"")


def test_the_first_key_is_never_the_middle() -> None:
    """A split there would create an empty shard."""
    replica = asked(Replica1(), [b"a"] * 50 + [b"b"] * 50)
    assert figures(replica).shard_load(replica.shard)["middle_by_load"] == b"b"
    replica = asked(Replica1(), [b"a"] * 50 + [b"b"] * 25 + [b"c"] * 24)
    asked(replica, [b"a"])

    assert figures(replica).shard_load(replica.shard)["middle_by_load"] == b""


def test_samples_are_bounded_and_figures_are_freed_with_the_replica() -> None:
    """Nothing is kept of removed shards."""
    replica = asked(Replica1(), (b"%d" % i for i in range(10 * SAMPLES)))
    load = figures(replica)
    load.shard_load(replica.shard)
    assert len(replica.shard.sampled) == SAMPLES
    assert len(load._seen) == 1

    del replica
    gc.collect()

    assert len(load._seen) == len(load._cached) == 0
