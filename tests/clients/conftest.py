"""The installed clients, their drivers, and a cluster for each test file."""

from __future__ import annotations

import fcntl
import functools
import json
import os
import uuid
from contextlib import ExitStack

import pytest
from holdfast_chaos.cluster.node_process import NodeProcess

from tests.certificates import variables
from tests.clients.database import serving
from tests.clients.driving import PACKAGES, Driver, chosen, install
from tests.clients.languages import Installed
from tests.integration.example_programs import Missing
from tests.integration.process_cluster import running, spawn_warm
from tests.integration.secured_cluster import command, secured

NAMESPACES = (
    "shop --hashed --shards 16 --unit 2",
    "slow --max-rate 20",
    "ordered --cut b --cut m",
    "fleet --noevict",
)


@pytest.fixture(autouse=True)
def _warm_nodes(monkeypatch):
    """These tests use the harness's cluster for its proxies, and restart its nodes often."""
    monkeypatch.setattr(NodeProcess, "_spawn", spawn_warm)


@pytest.fixture(params=chosen("python", *PACKAGES))
def name(request):
    return request.param


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """Installs a client at its first use by any worker. Skips if its tools are missing."""
    own = tmp_path_factory.getbasetemp()
    shared = own.parent if "PYTEST_XDIST_WORKER" in os.environ else own

    def install_once(name):
        with (shared / f"installed-{name}.json").open("a+") as record:
            fcntl.flock(record, fcntl.LOCK_EX)
            if not record.seek(0, os.SEEK_END):
                json.dump(install(name, tmp_path_factory.mktemp("project")), record)
            record.seek(0)
            return Installed(*json.load(record))

    @functools.cache
    def attempt(name):
        try:
            return install_once(name)
        except Missing as missing:
            return pytest.skip.Exception(f"{name}: {missing}")
        except AssertionError as failure:
            return failure

    def get(name):
        if isinstance(attempt(name), BaseException):
            raise attempt(name)
        return attempt(name)

    return get


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """With TLS and rights. The tenant has none to `default`."""
    with secured(tmp_path_factory.mktemp("secured"), nodes=1) as started:
        for words in NAMESPACES:
            started.run(f"namespace create {words} --replicas 1")
        rights = ("shop", "slow", "fleet", "ordered --prefix a", "ordered --prefix z")
        token = started.user("tenant", *(f"read write -n {right}" for right in rights))
        started.tenant = variables(started.certificates.client("nobody")._asdict()) | {
            "HOLDFAST_TOKEN": token
        }
        yield started


@pytest.fixture(scope="module")
def start(installed):
    """Starts a driver once for each set of variables."""
    with ExitStack() as stack:
        yield functools.cache(
            lambda name, endpoints, **given: stack.enter_context(
                Driver(installed(name).driver, endpoints, **given)
            )
        )


@pytest.fixture
def driver(name, start, cluster):
    return start(name, cluster.endpoints, **cluster.tenant)


@pytest.fixture
def client(driver):
    client = driver.connect(namespace="shop")
    yield client
    client("close")


@pytest.fixture(scope="module")
def stored(cluster):
    with cluster.connect(cluster.token, namespace="shop") as judge:
        yield judge


@pytest.fixture
def key():
    return f"{uuid.uuid4().hex[:8]}/"


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    with running(tmp_path_factory.mktemp("plain"), nodes=1) as started:
        command(started, "namespace create slow --max-rate 20 --replicas 1")
        yield started


@pytest.fixture
def database():
    with serving() as started:
        yield started
