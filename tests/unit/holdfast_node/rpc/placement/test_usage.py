"""The limit on copies of a namespace's sample."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.monitoring.namespace_traffic import Namespaces
from holdfast_node.rpc.placement.usage import SAMPLE_BYTES_A_SECOND, UsageCalls


def test_a_large_sample_is_not_copied_again_at_once():
    """The refusal says when to come back, and other namespaces are not affected."""
    namespaces = Namespaces()
    namespaces.follow({"large": 1, "other": 1}, 0.0)
    namespaces.of("large").sample.size_bytes = 2 * SAMPLE_BYTES_A_SECOND
    context = SimpleNamespace(node=1, now=lambda: 10.0, traffic=SimpleNamespace(namespaces=namespaces))
    handler = UsageCalls(context, None, None).handlers()["GetReadSample"]

    def ask(name):
        return asyncio.run(handler(pb.GetReadSampleRequest(name=name), None))

    ask("large")
    ask("other")
    with pytest.raises(HoldfastError) as refused:
        ask("large")

    assert (refused.value.reason, refused.value.retry_after_ms) == (Reason.BUSY, 1001)
