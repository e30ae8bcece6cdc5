"""The verbs of the Makefile, and the plugins that choose, resume and time the tests."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests import lowest, tiers
from tests.repo.sources import ROOT, imports, scripts_of_tests, shown

CONFTEST = """
from tests import cpu_times, resuming, tiers

def pytest_addoption(pluginmanager):
    for plugin in (tiers, cpu_times, resuming):
        pluginmanager.register(plugin)
"""
THREE_TIERS = """
import pytest

def test_quick(): ...

@pytest.mark.slow
def test_slow(): ...

@pytest.mark.extended
@pytest.mark.parametrize("seed", range(100))
def test_extended(seed): ...
"""


def make(*words: str) -> str:
    """Without the options and variables of a `make` that runs this test."""
    command = ["env", "-u", "MAKEFLAGS", "make", "ARGS=", "PART=", *words]
    return subprocess.check_output(command, cwd=ROOT, text=True)


def test_help_all_lists_every_verb():
    """A verb without its text would be hidden from both lists."""
    verbs = re.findall(r"(?m)^([a-z-]+):(?! JOBS)", (ROOT / "Makefile").read_text())

    assert re.findall(r"(?m)^  make (\S+)", make("help-all")) == [
        v for v in verbs if not v.startswith("help")
    ]


@pytest.mark.slow
def test_no_file_imports_a_test_file():
    """What tests share belongs into a support module, or into a conftest.py."""
    test_files = {
        shown(p).removesuffix(".py").replace("/", ".") for p in scripts_of_tests() if p.match("test_*")
    }

    assert [shown(path) for path in scripts_of_tests() if imports(path) & test_files] == []


def test_each_lower_bound_of_a_dependency_has_its_tests():
    files = {name.partition("::")[0] for names in lowest.USED_IN.values() for name in names}

    assert lowest.USED_IN.keys() == lowest.lower_bounds().keys()
    assert [file for file in files if not (ROOT / "tests" / file).exists()] == []


class Project:
    """A checkout with the plugins, and with tests of its own."""

    def __init__(self, folder):
        self.folder = folder
        (folder / "conftest.py").write_text(CONFTEST)
        (folder / "pytest.ini").write_text(f"[pytest]\npythonpath = {ROOT}\nmarkers = slow\n  extended\n")
        (folder / ".gitignore").write_text(".*cache\n__pycache__\n*.tmp\n")
        self.git("init")

    def git(self, *words):
        identity = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false")
        return subprocess.check_output(["git", *identity, *words], cwd=self.folder, text=True)

    def write(self, name, text):
        (self.folder / name).write_text(text)

    def run(self, options, status=0):
        """Returns the names of the tests that have passed."""
        command = (
            f"PYTEST_ADDOPTS= PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 '{sys.executable}' -m pytest -rp {options}"
        )
        ended = subprocess.run(
            ["sh", "-c", command], cwd=self.folder, check=False, capture_output=True, text=True
        )
        self.printed = ended.stdout
        assert ended.returncode == status, ended.stdout + ended.stderr
        return sorted(re.findall(r"(?m)^PASSED \S+::test_(\S+)", ended.stdout))


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def selection_of(verb):
    """The options by which a verb chooses its tests."""
    return make("--dry-run", "--no-print-directory", verb).splitlines()[-1].partition(".tsv")[2]


@pytest.mark.slow
def test_ci_runs_the_quick_tests_then_the_slow_ones_and_the_part_of_its_commit(project):
    project.write("test_it.py", THREE_TIERS)
    project.git("commit", "--allow-empty", "--message", "any")
    part = int(project.git("rev-parse", "HEAD"), 16) % tiers.PARTS + 1

    assert project.run(selection_of("test")) == ["quick"]
    assert project.run(selection_of("test-slow")) == [*project.run(f"-m extended --part {part}"), "slow"]
    assert f"part {part} of {tiers.PARTS}" in project.printed


@pytest.mark.extended
def test_each_extended_test_is_in_exactly_one_part(project):
    project.write("test_it.py", THREE_TIERS)

    parts = [project.run(f"-m extended --part {part}") for part in range(1, tiers.PARTS + 1)]

    assert sorted(name for part in parts for name in part) == project.run("-m extended")


@pytest.mark.parametrize(
    "test",
    ["@pytest.mark.skipif(False, reason='no tool')\ndef test_it(): ...", "def test_it(): pytest.skip()"],
)
@pytest.mark.extended
def test_a_quick_test_must_not_be_able_to_skip(project, test):
    project.write("test_it.py", f"import pytest\n{test}")

    assert project.run("", status=1) == []
    assert tiers.NEEDS_MARKER in project.printed


@pytest.mark.parametrize("workers", ["", "-p xdist.plugin --numprocesses 1"])
@pytest.mark.extended
def test_a_resumed_run_repeats_the_unfinished_files_until_the_sources_change(project, workers):
    project.write("test_a.py", "def test_a(): ...")
    project.write("test_b.py", "def test_b1(): ...\ndef test_b2(): open('mended.tmp').close()")

    assert project.run(f"--resume {workers}", status=1) == ["a", "b1"]
    project.write("mended.tmp", "")
    assert project.run(f"--resume {workers}") == ["b1", "b2"]
    assert project.run(f"--resume {workers}") == []
    project.write("product.py", "")
    assert project.run(f"--resume {workers}") == ["a", "b1", "b2"]


@pytest.mark.extended
def test_a_file_whose_tests_fail_in_turn_never_counts_as_passed(project):
    project.write("test_it.py", "def test_a(): open('a.tmp').close()\ndef test_b(): open('b.tmp').close()")
    project.write("a.tmp", "")
    assert project.run("--resume", status=1) == ["a"]
    (project.folder / "a.tmp").rename(project.folder / "b.tmp")

    assert project.run("--resume", status=1) == ["b"]
    assert project.run("--resume", status=1) == ["b"]


@pytest.mark.extended
def test_nothing_counts_as_passed_if_the_sources_change_during_the_run(project):
    project.write("test_it.py", "def test_it(): open('product.py', 'w').close()")
    project.run("--resume")
    (project.folder / "product.py").unlink()

    assert project.run("--resume") == ["it"]


@pytest.mark.extended
def test_the_cpu_time_of_a_test_includes_its_processes(project):
    """The child computes until its own clock shows 0.3 s."""
    child = [sys.executable, "-c", "import time\nwhile time.process_time() < 0.3: ..."]
    project.write("test_it.py", f"import subprocess\ndef test_child(): subprocess.run({child})")

    project.run("-p xdist.plugin --numprocesses 1 --cpu-times times.tmp")

    rows = [line.split("\t") for line in (project.folder / "times.tmp").read_text().splitlines()]
    assert [name for seconds, name in rows if float(seconds) >= 0.3] == [
        "test_it.py::test_child",
        "test_it.py",
    ]


@pytest.mark.extended
def test_a_file_that_skips_itself_fails_the_run(project):
    """The skip is in the project under test, not in this suite."""
    project.write("test_it.py", "import pytest\npytest.importorskip('no_such_module')")

    assert project.run("", status=2) == []
    assert "not a whole file" in project.printed
