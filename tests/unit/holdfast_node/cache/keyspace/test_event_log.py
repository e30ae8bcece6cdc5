"""Events in compressed blocks."""

import tracemalloc

from holdfast_node.cache.keyspace.event_log import EventLog
from holdfast_node.cache.keyspace.history import change_of

EVENTS = [change_of(1, b"%d" % number, 1 + number // 3, bytes(1000), None) for number in range(2000)]


def packed():
    log = EventLog()
    log.newest += EVENTS
    log.pack()
    return log


def test_events_follow_any_revision_even_one_that_spans_two_blocks():
    log = packed()
    log.oldest()

    for revision in (0, 1, 42, 43, 85, 86, 127, 128, 640, 666, 667):
        assert list(log.after(revision)) == EVENTS[3 * revision :]


def test_a_reader_holds_only_the_block_that_it_has_reached():
    log = packed()
    tracemalloc.start()
    try:
        assert next(log.after(0)) == EVENTS[0]
        assert tracemalloc.get_traced_memory()[1] < 500_000
    finally:
        tracemalloc.stop()
