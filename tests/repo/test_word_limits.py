"""The manual stays short enough to be read. Words are counted as `wc -w` does."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.repo.reference import REFERENCE
from tests.repo.sources import ROOT, text_files

ADVICE = "delete repetition, or move edge cases to docs/reference"


def words(page: Path) -> int:
    """The number of words between white space."""
    return len(page.read_text(encoding="utf-8").split())


def test_the_manual_has_at_most_80_000_words():
    """It is all Markdown outside the reference."""
    pages = {*(path for path in text_files() if path.suffix == ".md"), *ROOT.glob("examples/*.md")}

    assert sum(words(page) for page in pages if REFERENCE not in page.parents) <= 80_000, ADVICE


@pytest.mark.parametrize(("name", "limit"), [("ARCHITECTURE.md", 2000), ("CONTRIBUTING.md", 1000)])
def test_the_first_pages_for_a_contributor_are_short(name, limit):
    """They are read whole."""
    assert words(ROOT / name) <= limit, ADVICE
