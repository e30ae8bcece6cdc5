"""The protocol of generators, and combining their results."""

from __future__ import annotations

from array import array
from dataclasses import replace

import pytest

from bench.driving import GeneratorFailedError, added, joined, ours, parsed
from bench.load import Load, shares

pytestmark = pytest.mark.extended

MEASURED = (
    '{"errors":1,"event":"measured","last_error":"etcdserver: too many requests","operations":1500,'
    '"seconds":3.0}\n'
)


def test_a_line_of_goload_is_parsed():
    """Its main.go writes this format."""
    said = parsed(MEASURED, "measured")

    assert (said["operations"], said["errors"], said["seconds"]) == (1500, 1, 3.0)


@pytest.mark.parametrize("line", ["goload: no leader\n", '{"event":"warm"}\n', "[1]\n", "\n"])
def test_an_unexpected_line_is_an_error(line):
    """A failed generator must not look like one without results."""
    with pytest.raises(GeneratorFailedError):
        parsed(line, "measured")


def test_generators_are_combined_to_one_run():
    """Operations add up, the longest time counts, and CPU time is divided by all operations."""
    said = [parsed(MEASURED, "measured"), {**parsed(MEASURED, "measured"), "operations": 500, "seconds": 4.0}]

    run = joined(said, array("d", [0.001, 0.002]), {"leader": 0.1})

    assert (run.operations, run.errors, run.rate) == (2000, 2, 500.0)
    assert run.cpu_us == {"leader": pytest.approx(50.0)}
    assert run.ms(50) == 1.0


def test_turns_are_added_to_one_run():
    """Times add up, and CPU time is weighted by operations. An error of an early turn is not lost."""
    first = parsed(MEASURED, "measured")
    second = {**first, "operations": 500, "errors": 0, "last_error": "", "seconds": 1.0}

    run = added(
        [
            joined([first], array("d", [0.003]), {"leader": 0.1}),
            joined([second], array("d", [0.001]), {"leader": 0.3}),
        ]
    )

    assert (run.rate, run.errors, run.last_error) == (500.0, 1, "etcdserver: too many requests")
    assert run.cpu_us == {"leader": pytest.approx(200.0)}
    assert run.ms(50) == 1.0


def test_turns_add_the_latencies_of_their_puts_and_keep_the_last_memory():
    turn = joined([parsed(MEASURED, "measured")], array("d"), {})
    first = replace(turn, put_samples=array("d", [0.004]), resident_bytes=100)
    second = replace(turn, put_samples=array("d", [0.002]), resident_bytes=120)

    run = added([first, second])

    assert (list(run.put_samples), run.resident_bytes) == ([0.002, 0.004], 120)


def test_a_run_without_success_has_no_cpu_time_per_operation():
    """There is no division by zero."""
    nothing = {**parsed(MEASURED, "measured"), "operations": 0}

    assert joined([nothing], array("d"), {"leader": 0.1}).cpu_us == {}


def test_a_load_is_divided_completely():
    """One generator fills the keys, and caller numbers are unique."""
    made = ours(Load("put", "", callers=256, fill=True), 3)

    assert [each.callers for each in made] == [86, 85, 85] == shares(256, 3)
    assert [each.first for each in made] == [0, 86, 171]
    assert [each.fill for each in made] == [True, False, False]


def test_a_load_survives_a_round_trip():
    """The generator gets what the parent process wrote."""
    load = Load("batch", "127.0.0.1:1", batch=100, samples="x")

    assert Load.parsed(load.text()) == load
