"""The sample of a namespace: what it records, and that its memory and its work are bounded."""

from __future__ import annotations

from types import SimpleNamespace
from zlib import crc32

import pytest
from holdfast.errors import Reason
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard, ShardMap
from holdfast_node.cache.op import DELETE, GET, PUT, TXN, Op, Transaction
from holdfast_node.cache.results import OpResult, TxnOutcome
from holdfast_node.monitoring import namespace_traffic, read_sample
from holdfast_node.monitoring.read_sample import EVENT, HIT, MISS, REMOVAL, WRITE, ReadSample

FULL = SimpleNamespace(key_count=10, byte_count=1000, capacity_bytes=1000, revision=9)
MINUTE_MS = 60_000


def read(sample: ReadSample, now_ms: int, times: int) -> None:
    for _ in range(times):
        sample.count(now_ms, 0, 1)
        sample.record_reads(2, FULL, now_ms, [Op(1, GET, b"key")], [OpResult()], 1)


def test_operations_are_recorded_without_keys_and_values() -> None:
    """Of a transaction, the branch that ran. A refused write is left out."""
    sample, put, delete = (
        ReadSample(),
        Op(1, PUT, b"secret", value=b"value", ttl_ms=2000),
        Op(2, DELETE, b"secret"),
    )
    txn = Op(3, TXN, b"", txn=Transaction((), (put,), (delete,)))
    results = [OpResult(), OpResult(Reason.OUT_OF_SPACE), OpResult(txn=TxnOutcome(False, (OpResult(),)))]

    sample.record_writes(2, FULL, 5, [put, put, txn], results)
    sample.count(7, 1, 1)
    sample.record_reads(2, FULL, 7, [Op(4, GET, b"secret")] * 2, [OpResult(value=b"v"), OpResult()], 2)

    (chunk,) = sample.chunks
    assert list(EVENT.iter_unpack(chunk.events)) == [
        (at_ms, 0, 2, ttl_s, crc32(b"secret"), 4 * size + kind)
        for at_ms, ttl_s, size, kind in [
            (0, 2, 75, WRITE),
            (0, 0, 0, REMOVAL),
            (2, 0, 71, HIT),
            (2, 0, 0, MISS),
        ]
    ]


def test_a_busy_namespace_pauses_until_the_next_minute(monkeypatch) -> None:
    """And the oldest chunks make room for new ones."""
    monkeypatch.setattr(read_sample, "CHUNK_WORK", 1050)
    monkeypatch.setattr(read_sample, "MINUTE_WORK_MAX", 3000)
    monkeypatch.setattr(read_sample, "BYTES_MAX", 6000)
    sample = ReadSample()

    read(sample, MINUTE_MS, 1000)
    assert [(chunk.is_paused, len(chunk.events)) for chunk in sample.chunks] == [
        *[(False, 1000)] * 3,
        (True, 0),
    ]

    read(sample, 2 * MINUTE_MS, 150)
    assert (sample.chunks[-1].is_paused, sample.is_cut, sample.size_bytes <= 6000) == (False, True, True)


def test_the_oldest_chunks_of_a_node_go_first(monkeypatch) -> None:
    """When the samples of all namespaces together are too large."""
    monkeypatch.setattr(namespace_traffic, "SAMPLES_BYTES_MAX", 2000)
    namespaces = namespace_traffic.Namespaces()
    namespaces.follow({"new": 1, "old": 1}, 0.0)
    for minute in range(8):
        read(namespaces.of("old" if minute < 4 else "new").sample, minute * MINUTE_MS, 1)

    namespaces.mark(5.0)

    assert [len(traffic.sample.chunks) for traffic in namespaces.by_name.values()] == [4, 1]


@pytest.mark.parametrize(("epoch", "group", "is_kept"), [(3, 8, False), (2, 8, True), (3, 7, True)])
def test_a_namespace_that_was_created_again_unseen_starts_afresh(
    epoch: int, group: int, is_kept: bool
) -> None:
    """It may have another owner. One that has only moved keeps its counters and its sample."""
    namespaces, seen = namespace_traffic.Namespaces(), []
    for at, number in ((1, 7), (epoch, group)):
        namespaces.forget_replaced(ShardMap(at, [Shard("shop", KeyRange(b"", b""), number, at, (), 0)]))
        namespaces.follow({"shop": 1}, 0.0)
        seen.append(namespaces.of("shop"))

    assert (seen[0] is seen[1]) == is_kept


def test_new_settings_start_a_new_sample() -> None:
    """The measured ratio would mix two budgets."""
    namespaces = namespace_traffic.Namespaces()
    namespaces.follow({"same": 1, "changed": 1}, 0.0)
    for traffic in namespaces.by_name.values():
        read(traffic.sample, 1, 1)

    namespaces.follow({"same": 1, "changed": 2}, 0.0)

    assert [len(traffic.sample.chunks) for traffic in namespaces.by_name.values()] == [1, 0]
