"""holdfast_cli.tools.bench.timeline: a second is complete when every process has reported it or has ended."""

from __future__ import annotations

from holdfast_cli.tools.bench.timeline import Timeline

from tests.unit.holdfast_cli.benches import counts


def test_a_second_waits_for_every_process() -> None:
    """One process may be ahead. Seconds are returned in order, with the counts of all processes."""
    timeline = Timeline(2)

    assert timeline.add(0, counts(put=[1])) == []
    assert timeline.add(0, counts(put=[2])) == []
    (first,) = timeline.add(1, counts(get=[3]))
    (second,) = timeline.add(1, counts(get=[4]))

    assert {kind: seen.max_us for kind, seen in first.latencies.items()} == {"put": 1, "get": 3}
    assert {kind: seen.max_us for kind, seen in second.latencies.items()} == {"put": 2, "get": 4}
    assert timeline.seconds == [first, second]


def test_a_process_that_ended_does_not_hold_up_a_second() -> None:
    """Its end completes the seconds that only waited for it."""
    timeline = Timeline(2)
    timeline.add(0, counts(put=[1]))
    timeline.add(0, counts(0.25, put=[2]))

    (first, second) = timeline.end(1)

    assert (first.seconds, second.seconds) == (1.0, 0.25)
    assert timeline.end(0) == []


def test_the_duration_is_that_of_the_longest_process() -> None:
    """Processes run at the same time, while seconds follow each other."""
    timeline = Timeline(2)
    for process, seconds in ((0, 1.0), (1, 1.0), (0, 1.0), (1, 0.5)):
        timeline.add(process, counts(seconds, put=[1]))

    assert (timeline.whole.seconds, timeline.whole.latencies["put"].count) == (2.0, 4)
