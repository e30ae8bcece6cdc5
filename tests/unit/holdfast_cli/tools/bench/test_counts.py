"""holdfast_cli.tools.bench.counts: the counts of seconds and processes can be added."""

from __future__ import annotations

import json

from holdfast_cli.tools.bench.counts import Counts

from tests.unit.holdfast_cli.benches import BUSY, LOST, counts


def full() -> Counts:
    made = counts(put=[100, 200], get=[50])
    made.failed.update({BUSY: 3, LOST: 1})
    made.served[(2, 4)] += 1
    made.found, made.not_begun = 1, 7
    return made


def test_counts_survive_a_json_round_trip() -> None:
    received = Counts.from_wire(json.loads(json.dumps(full().wire())))

    assert json.dumps(received.wire()) == json.dumps(full().wire())
    assert received.failed == full().failed
    assert (received.served, received.found, received.not_begun) == ({(2, 4): 1}, 1, 7)


def test_counts_add_up() -> None:
    """All counts double, but not the time."""
    both = full()
    both.merge(full())

    assert both.seconds == 1.0
    assert {kind: seen.count for kind, seen in both.latencies.items()} == {"put": 4, "get": 2}
    assert both.failed == {BUSY: 6, LOST: 2}
    assert (both.served, both.found, both.not_begun) == ({(2, 4): 2}, 2, 14)
    assert (both.all_latencies().count, both.error_count()) == (6, 8)


def test_reasons_are_ordered_by_frequency() -> None:
    """Counted over all kinds of operations."""
    made = full()
    made.failed[BUSY._replace(operation="get")] = 5

    assert list(made.by_reason().items()) == [("BUSY", 8), ("DEADLINE", 1)]
