"""Lets a long run continue where it was interrupted: `pytest --resume`.

It leaves out the files whose tests have all passed with the same sources. A file is run as a whole, because
its tests may build on each other.
"""

from __future__ import annotations

import hashlib
import subprocess
from pathlib import Path

import pytest

FOLDER = ".cache/passed"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--resume", action="store_true", help="skip the files that have passed with these sources"
    )


def pytest_configure(config: pytest.Config) -> None:
    if not config.getoption("--resume"):
        return
    if hasattr(config, "workerinput"):
        passed = set(config.workerinput["passed tests"])
    else:
        record = Record(config.rootpath / FOLDER / digest_of_sources(config.rootpath))
        config.pluginmanager.register(record)
        passed = record.passed
    config.pluginmanager.register(Selection(passed))


def digest_of_sources(root: Path) -> str:
    """Covers every file that git does not ignore."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(command, cwd=root, check=False, capture_output=True, text=True)
    if listed.returncode:
        raise pytest.UsageError(f"--resume needs a git checkout, to see what has changed: {listed.stderr}")
    digest = hashlib.sha256()
    for name in sorted(set(listed.stdout.split("\0"))):
        if (root / name).is_file():
            digest.update(name.encode() + hashlib.sha256((root / name).read_bytes()).digest())
    return digest.hexdigest()[:16]


def _tests_in(file: Path) -> set[str]:
    return set(file.read_text(encoding="utf-8").splitlines()) if file.exists() else set()


class Record:
    """A file with the tests that have passed, which grows as they end."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._unpassed: set[str] = set()
        self.passed = _tests_in(file)
        """Those of earlier runs."""
        file.parent.mkdir(parents=True, exist_ok=True)

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node) -> None:
        node.workerinput["passed tests"] = list(self.passed)

    def pytest_sessionstart(self, session: pytest.Session) -> None:
        if self.passed:
            reporter = session.config.pluginmanager.get_plugin("terminalreporter")
            reporter.write_line(
                f"resuming after {len(self.passed)} tests; to start over, delete {self._file}"
            )

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self._unpassed.add(report.nodeid)
            if report.nodeid in self.passed:  # its earlier success no longer counts
                others = _tests_in(self._file) - {report.nodeid}
                self._file.write_text("".join(f"{test}\n" for test in others), encoding="utf-8")
        elif report.when == "teardown" and report.nodeid not in self._unpassed:
            with self._file.open("a", encoding="utf-8") as lines:
                lines.write(f"{report.nodeid}\n")

    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self.passed:
            session.exitstatus = pytest.ExitCode.OK
        if digest_of_sources(session.config.rootpath) != self._file.name:  # some tests ran with other sources
            self._file.unlink(missing_ok=True)


class Selection:
    def __init__(self, passed: set[str]) -> None:
        self._passed = passed

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        unfinished = {item.path for item in items if item.nodeid not in self._passed}
        config.hook.pytest_deselected(items=[item for item in items if item.path not in unfinished])
        items[:] = [item for item in items if item.path in unfinished]
