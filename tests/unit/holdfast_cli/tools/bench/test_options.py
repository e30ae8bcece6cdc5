"""holdfast_cli.tools.bench.options: options are checked and combined before anything is sent."""

from __future__ import annotations

from typing import Any

import click
import pytest
from holdfast_cli.commands import Options
from holdfast_cli.tools.bench import options as bench_options
from holdfast_cli.tools.bench.plan import Plan

from tests.unit.holdfast_cli.console import Console


def planned(*arguments: str) -> Plan:
    """The plan of `holdfast bench ARGUMENTS`."""
    found: list[Plan] = []

    @click.command()
    @bench_options.bench_options
    def command(**options: Any) -> None:
        found.append(bench_options.plan_of(Options(), options))

    command.main(list(arguments), standalone_mode=False)
    return found[0]


def test_the_defaults_are_a_short_even_mix() -> None:
    """50 puts, 50 gets, 64 callers, ten seconds.

    With --rate there are more callers, because answers may be late.
    """
    usual = planned()

    assert (usual.weights, usual.callers) == ({"put": 50, "get": 50}, 64)
    assert (usual.seconds, usual.total, usual.rate) == (10.0, None, None)
    assert usual.fills
    assert planned("--rate", "100").callers == 1024
    assert planned("--rate", "100", "--callers", "8").callers == 8
    assert planned("--count", "5").seconds is None
    assert planned("--count", "5", "--seconds", "1m").seconds == 60


def test_only_operations_with_a_weight_are_made() -> None:
    """One weight excludes the other kinds. The order of the options does not matter."""
    assert planned("--get", "9", "--put", "1").weights == {"put": 1, "get": 9}
    assert planned("--increment", "1").weights == {"increment": 1}


def test_keys_are_only_filled_if_operations_need_them() -> None:
    """Not for increments alone, not with --no-fill, and not with --reuse."""
    assert not planned("--increment", "1").fills
    assert not planned("--no-fill").fills
    assert not planned("--reuse").fills


def test_levels_and_prefixes() -> None:
    """A bound implies its level. There may be several prefixes, and they may be binary."""
    assert planned("--level", "session").level == "SESSION"
    assert planned("--bound", "500ms", "--or-linearizable").bound_ms == 500
    assert planned("--key-prefix", "a", "--key-prefix", "base64:/w==").prefixes == (b"a", b"\xff")


@pytest.mark.parametrize(
    "arguments",
    [
        ("--put", "0"),
        ("--put", "1", "--level", "any"),
        ("--level", "bounded"),
        ("--seconds", "0"),
        ("--key-prefix", ""),
        ("--key-prefix", "k" * 1012),
        ("--value-bytes", "2MiB"),
        ("--processes", "4", "--callers", "2"),
        ("--processes", "4", "--count", "2"),
        ("--keys", "0"),
        ("--rate", "0"),
        ("--zipf", "-1"),
        ("--errors-max", "101"),
    ],
)
def test_contradictory_options_are_refused_locally(arguments: tuple[str, ...]) -> None:
    """Exit code 2, nothing on stdout, and no request is sent."""
    console = Console()
    result = console.run("bench", *arguments)

    assert (result.exit_code, result.stdout, console.asked) == (2, "", [])
