"""The planted bugs fit the current sources, and an edit that changes nothing is refused."""

from __future__ import annotations

import linecache
import subprocess
import sys
from pathlib import Path

import pytest

from tests.planted import device_bugs, planting
from tests.planted.bugs import EVERY_BUG
from tests.planted.planting import Bug, Edit, PlantingError, edited, plant, source_of

ROOT = Path(__file__).parents[2]
JUDGE = """
import linecache
from holdfast_raft.consensus import guard
from holdfast_raft.transport.messages import Append

class Log:
    base_index, last_index, last_term = 1, 5, 1
    def term_at(self, index):
        return 1 if 1 <= index <= 5 else None

print(guard.check_append(Log(), 2, 1, Append(2, 1, 2, ((1, b"a"),))))
shown = [line for line in linecache.getlines(guard.__file__) if "< commit_index:" in line]
print(guard.__file__, len(shown))
"""


def bug(*edits: Edit) -> Bug:
    return Bug("a-bug", "what", "a rule", "a schedule", edits)


def run(*arguments: str, folder: Path = ROOT) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "tests.planted", *arguments],
        cwd=ROOT, env={"PYTHONPATH": str(folder)}, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("name", [*EVERY_BUG, *device_bugs.EDITS])
def test_every_edit_fits_the_current_sources(name: str) -> None:
    """The replaced text occurs exactly once in its module, and the edited module compiles."""
    planted = EVERY_BUG.get(name) or device_bugs.bug_of(name)

    for module in planted.modules:
        file = source_of(planted, module)
        before = file.read_text(encoding="utf-8")
        after = edited(planted, module, before)
        assert after != before
        compile(after, str(file), "exec")


@pytest.mark.slow
@pytest.mark.parametrize("name", EVERY_BUG)
def test_every_bug_is_described(name: str) -> None:
    """With its rule, its effect, and the events that reveal it."""
    planted = EVERY_BUG[name]

    assert planted.name == name
    assert planted.edits
    assert all((planted.what, planted.rule, planted.shown_by))


@pytest.mark.extended
def test_an_imported_module_is_refused() -> None:
    """The bug would have no effect. Nothing is planted."""
    before = list(sys.meta_path)

    with pytest.raises(PlantingError, match=r"a-bug: tests\.planted\.planting was already imported"):
        plant(bug(Edit(planting.__name__, "plant", "sow")))
    assert sys.meta_path == before


@pytest.mark.extended
@pytest.mark.parametrize("text", ["is not in there at all", "import"])
def test_an_edit_that_does_not_fit_is_refused(text: str) -> None:
    """Its text is missing or occurs twice. The error names the bug, the module and the text."""
    before = list(sys.meta_path)

    with pytest.raises(PlantingError) as refused:
        plant(bug(Edit("tests.planted.__main__", text, "")))
    assert "a-bug" in str(refused.value)
    assert "tests.planted.__main__" in str(refused.value)
    assert text in str(refused.value)
    assert sys.meta_path == before


@pytest.mark.extended
def test_an_edit_with_a_syntax_error_is_refused() -> None:
    """The error names the bug and the module. Nothing is planted."""
    before = list(sys.meta_path)

    with pytest.raises(PlantingError, match=r"a-bug: tests\.planted\.__main__ .* not valid Python"):
        plant(bug(Edit("tests.planted.__main__", "def main(", "def main((")))
    assert sys.meta_path == before


@pytest.mark.extended
def test_a_missing_module_is_refused() -> None:
    """It may have been renamed. The error names the bug and the module."""
    with pytest.raises(PlantingError, match=r"a-bug: the module holdfast_raft\.gone does not exist"):
        plant(bug(Edit("holdfast_raft.gone", "a", "b")))


@pytest.mark.extended
def test_a_planted_bug_changes_only_its_own_process(tmp_path: Path) -> None:
    """Source files, caches and later processes stay as they are."""
    (tmp_path / "judge.py").write_text(JUDGE)
    guard = ROOT / "raft/holdfast_raft/consensus/guard.py"
    caches = {path: path.read_bytes() for path in guard.parent.glob("__pycache__/guard.*.pyc")}

    found = run("d1", "judge", folder=tmp_path)
    sound = subprocess.run(
        [sys.executable, "judge.py"], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=True
    )

    assert found.stderr == ""
    assert found.stdout.splitlines() == ["Extend(prev_index=3, prev_term=1, entries=())", f"{guard} 1"]
    assert sound.stdout.splitlines() == ["Present(index=3)", f"{guard} 0"]
    assert {path: path.read_bytes() for path in caches} == caches


@pytest.mark.extended
def test_tracebacks_show_the_edited_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They have the real file name and line, and linecache has the text that runs."""
    file = tmp_path / "planted_victim.py"
    file.write_text('"""A victim."""\n\n\ndef answer():\n    return 1\n')
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))

    plant(bug(Edit("planted_victim", "    return 1\n", "    return 1 / 0\n")))
    import planted_victim

    try:
        with pytest.raises(ZeroDivisionError) as failed:
            planted_victim.answer()
        entry = failed.traceback[-1]
        assert (Path(entry.path), entry.lineno) == (file, 4)
        linecache.checkcache()
        assert linecache.getline(str(file), 5) == "    return 1 / 0\n"
        assert list(tmp_path.glob("__pycache__/*")) == []
    finally:
        del sys.modules["planted_victim"]


@pytest.mark.extended
def test_the_command_lists_the_bugs_and_refuses_other_names() -> None:
    """It also refuses to run without a module."""
    listed = run("list")

    assert [line.split()[0] for line in listed.stdout.splitlines()] == list(EVERY_BUG)
    assert "unknown bug 'd99'" in run("d99", "holdfast_node").stderr
    assert run("d1").returncode == run("d99", "holdfast_node").returncode == 2


@pytest.mark.extended
def test_a_node_runs_with_a_bug() -> None:
    """Its entry point gets its own arguments."""
    found = run("no-fsync", "holdfast_node", "--help")

    assert found.returncode == 0
    assert "usage: " in found.stdout
