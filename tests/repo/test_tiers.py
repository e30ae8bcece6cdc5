"""The verbs of the Makefile, and what `make test` may need."""

from __future__ import annotations

import ast
import re
import subprocess

from tests.conftest import QUICK, is_in_slow_folder
from tests.repo.sources import ROOT, nodes, scripts_of_tests, shown


def make(*words: str) -> str:
    """Without the options and variables of a `make` that runs this test."""
    return subprocess.check_output(["env", "-u", "MAKEFLAGS", "make", "ARGS=", *words], cwd=ROOT, text=True)


def listed(*words: str) -> list[str]:
    return re.findall(r"(?m)^  make (\S+)", make(*words))


def test_help_all_lists_every_verb():
    """A verb without its text would be hidden from both lists."""
    verbs = re.findall(r"(?m)^([a-z-]+):", (ROOT / "Makefile").read_text())

    assert listed("help-all") == [verb for verb in verbs if not verb.startswith("help")]


def test_the_two_tiers_are_all_tests_and_share_none():
    """Their commands are that of `make test-all`, with the mark and with its opposite."""
    everything, quick, slow = (
        make("--dry-run", "--no-print-directory", verb).splitlines()[-1].strip()
        for verb in ("test-all", "test", "test-slow")
    )

    assert (quick, slow) == (f'{everything} -m "{QUICK}"', f"{everything} -m slow")


def test_a_file_that_skips_has_slow_tests():
    """A skip fails `make test`, but only on a machine without the tool, and CI has them all."""

    def uses(path, *names):
        return any(isinstance(node, ast.Attribute) and node.attr in names for node in nodes(path))

    files = (
        path for path in scripts_of_tests() if path.name.startswith("test_") and "skip" in path.read_text()
    )
    skipping = (path for path in files if not is_in_slow_folder(path) and uses(path, "skip", "importorskip"))

    assert [shown(path) for path in skipping if not uses(path, "slow")] == []
