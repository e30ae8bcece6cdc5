"""The patterns, `holdfast warm` and the example, with real nodes and a real database."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys

import holdfast
import pytest
import sqlalchemy as sql
from click.testing import CliRunner
from holdfast.patterns import (
    BlockingCached,
    LoadError,
    StoreError,
)
from holdfast_cli.app import root

from examples.settings_service import postgres
from examples.settings_service.__main__ import fill
from examples.settings_service.service import Devices
from tests.integration.chaos_runs import proofs_of_valid_run
from tests.integration.dev_cluster import free_base_port
from tests.integration.process_cluster import eventually, running
from tests.integration.secured_cluster import command

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("patterns")) as started:
        command(started, "namespace create locks --noevict")
        yield started


@pytest.fixture
def client(cluster):
    with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as connected:
        connected.delete_range(all_keys=True)
        yield connected


@pytest.fixture(scope="module")
def server():
    if not postgres.IS_INSTALLED:
        pytest.skip("PostgreSQL is not installed, so only SQLite is tested: apt-get install postgresql")
    with postgres.Postgres() as started:
        fill(started.url, 300)
        yield started


@pytest.fixture(params=["sqlite", "postgresql"])
def url(request, tmp_path):
    if request.param == "postgresql":
        return request.getfixturevalue("server").url
    fill(found := f"sqlite:///{tmp_path}/db", 300)
    return found


def test_a_database_that_is_down_or_read_only(client, server):
    """Cached rows are served; other reads and writes get their typed errors; all recovers."""
    db = Devices(server.url)
    store = lambda device, value: db.update(device, "setting_0", value)
    rows = BlockingCached(
        client,
        prefix="d/",
        load=db.select,
        store=store,
        ttl=0.05,
        stale_for=600,
        breaker_pause=0.01,
        cache_timeout=30,
    )
    rows.write(1, "on")
    assert rows.get(1)["settings"]["setting_0"] == "on"
    server.stop()
    eventually(lambda: rows.fetch(1).stale and rows.counts["failures"], "a failed refresh")
    with pytest.raises(LoadError) as failed:
        rows.get(2)
    assert isinstance(failed.value.__cause__, sql.exc.OperationalError)
    server.start("-c default_transaction_read_only=on")
    with pytest.raises(StoreError) as refused:
        rows.write(1, "off")
    assert "read-only" in str(refused.value.__cause__)
    assert rows.get(1)["settings"]["setting_0"] == "on"
    rows.settled()
    db.engine.dispose()


def test_a_process_is_killed_while_it_loads(cluster, client):
    """The next one loads."""
    program = (
        "import holdfast, holdfast.patterns as p, os, sys\n"
        "p.BlockingCached(holdfast.connect_blocking(sys.argv[1], timeout_s=30), prefix='k/', ttl=9,"
        " load=lambda _: os.kill(os.getpid(), 9)).get(1)"
    )
    assert subprocess.call([sys.executable, "-c", program, cluster.endpoints]) == -signal.SIGKILL
    assert BlockingCached(client, prefix="k/", load=str, ttl=9).get(1) == "1"


def test_warming_continues_after_a_kill_and_spares_newer_values(cluster, client, url, tmp_path):
    """`Cached` takes the rows as fresh."""
    client.put("d/299", '"newer"', ttl=600)
    query, state = "SELECT id, name || ':a 5%' AS name FROM devices;", tmp_path / "state"
    words = ["warm", "--database", url, "--query", query, "--prefix", "d/", "--ttl", "10m", "--state", state]
    words = [sys.executable, "-m", "holdfast_cli", *words, "--endpoints", cluster.endpoints, "-o", "json"]
    with subprocess.Popen([*words, "--rate", "100"]) as first:
        eventually(lambda: state.exists() or first.poll(), "progress")
        first.kill()
    assert sum(json.loads(subprocess.check_output(words)).values()) < 300
    rows = BlockingCached(client, prefix="d/", load=pytest.fail, ttl=600, cache_timeout=30)
    assert rows.get_many(range(300)) == [
        *({"id": n, "name": f"sensor {n}:a 5%"} for n in range(299)),
        "newer",
    ]
    assert not state.exists()


def test_warming_from_a_file_and_a_cluster(cluster, client, tmp_path):
    """Keys keep their time to live."""
    (tmp_path / "rows.csv").write_text("key;value;ttl\n" + "".join(f"{n};v{n};1h\n" for n in range(300)))
    assert (
        command(cluster, f"warm --file {tmp_path}/rows.csv --prefix f/ -n locks --rate 9000")["added"] == 300
    )
    client.put("f/7", "newer")
    counts = command(cluster, f"warm --cluster {cluster.endpoints} --from-namespace locks --prefix f/")
    assert counts == {"added": 299, "present": 1, "changed": 0, "bad": 0}
    assert (client.get("f/7").value, client.get("f/8").ttl_ms // 600_000) == (b"newer", 5)


def test_the_example_spares_its_database(tmp_path):
    """And draws its plot."""
    options = f"--devices 5 --rate 50 --seconds 4 --base-port {free_base_port()} --plot {tmp_path}/plot.png"
    out = subprocess.check_output(
        [sys.executable, "-m", "examples.settings_service", *options.split()], text=True
    )
    without, cached = map(float, re.findall(r"([\d.]+) queries/s", out))
    assert cached < without / 5
    assert (tmp_path / "plot.png").read_bytes().startswith(b"\x89PNG")


@pytest.mark.timeout(400)
def test_no_invalidation_is_lost_under_faults(tmp_path):
    """And no read is older than its bound."""
    assert proofs_of_valid_run(
        tmp_path / "run", "--workload cache --nemesis isolate-leader,reshape,kill-leader"
    )


def test_warming_does_not_guess_what_text_means(cluster, client, tmp_path):
    """To the JSON serializer, the text 1e3 would be a number. NULL is no value."""
    fill(url := f"sqlite:///{tmp_path}/db", 2)
    query = "SELECT id, CASE id WHEN 0 THEN '1e3' END AS value FROM devices"
    line = f'warm --database {url} --query "{query}" --ttl 1h'
    assert "--serializer" in command(cluster, line, 1)["error"]
    for serializer, value in (("json", b'"1e3"'), ("text", b"1e3")):
        words = f"{line} --prefix {serializer} --serializer {serializer} --endpoints {cluster.endpoints}"
        assert "is NULL" in CliRunner().invoke(root, words).stderr
        assert [(item.key, item.value) for item in client.scan(prefix=serializer)] == [
            (f"{serializer}0".encode(), value)
        ]
