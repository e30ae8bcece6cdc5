"""Decides which breaks of the latest release's interfaces the changelog's upgrade steps name.

A step is a row of a table under "Upgrade steps" in the section "Unreleased". Only its first cell counts,
because the second one names what to use instead. That cell must have each name of a break, whole, in
backticks. So naming a class or a command does not cover its methods or options.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from holdfast_chaos.cluster import releases

from tests.release.comparing import Break
from tests.repo.sources import ROOT

WHAT_TO_DO: Final = (
    f"Programs use what release {releases.LATEST} documents, and its record is not edited. Keep the old form,"
    " or make the new argument optional. If users gain from the break, add a row to the upgrade steps in"
    " CHANGELOG.md, with these names in its first cell:"
)


def _section(text: str, heading: str) -> str:
    """Returns the text up to the next heading of the same or a higher rank."""
    rank = heading.count("#")
    _, _, rest = text.partition(f"\n{heading}\n")
    return re.split(rf"(?m)^#{{1,{rank}}} ", rest)[0]


def names_by_step(changelog: str) -> list[set[str]]:
    """Returns the names in the first cell of each step."""
    table = _section(_section(changelog, "## [Unreleased]"), "### Upgrade steps")
    cells = re.findall(r"(?m)^\|(.*?)(?<!\\)\|", table)
    return [set(re.findall(r"`([^`]+)`", cell.replace("\\|", "|"))) for cell in cells]


def unnamed(breaks: Iterable[Break], changelog: str) -> set[Break]:
    """Returns the breaks that no step names."""
    steps = names_by_step(changelog)
    return {each for each in breaks if not any(step.issuperset(each.names) for step in steps)}


def unnamed_today(breaks: Iterable[Break]) -> set[Break]:
    """Returns the breaks that no step of this checkout's changelog names."""
    return unnamed(breaks, (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"))


def require_named(breaks: Iterable[Break]) -> None:
    """Fails if there is a break that the changelog does not name."""
    lines = [f"`{'`, `'.join(each.names)}`: {each.sentence}" for each in sorted(unnamed_today(breaks))]
    assert not lines, "\n".join((WHAT_TO_DO, *lines))
