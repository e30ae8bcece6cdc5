"""Records the CPU time of each test and file: `pytest --cpu-times=FILE`.

A test's time includes its fixtures, and the processes that have ended meanwhile. So the nodes that the tests
of a file share count towards its last test.
"""

from __future__ import annotations

import resource
from collections import Counter
from pathlib import Path

import pytest

FILES_SHOWN = 5
_USED_BEFORE = pytest.StashKey[float]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cpu-times", type=Path, metavar="FILE", help="write each test's CPU time to this file")


def pytest_configure(config: pytest.Config) -> None:
    if (file := config.getoption("--cpu-times")) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(CpuTimes(file))


def used_s() -> float:
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item):
    item.stash[_USED_BEFORE] = used_s()
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    report = yield
    report.cpu_s = used_s() - item.stash[_USED_BEFORE]  # the report carries it out of a worker
    return report


class CpuTimes:
    """Writes a line as soon as a test ends, and one for each file at the end."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._by_file: Counter[str] = Counter()
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "teardown":
            self._by_file[report.fspath] += report.cpu_s
            self._write(report.cpu_s, report.nodeid)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for file, seconds in self._by_file.most_common():
            self._write(seconds, file)
        terminalreporter.write_line(f"{self._by_file.total():7.1f} s of CPU time in tests, see {self._file}")
        for file, seconds in self._by_file.most_common(FILES_SHOWN):
            terminalreporter.write_line(f"{seconds:7.1f} s {file}")

    def _write(self, seconds: float, name: str) -> None:
        with self._file.open("a", encoding="utf-8") as lines:
            lines.write(f"{seconds:.3f}\t{name}\n")
