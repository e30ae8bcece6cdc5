"""Frames that start in pieces, on a real node with a second active namespace."""

from __future__ import annotations

import asyncio

import pytest
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_node import limits
from holdfast_node.shard import writes

from tests.one_node import config_of, led, one_node, opened_stream, results_of

LARGE = pb.Put(value=bytes(200_000))
SMALL = pb.Put(value=b"2")


def answers_to(folder, operations):
    """The results of one frame, in its order."""

    async def main():
        config = config_of(folder, namespaces=[{"name": "default"}, {"name": "other"}])
        async with one_node(config) as channel:
            await led(channel)
            async with opened_stream(channel) as (call, welcome):
                for sequence, operation in enumerate(operations, 1):
                    operation.sequence = sequence
                    if not operation.HasField("get_many"):
                        operation.not_after_ms = max(stamp.stamp_ms for stamp in welcome.stamps) + 60_000
                await CacheStub(channel).Get(pb.GetRequest(key=pb.Key(namespace="other", key=b"k")))
                await call.write(
                    pb.StreamRequest(operations=operations, timeout_ms=60_000).SerializeToString()
                )
                return await results_of(call, len(operations))

    return [result for _, result in sorted(asyncio.run(main()).items())]


def test_a_write_does_not_overtake_one_that_its_shard_has_refused(tmp_path, monkeypatch: pytest.MonkeyPatch):
    """The shard's queue is too small for the first piece. Other keys go on."""
    monkeypatch.setattr(writes, "QUEUE_BYTES_MAX", 100_000)
    puts = [(b"k", LARGE), (b"k", SMALL), (b"other", SMALL)]

    results = answers_to(tmp_path, [pb.Operation(key=key, put=put) for key, put in puts])

    assert [result.error.reason for result in results] == [Reason.BUSY, Reason.BUSY, 0]


def test_rows_beyond_the_limit_of_a_frame_are_refused(tmp_path):
    """The earlier pieces have started by then."""
    columns = pb.GetMany(keys=[b"%d" % n for n in range(128)])
    count = limits.FRAME_OPERATIONS_MAX // 128

    results = answers_to(tmp_path, [pb.Operation(get_many=columns) for _ in range(count + 1)])

    assert [result.HasField("error") for result in results] == [False] * count + [True]
