"""The search for planted bugs: how it uses earlier results."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.planted import hunt
from tests.planted.bugs import BUGS
from tests.planted.hunt import LATE, Hunted, Mix, report, without

pytestmark = pytest.mark.extended


def found(bug: str, nemeses: str, without_it: str = "") -> Hunted:
    command = f'... --nemesis {nemeses} --program "tests.planted {bug} node" --seed 1'
    return Hunted(bug, 30.0, 1, ["append: lost"], command, without_it)


def test_only_the_same_run_is_compared(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """An earlier result counts if its run differed only in the bug, not if the mix has changed since."""

    def void(_mix: Mix, _seed: int, _folder: Path) -> int:
        return 3

    monkeypatch.setattr(hunt, "run", void)
    known = [found("d2", "delay,reset", "valid")._asdict()]

    assert without(found("d1", "delay,reset"), LATE, tmp_path, known) == "valid"
    assert without(found("d1", "delay"), LATE, tmp_path, known) == "void"


def test_every_bug_is_in_the_report_once():
    """Found, not found, not observable, or not searched for. The latest result counts."""
    missed = found("d2", "delay")._replace(rules=[])._asdict()
    text = report([missed, found("d1", "delay")._asdict(), found("d2", "delay", "valid")._asdict()])

    assert [text.count(f"`{bug}`") for bug in BUGS] == [1] * len(BUGS)
    assert "| `d2` | 30 | 1 | append: lost | valid |" in text
    assert "- `d2`: not found in 1 runs, 30 s" in report([missed])
