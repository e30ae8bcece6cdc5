"""The time to live that a read reports."""

from __future__ import annotations

from holdfast_node.cache.encoding.operations import decode_operation

from tests.entries import operation
from tests.unit.holdfast_node.cores import SOURCE, Cores


def test_the_time_to_live_runs_down_on_an_idle_shard():
    """On every replica. Otherwise a copy of the keys would live longer than they do."""
    cores = Cores()
    leader = cores.led()
    shard = leader.shard(SOURCE)
    data = operation("put", b"k", 1, shard.stamp_ms() + 5000, value=b"v", ttl_ms=60_000)
    shard.write(b"", 0, [data], [decode_operation(data)], leader.monotonic() + 5, lambda *_: None)

    cores.world.run_until(lambda: False, 12)

    assert [round(node.read(SOURCE, b"k").results[0].ttl_ms, -3) for node in cores.on()] == [48_000] * 3
