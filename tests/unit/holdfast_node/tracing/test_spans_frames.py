"""The traces that a frame names, on a real node."""

from __future__ import annotations

import time

from holdfast.v1 import cache_pb2 as pb
from holdfast_node.tracing import otlp
from holdfast_node.tracing.spans import Sampler, Tracer

from tests.one_node import results_of
from tests.unit.holdfast_node.rpc.cache.streams import frame, get, on_stream, stamped


def test_operations_keep_their_traces_whatever_becomes_of_them(tmp_path, monkeypatch):
    """Columns that are taken apart, and an invalid operation. Damaged and stray traces do no harm."""
    ended = []

    def export(span, name, _):
        if span.is_entry:
            ended.append((span.trace_id, name, span.error))

    monkeypatch.setattr(otlp, "tracer_of", lambda *_: Tracer(export, time.monotonic, Sampler()))

    async def scenario(call, welcome):
        until = await stamped(call, welcome)
        rows = pb.PutMany(keys=[b"a", b"z"], values=[b"", b""], sequences=[1, 2], not_after_ms=[until] * 2)
        traces = [{"sequence": n, "traceparent": b"00-%032x-%016x-01" % (n, n)} for n in (3, 4, 99)]
        damaged = b"\x62\x01\xff"
        await call.write(frame(pb.Operation(sequence=3, put_many=rows), get(4, b""), traces=traces) + damaged)
        assert (await results_of(call, 3)).keys() == {1, 2, 4}

    on_stream(tmp_path, scenario, namespaces=[{"name": "default", "splits": ["m"]}])
    assert sorted(ended) == [(3, "put", ""), (4, "unknown", "INVALID")]
