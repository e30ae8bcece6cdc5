"""The checker of caches finds each kind of old read."""

import pytest
from holdfast_chaos.checkers.services import cache
from holdfast_chaos.history.record import Event, Type

pytestmark = pytest.mark.extended


@pytest.mark.parametrize(
    ("client", "bound_ms", "began_ms", "rules"),
    [
        (2, None, 9, []),
        (2, None, 11, ["lost invalidation"]),
        (2, 5, 14, []),
        (2, 5, 16, ["bound"]),
        (1, 5, 11, ["own write"]),
    ],
)
def test_a_read_that_lacks_a_write(client, bound_ms, began_ms, rules):
    """The write of client 1 ends at 10 ms."""
    read = {"client": client, "version": 0, "began_ns": began_ms * 10**6, "source": "memory"}
    notes = [
        Event(0, Type.NOTE, cache.OVERTAKEN, 0),
        Event(0, Type.NOTE, cache.WRITE, 10**7, key="k", value={"client": 1, "version": 1}),
        Event(0, Type.NOTE, cache.READ, 10**8, key="k", value=read, bound_ms=bound_ms),
    ]
    assert [finding.rule for finding in cache.check(notes).findings] == rules
