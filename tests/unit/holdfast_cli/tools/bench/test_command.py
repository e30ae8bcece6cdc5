"""holdfast_cli.tools.bench.command.

Never touches keys that it did not write. The tests with nodes are in tests/integration.
"""

from __future__ import annotations

from holdfast.errors import Reason

from tests.unit.holdfast_cli.console import Console


def test_existing_keys_under_the_prefix_stop_the_bench() -> None:
    """Exit code 3, with the key and the next step. Nothing is written or deleted."""
    console = Console()
    console.run("put", "bench-mark", "mine")

    result = console.run("bench", "--key-prefix", "other-", "--key-prefix", "bench-")

    assert (result.exit_code, result.stdout) == (3, "")
    assert "such as bench-mark" in result.stderr
    assert "holdfast del -n default --paged --prefix bench-" in result.stderr
    assert console.run("scan", "--keys-only").stdout == "bench-mark\n"


def test_a_refusal_is_reported_as_by_every_command() -> None:
    """With the usual message and exit code, before any process starts."""
    console = Console()
    console.fake.fail_next("scan", Reason.NO_QUORUM)

    result = console.run("bench")

    assert (result.exit_code, result.stdout) == (3, "")
    assert "NO_QUORUM" in result.stderr
