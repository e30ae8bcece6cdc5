"""Runs each row of dangers.py through each entrance that has its call, against one cluster."""

from __future__ import annotations

import sys
from contextlib import ExitStack, contextmanager

import holdfast.admin
import pytest

from tests import warm
from tests.clients.dangers import ROWS
from tests.clients.driving import PACKAGES, chosen
from tests.clients.entrances import TIMEOUT_S, Refused, Site
from tests.integration.following import invoke
from tests.integration.process_cluster import eventually, running
from tests.integration.secured_cluster import command
from tests.integration.workers import EAGER_WORKER

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]  # the first installation takes most of it

CASES = [
    pytest.param(row, entrance, id=f"{row.__name__}-{entrance}")
    for row, entrances in ROWS.items()
    for entrance in entrances
    if entrance not in PACKAGES or chosen(entrance)
]


@contextmanager
def working(cluster, database, names):
    """Runs a worker that lets each namespace follow or write the table of its name."""
    permitted = "".join(f'follow.{name} = ["{name}"]\n' for name in names)
    permitted += 'namespaces = ["*"]\n'
    config = database.with_name("worker.toml")
    config.write_text(f'[destinations.default]\nurl = "sqlite:///{database}"\n{permitted}')
    words = ["worker", "--config", str(config), "--endpoints", cluster.endpoints, "--http", "127.0.0.1:0"]
    with warm.Popen([sys.executable, "-c", EAGER_WORKER, *words], imports=warm.WORKER) as worker:
        try:
            eventually(lambda: "has the destinations" in invoke(cluster, "job list").output, "the worker")
            yield
        finally:
            worker.kill()


@pytest.fixture(scope="module")
def new_site(tmp_path_factory):
    """The cluster has no access control, like a new one."""
    home = tmp_path_factory.mktemp("dangers")
    names, database = [f"n{number}" for number in range(len(CASES))], home / "tables.db"
    with (
        running(home / "cluster", environment={"HOLDFAST_WEB_MODE": "on"}) as cluster,
        working(cluster, database, names),
        cluster.nodes[1].channel() as channel,
        holdfast.admin.connect_blocking(cluster.endpoints, timeout_s=TIMEOUT_S) as admin,
    ):
        command(cluster, "plan pause --all")
        yield lambda folder, stack: Site(cluster, channel, admin, database, names.pop(), folder, stack)


@pytest.fixture
def site(new_site, tmp_path):
    with ExitStack() as stack:
        yield new_site(tmp_path, stack)


@pytest.mark.parametrize(("row", "entrance"), CASES)
def test_it_is_refused_with_its_remedy_harms_nothing_and_works_if_meant(site, start, row, entrance):
    driver = start(entrance, site.cluster.endpoints) if entrance in PACKAGES else None
    danger = row(site)
    before = danger.state()

    with pytest.raises(Refused) as refused:
        site.make(danger.careless, entrance, driver)

    assert danger.remedy_at(entrance) in " ".join(str(refused.value).split())
    assert danger.state() == before
    assert before != danger.meant

    danger.clear_the_way()
    site.make(danger.deliberate or danger.careless, entrance, driver)

    assert danger.state() == danger.meant
