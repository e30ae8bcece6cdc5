"""No part of a shard keeps a Python object for each key."""

import sys

import pytest
from holdfast_node.cache.content import Content
from holdfast_node.cache.keyspace.history import PUT
from holdfast_node.cache.keyspace.record import pack_record
from holdfast_node.cache.policy import Consumer, Policy
from holdfast_node.eviction.queues import Queues

pytestmark = pytest.mark.slow

KEYS = 20_000


def test_keys_with_deadlines_a_history_and_queues_take_less_than_an_object_each():
    space, eviction = Content(Policy()), Queues()
    space.set_policy(Policy(history_events=KEYS, consumers=(Consumer(1, "copy"),), queue_bytes_max=1 << 30))
    before = sys.getallocatedblocks()

    for number in range(1, KEYS + 1):
        key, space.revision = b"key %d" % number, number
        space.change(PUT, key, number, pack_record(1, number, 1000 + number, b"value"), None)
        space.end_entry()
        eviction.push(0, key, 100, 0, 0)

    assert space.deadlines.count == space.history.event_count == space.queues[1].records.key_count == KEYS
    assert sys.getallocatedblocks() - before < KEYS
