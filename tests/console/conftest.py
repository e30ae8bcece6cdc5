"""One browser for all tests, and real nodes that the tests of a file share."""

import pytest
from playwright.sync_api import expect

from tests.console.browser import chromium, launched, new_page
from tests.console.cluster import RightsCluster, WebCluster, started
from tests.console.fleet_node import FleetNode


# Not for the session: while Playwright runs, no other test can start an event loop in this thread.
@pytest.fixture(scope="package")
def browser():
    if chromium() is None:
        pytest.skip("chromium is not installed")
    with launched() as running:
        yield running


@pytest.fixture
def page(browser):
    """An error of a script, a CSP violation, a missing file or a request to another origin fails the test."""
    opened, problems = new_page(browser)
    yield opened
    opened.close()
    assert problems == []


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    with started(WebCluster(tmp_path_factory.mktemp("console"))) as running:
        yield running


@pytest.fixture
def cluster(shared_cluster):
    """Three nodes without rights. Those that an earlier test has killed run again."""
    shared_cluster.start()
    return shared_cluster


@pytest.fixture(scope="module")
def rights_cluster(tmp_path_factory):
    with started(RightsCluster(tmp_path_factory.mktemp("rights"))) as running:
        yield running


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with started(FleetNode(tmp_path_factory.mktemp("fleet"))) as running:
        yield running


@pytest.fixture(scope="module")
def tab(browser):
    opened, problems = new_page(browser)
    yield opened, problems
    opened.close()


@pytest.fixture
def shared_page(tab):
    """The tests share a tab, because the console takes long to load. Each finds it empty and locked."""
    opened, problems = tab
    yield opened
    opened.unroute_all(behavior="ignoreErrors")
    opened.evaluate("location.hash = '#/none'")
    expect(opened.get_by_text("No such page")).to_be_attached()
    for lock in opened.get_by_role("button", name="Unlocked").all():
        lock.press("Enter")
    found = problems.copy()
    problems.clear()
    assert found == []
