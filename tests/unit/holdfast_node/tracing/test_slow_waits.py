"""Waits before an operation's last attempt are listed too."""

from __future__ import annotations

import asyncio

import pytest
from holdfast._shared.documents.home import Home
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.devices.store import ClusterStore, Shared
from holdfast_node.namespace_limits import Limits
from holdfast_node.rpc.cache.service import CacheService
from holdfast_node.rpc.handlers import Handlers
from holdfast_node.tracing.slow import SlowOperations

from tests import counted_time
from tests.one_node import config_of
from tests.unit.holdfast_node.requests.gateways import DONE, GET, PUT, Peers, outcome_of, shard, together


def listed(peers, act):
    """Kind, error and longest part of each slow operation, in simulated time."""

    async def main():
        node = peers.serve(shard(9, 2))
        node.context.slow = SlowOperations(100)
        await act(node)
        found = [(timed, timed.seconds_by_part()) for timed in node.context.slow.latest()]
        return [(timed.kind, timed.error, max(parts, key=parts.get)) for timed, parts in found]

    return counted_time.run(main())


def store_of(node, call):
    shared = Shared(node.context, node.gateway, None, {}, None, set(), {}, {})
    return ClusterStore(shared, "default", call, Home(0))


def test_a_write_counts_its_failed_attempt_as_a_retry(tmp_path):
    """Each attempt alone is not slow."""

    async def act(node):
        methods = CacheService(node.context, node.gateway, node.channels).methods()
        handlers = Handlers(node.context, config_of(tmp_path), methods)
        calls = asyncio.ensure_future(together(handlers, "Put", [PUT.SerializeToString()] * 3))
        await asyncio.sleep(0.01)
        peers.after_s = 0.04
        await calls

    peers = Peers({2: [error(Reason.NO_QUORUM, "m"), DONE]}, after_s=0.08)
    assert listed(peers, act) == [("put", "", "retry")] * 3


def test_a_slow_success_is_listed(tmp_path):
    async def act(node):
        methods = CacheService(node.context, node.gateway, node.channels).methods()
        await together(Handlers(node.context, config_of(tmp_path), methods), "Put", [PUT.SerializeToString()])

    assert listed(Peers({2: [DONE]}, after_s=0.2), act) == [("put", "", "forward")]


def test_the_wait_for_a_limit_of_the_namespace_is_queue():
    """Whether the call then starts or is refused."""

    async def act(node):
        node.context.tenants.follow({"default": Limits(operations_per_s=5)}, 1)
        await asyncio.gather(*(outcome_of(node.ask(GET)) for _ in range(8)))

    assert set(listed(Peers({2: [DONE]}), act)) == {("get", "", "queue"), ("get", "BUSY", "queue")}


def test_only_the_first_operation_of_a_device_call_has_waited_for_its_turn():
    """The second one is fast."""

    async def act(node):
        store = store_of(node, node.call())
        await asyncio.sleep(0.2)
        for _ in range(2):
            await store.ask(pb.Operation(key=b"d", get={}))

    assert listed(Peers({2: [DONE]}), act) == [("get", "", "queue")]


def test_a_device_call_that_never_gets_its_turn_is_listed():
    """It has no operation, so its kind is `device`."""

    async def act(node):
        await (lock := asyncio.Lock()).acquire()
        with pytest.raises(HoldfastError):
            await store_of(node, node.call(1.0)).wait_for(lock)

    assert listed(Peers({2: [DONE]}), act) == [("device", "DEADLINE", "queue")]
