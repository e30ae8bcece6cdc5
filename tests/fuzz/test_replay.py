"""Replays the seeds and the former findings of the fuzzer. Needs no atheris."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from tests.fuzz.catalog import NAMES, load

pytestmark = pytest.mark.slow

FINDINGS = tomllib.loads(Path(__file__).with_name("findings.toml").read_text())


@pytest.mark.parametrize("name", NAMES)
def test_seeds_are_accepted_and_bad_input_gets_the_documented_error(name: str) -> None:
    """A seed that is no longer valid would leave the code behind the first check without fuzzing."""
    target = load(name)
    with target.running() as check:
        assert [seed for seed in target.SEEDS if not check(seed)] == []
        assert not check(b"\xff" * 30)
        for finding in FINDINGS.get(name, {}).values():
            check(bytes.fromhex(finding))


def test_every_finding_has_a_target() -> None:
    """Otherwise the findings of a renamed target would no longer be replayed."""
    assert FINDINGS.keys() <= set(NAMES)
