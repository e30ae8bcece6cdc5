"""The spans of unary calls, in simulated time."""

from __future__ import annotations

import asyncio

import pytest
from holdfast.errors import Reason, error
from holdfast_node.rpc.cache.service import CacheService
from holdfast_node.rpc.handlers import Handlers
from holdfast_node.tracing.spans import Sampler, Tracer

from tests import counted_time
from tests.one_node import config_of
from tests.unit.holdfast_node.requests.gateways import PUT, Peers, shard


@pytest.mark.parametrize("calls", [1, 3])
def test_a_call_that_is_cancelled_after_a_failed_attempt_lasts_until_then(tmp_path, calls):
    """Its span must not end with that attempt."""
    ended = []

    def export(span, _name, _attributes):
        if span.is_entry:
            ended.append((span.error, round(span.ended - span.began, 3)))

    async def main():
        node = Peers({2: [error(Reason.NO_QUORUM, "m"), None]}).serve(shard(9, 2))
        context = node.context
        context.tracer = Tracer(export, context.now, Sampler(1.0))
        methods = CacheService(context, node.gateway, node.channels).methods()
        handlers, started = Handlers(context, config_of(tmp_path), methods), []
        for _ in range(calls):
            started.append(node.call())
            handlers.start(handlers.find(b"/holdfast.v1.Cache/Put"), PUT.SerializeToString(), started[-1])
        await asyncio.sleep(1)
        for call in started:
            call.end()

    counted_time.run(main())
    assert ended == [("CANCELLED", 1.0)] * calls
