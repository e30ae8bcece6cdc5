"""Runs the files of docs/reference/frameworks.md under real servers, and the outage benchmark in short."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import holdfast
import httpx
import pytest

from examples.settings_service import postgres
from tests.integration.process_cluster import ROOT, eventually, running
from tests.integration.secured_cluster import command

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs/reference/frameworks.md").read_text()
BLOCKS = re.findall(r"(?s)```python\n(.*?)```", PAGE)
# What the Celery recipe calls. It tells the test its product, and returns when the test hangs up.
SUPPLIER = """
import os, socket

def send(product):
    with socket.create_connection(("127.0.0.1", int(os.environ["SUPPLIER_PORT"]))) as connection:
        connection.sendall(product.model_dump_json().encode())
        connection.recv(1)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("frameworks"), nodes=1) as started:
        command(started, "namespace create locks --noevict --replicas 1")
        yield started


class Program:
    """The files of the page in a folder, with a database that has product 17."""

    def __init__(self, folder, endpoints, *, is_patient=True):
        """is_patient: a slow machine does not count as an outage."""
        self.folder, self.log = folder, folder / "log"
        for block in BLOCKS:
            text = re.sub("ttl=300|per=60", r"\g<0>, cache_timeout=30", block) if is_patient else block
            (folder / re.match(r"# (\w+\.py)\n", block)[1]).write_text(text)
        (folder / "metrics").mkdir()
        self.environment = {
            **os.environ,
            "HOLDFAST_ENDPOINTS": endpoints,
            "DATABASE_URL": "sqlite:///shop.db",
            "ASYNC_DATABASE_URL": "sqlite+aiosqlite:///shop.db",
            "CELERY_BROKER_URL": "sqla+sqlite:///broker.db",
            "PROMETHEUS_MULTIPROC_DIR": "metrics",
            "XDG_RUNTIME_DIR": str(folder),  # for gunicorn's control socket
            "UVICORN_TIMEOUT_WORKER_HEALTHCHECK": "60",
        }
        self.sql("CREATE TABLE products (id INTEGER PRIMARY KEY, price INTEGER)")
        self.sql("INSERT INTO products VALUES (17, 10)")

    def sql(self, statement):
        """Changes the database without telling the cache."""
        with closing(sqlite3.connect(self.folder / "shop.db")) as connection, connection:
            connection.execute(statement)

    def run(self, *arguments):
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    @contextmanager
    def started(self, line, pass_fds=()):
        with (
            self.log.open("wb") as log,
            subprocess.Popen(
                [sys.executable, "-m", *line.split()],
                cwd=self.folder,
                env=self.environment,
                stdout=log,
                stderr=log,
                pass_fds=pass_fds,
                start_new_session=True,
            ) as process,
        ):
            try:
                yield
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                print(self.log.read_text())  # noqa: T201 - pytest shows it if the test fails

    @contextmanager
    def serving(self, line):
        """The server inherits a socket that listens already, so requests wait for its start."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            url, number = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
            with (
                self.started(line.format(fd=number), [number]),
                httpx.Client(
                    base_url=url, timeout=60, trust_env=False, headers={"Connection": "close"}
                ) as http,
            ):
                yield http


@pytest.fixture
def program(cluster, tmp_path):
    for namespace in ("default", "locks"):
        with holdfast.connect_blocking(cluster.endpoints, namespace=namespace, timeout_s=30) as client:
            client.delete_range(all_keys=True)
    return Program(tmp_path, cluster.endpoints)


def price(http, product=17):
    answer = http.get(f"/products/{product}")
    return answer.json()["price"] if answer.status_code == 200 else answer.status_code


def check_reads_and_writes(program, http):
    assert price(http) == 10
    program.sql("UPDATE products SET price = 11")
    assert [price(http) for _ in range(4)] == [10] * 4

    assert http.put("/products/17", json={"price": 20}).status_code == 204
    assert [price(http) for _ in range(4)] == [20] * 4
    assert [price(http, unknown) for unknown in range(100, 110)] == [404] * 10
    assert price(http) == 20


def check_rate_limit(http):
    """One write of the ten has been made."""
    answers = [http.put("/products/100", json={"price": 5}) for _ in range(10)]
    assert [answer.status_code for answer in answers] == [204] * 9 + [429]
    assert int(answers[-1].headers["Retry-After"]) > 0
    assert price(http, 100) == 5


def test_fastapi_with_plain_endpoints(program):
    """Workers share values, invalidations and the rate limit."""
    with program.serving("uvicorn api:app --workers 2 --fd {fd}") as http:
        check_reads_and_writes(program, http)
        check_rate_limit(http)


def test_fastapi_with_async_sessions(program):
    """The cached endpoint keeps its dependencies and its 404."""
    with program.serving("uvicorn async_api:app --fd {fd}") as http:
        check_reads_and_writes(program, http)


@pytest.mark.parametrize("flags", ["", "--preload"])
def test_flask_under_gunicorn(program, flags):
    """Workers share values, invalidations and the rate limit, and /metrics counts the reads of all."""
    with program.serving(f"gunicorn web:create_app() --workers 2 --bind fd://{{fd}} {flags}") as http:
        check_reads_and_writes(program, http)
        check_rate_limit(http)
        prices = []

        def both_have_read():
            with ThreadPoolExecutor(4) as pool:
                prices.extend(pool.map(price, [http] * 4))
            return len(list((program.folder / "metrics").glob("histogram_*"))) == 2

        eventually(both_have_read, "both workers have read")
        counts = re.findall(r"(?m)^holdfast_cached_read_seconds_count\S* (\S+)", http.get("/metrics").text)

    assert set(prices) == {20}
    assert sum(map(float, counts)) == 21 + len(prices)


def test_a_service_starts_reads_and_writes_without_its_cluster(tmp_path):
    """With the files exactly as the page has them."""
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        program = Program(tmp_path, f"127.0.0.1:{refusing.getsockname()[1]}", is_patient=False)
        with program.serving("uvicorn api:app --fd {fd}") as http:
            assert price(http) == 10
            assert http.put("/products/17", json={"price": 20}).status_code == 202
            assert price(http) == 20


def test_sqlalchemy_invalidates_at_the_commit(program):
    """What others cache between flush and commit is dropped, and what is rolled back is never served."""
    script = """
from concurrent.futures import ThreadPoolExecutor
from catalog import *

def read():
    with Session(engine) as session:
        product = get_product(session, 17)
        return product and product.price

def others():
    with ThreadPoolExecutor() as pool:
        return pool.submit(read).result()

with Session(engine) as session:
    for new, end in ((20, session.rollback), (30, session.commit)):
        session.get(ProductRow, 17).price = new
        session.flush()
        print(get_product(session, 17).price, others())
        end()
        print(others())
    session.delete(session.get(ProductRow, 17))
    session.commit()
    print(others())
"""
    assert program.run("-c", script).splitlines() == ["20 10", "10", "30 10", "30", "None"]


def test_celery_skips_a_duplicate_task(program):
    """In a prefork worker. The lock is free again when the first has ended."""
    (program.folder / "supplier.py").write_text(SUPPLIER)

    def has_returned(result, times):
        eventually(lambda: program.log.read_text().count(f": '{result}'") == times, f"{times} times {result}")

    with socket.create_server(("127.0.0.1", 0)) as supplier:
        supplier.settimeout(60)
        program.environment["SUPPLIER_PORT"] = str(supplier.getsockname()[1])
        program.run("-c", "from tasks import publish; publish.delay(17); publish.delay(17)")
        with program.started("celery --app tasks worker --concurrency 2 --pool prefork --loglevel info"):
            with supplier.accept()[0] as first:
                assert json.loads(first.recv(100)) == {"id": 17, "price": 10}
                has_returned("already running", 1)
            has_returned("published", 1)

            program.sql("UPDATE products SET price = 11")
            program.run("-c", "from tasks import publish; publish.delay(17)")
            with supplier.accept()[0] as later:
                assert json.loads(later.recv(100)) == {"id": 17, "price": 10}


def test_the_test_with_the_fake_passes(tmp_path):
    """It needs no cluster."""
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        program = Program(tmp_path, f"127.0.0.1:{refusing.getsockname()[1]}")
        program.environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
        program.environment.pop("PYTEST_ADDOPTS", None)  # options of the outer run

        assert "1 passed" in program.run("-m", "pytest", "test_api.py")


def test_the_example_services_answer_during_an_outage(tmp_path):
    """No request fails while the cluster and a worker are killed. The figures depend on the machine."""
    if not postgres.IS_INSTALLED:
        pytest.skip("PostgreSQL is not installed, so only SQLite is tested: apt-get install postgresql")
    options = "--caches holdfast --faults killed-worker --workers 2 --rate 10 --outage 1 --calm 2"
    options += " --follow default"
    done = subprocess.run(
        [sys.executable, "-m", "bench.outages", *options.split(), "--together", "--out", tmp_path],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.stdout.count("with Holdfast") == 3, done.stderr
    assert done.returncode == ("MISSED" in done.stdout)
    for name in ("django", "fastapi", "flask"):
        record = json.loads((tmp_path / f"{name}-holdfast.json").read_text())
        assert len(record["killed"]) == 1
        assert {request["status"] for request in record["requests"]} - {202} == {200}
