"""Writes over a stream: the short path's answers are those of the general one."""

from __future__ import annotations

from unittest.mock import patch

from holdfast._shared import system
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.rpc.cache import short_answers

from tests.virtual.scenarios import FIRST_GROUP, with_cluster


@with_cluster(splits=["m"])
async def test_both_paths_answer_a_frame_of_puts_alike(cluster):
    """The second answer is to a repeat of the first's writes, so only its index and its time are newer."""
    await cluster.lead(1, FIRST_GROUP)
    call = cluster.stubs(1).cache.Stream()
    await call.write(pb.StreamRequest(hello=pb.Hello(session=system.random_bytes(16))))
    not_after_ms = max(each.stamp_ms for each in (await call.read()).welcome.stamps) + 60_000
    puts = [
        pb.Operation(sequence=sequence, key=b"a%d" % sequence, not_after_ms=not_after_ms, put={"value": b"v"})
        for sequence in (1, 300, 1 << 62)
    ]

    with patch.object(short_answers, "written_field", wraps=short_answers.written_field) as encode:
        await call.write(pb.StreamRequest(operations=puts, tag=700))
        (short,) = (await call.read()).answers
        await call.write(pb.StreamRequest(operations=puts, tag=700))
        (general,) = (await call.read()).answers

    assert encode.call_count == 1
    assert [result.revision for result in short.results] == [1, 2, 3]
    assert short.token.index == short.applied_index < general.applied_index
    assert 0 <= general.stamp_ms - short.stamp_ms < 1000
    short.token.index = short.applied_index = general.applied_index
    short.stamp_ms = general.stamp_ms
    assert short == general
