"""The three tiers of tests. A test's marker decides its tier, and nothing else does.

Without a marker, a test runs in `make test`: it needs only Python, and little CPU time. One that needs a tool
or more time is `slow`, and CI adds it for every commit. One that repeats another test, or that tests the
harness, a benchmark or a test, is `extended`. Those are divided into parts, and CI runs one part per commit.
`make test-all` runs everything.
"""

from __future__ import annotations

import re
import subprocess
import zlib

import pytest

PARTS = 12
MARKERS = ("slow", "extended")
NEEDS_MARKER = "`make test` needs nothing but Python, so mark a test that can be skipped as slow."


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--part",
        choices=["commit", *map(str, range(1, PARTS + 1))],
        help="of the extended tests, run only this part. commit: the one that the commit's hash chooses",
    )
    parser.addoption("--skip-only", metavar="REGEX", help="fail a test that is skipped for any other reason")


def is_quick(item: pytest.Item) -> bool:
    return not any(map(item.get_closest_marker, MARKERS))


def part_of(item: pytest.Item) -> int:
    """The tests of a file stay together, since they share fixtures. Only their parameters spread them."""
    file = item.nodeid.partition("::")[0]
    parameters = item.callspec.id if hasattr(item, "callspec") else ""
    return zlib.crc32(f"{file} {parameters}".encode()) % PARTS + 1


def chosen_part(config: pytest.Config) -> int | None:
    part = config.getoption("--part")
    if part != "commit":
        return part and int(part)
    head = subprocess.run(
        ["git", "rev-parse", "HEAD"], cwd=config.rootpath, check=False, capture_output=True, text=True
    )
    if head.returncode:
        raise pytest.UsageError(f"cannot choose a part by the commit, so pass PART=N: {head.stderr}")
    return int(head.stdout, 16) % PARTS + 1


def pytest_sessionstart(session: pytest.Session) -> None:
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if reporter and (part := chosen_part(session.config)):
        reporter.write_line(f"extended tests: part {part} of {PARTS} (repeat it with PART={part})")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if part := chosen_part(config):
        others = {item for item in items if item.get_closest_marker("extended") and part_of(item) != part}
        config.hook.pytest_deselected(items=list(others))
        items[:] = [item for item in items if item not in others]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Fails also on a machine that has the tool, such as that of CI."""
    if item.get_closest_marker("skipif") and is_quick(item):
        pytest.fail(NEEDS_MARKER, pytrace=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    report = yield
    allowed = item.config.getoption("--skip-only")
    if report.skipped and not hasattr(report, "wasxfail"):
        _, _, reason = report.longrepr
        if is_quick(item):
            report.outcome = "failed"
            report.longrepr = f"{reason}\n{NEEDS_MARKER}"
        elif allowed is not None and not re.search(allowed, reason):
            report.outcome = "failed"
            report.longrepr = f"{reason}\nThis run allows only skips that match {allowed!r}."
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    """A file that is skipped while it is imported would escape the rules on skips."""
    report = yield
    if report.skipped:
        _, _, reason = report.longrepr
        report.outcome = "failed"
        report.longrepr = f"{reason}\nSkip tests with `skipif` or in a fixture, not a whole file."
    return report
