"""`holdfast dev` with real processes: it restarts killed nodes, stops cleanly and keeps its data."""

from __future__ import annotations

import os
import signal
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing

import httpx
import pytest
from holdfast_chaos.cluster import layout
from holdfast_cli.tools.dev import mosquitto
from holdfast_cli.tools.dev.layout import BROKER_OFFSET

from deploy import entrypoint
from tests.developing_guide import write_project
from tests.integration.dev_cluster import CLI, DEVICES_ABOVE, HTTP_ABOVE, START_WITHIN_S, dev, free_base_port
from tests.integration.other_systems import imitation
from tests.integration.process_cluster import eventually

pytestmark = pytest.mark.slow


def health_error(port: int) -> str:
    try:
        entrypoint.check_health(port)
    except SystemExit as error:
        return str(error)
    return ""


def test_a_cluster_keeps_its_data_over_a_restart(tmp_path):
    """A value from one node is read on another, and again after Ctrl-C and a second start."""
    base, fleet = free_base_port(), ("--namespace", "fleet --noevict --hashed --shards 2 --replicas 1")
    with dev(tmp_path, base, "--shards", "3", *fleet) as cluster:
        assert cluster.run("put", "lamp", "off", "-n", "fleet").returncode == 0
        assert len(cluster.facts["nodes"]) == 3
        assert httpx.get(cluster.facts["console"], trust_env=False).text.startswith("<!doctype html>")
        assert cluster.run("put", "zone/1", "on").returncode == 0
        third = cluster.facts["nodes"][2]["address"]
        assert cluster.json("get", "zone/1", "--endpoints", third)["value"] == "on"
        pids = [row["pid"] for row in cluster.json("node", "list")]
        assert "stopped" in cluster.stop()
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)
    assert sum(file.stat().st_size for file in tmp_path.rglob("*")) < 64 * 2**20
    with dev(tmp_path, base, *fleet) as cluster:
        assert cluster.json("get", "lamp", "-n", "fleet")["value"] == "off"
        found = cluster.json("get", "zone/1")
        assert (found["value"], cluster.facts["shards"]) == ("on", 3)


def test_a_healthy_service_runs_tests_with_the_reset_of_the_guide(tmp_path, monkeypatch):
    """The image's health check then follows the state of the only node."""
    base = layout.free_base_port((0, 1, HTTP_ABOVE, DEVICES_ABOVE))
    port, data, project = base + 1, tmp_path / "data", tmp_path / "project"
    write_project(project, "empty_namespaces")
    assert "not ready" in health_error(port)
    with dev(
        data, base, "--nodes", "1", "--ready-port", str(port), "--namespace", "fleet --noevict"
    ) as cluster:
        eventually(lambda: not health_error(port), "the health check passes")
        monkeypatch.setenv("HOLDFAST_ENDPOINTS", cluster.endpoints)
        monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
        environment = os.environ | {"PYTEST_ADDOPTS": ""}  # CI sets options that only our own tests know
        subprocess.run(
            [sys.executable, "-m", "pytest"], cwd=project, env=environment, check=True, timeout=240
        )

        node = int((data / "node-1/data/LOCK").read_text())
        os.kill(node, signal.SIGSTOP)
        try:
            eventually(lambda: "node 1" in health_error(port), "the health check names the frozen node")
        finally:
            os.kill(node, signal.SIGCONT)
        eventually(lambda: not health_error(port), "the health check passes again")


def test_a_cluster_starts_again_without_its_removed_node(tmp_path):
    """That node would never be ready. Another one serves the console."""
    base = free_base_port(nodes=4)
    with dev(tmp_path, base, "--nodes", "4") as cluster:
        others = ("--endpoints", cluster.facts["nodes"][1]["address"])
        assert cluster.run("node", "drain", "1", "--wait", *others).returncode == 0
        assert cluster.run("node", "remove", "1", *others).returncode == 0
        eventually((tmp_path / "node-1/data/removed").exists, "node 1 learns of its removal")
        assert "next start" in cluster.said("node 1 was removed from the cluster")
    with dev(tmp_path, base) as cluster:
        assert [node["id"] for node in cluster.facts["nodes"]] == [2, 3, 4]
        assert httpx.get(cluster.facts["console"], trust_env=False).status_code == 200


def test_a_killed_node_is_reported_and_restarted(tmp_path):
    """After kill -9 of a shard's leader, all replicas have the same state again."""
    with dev(tmp_path, free_base_port()) as cluster:
        cluster.run("put", "k", "1")
        leader = cluster.json("shard", "list")[0]["leader"]
        pid = next(row["pid"] for row in cluster.json("node", "list") if row["id"] == leader)

        assert int((tmp_path / f"node-{leader}/data/LOCK").read_text()) == pid  # as the welcome says

        os.kill(pid, signal.SIGKILL)

        assert "was killed by SIGKILL" in cluster.said(f"node {leader} (pid {pid})")
        assert cluster.json("put", "k", "2")["revision"] == 2
        assert "pid" in cluster.said(f"node {leader} restarted")
        assert cluster.run("cluster", "check", "--wait", "30s").returncode == 0
        assert cluster.json("get", "k")["value"] == "2"


def test_a_port_in_use_prevents_the_start(tmp_path):
    """Exit code 1, with the port and its purpose."""
    base = free_base_port()
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", base + 101))
        taken.listen(1)

        done = subprocess.run(
            [*CLI, "dev", "--data", str(tmp_path), "--base-port", str(base)],
            capture_output=True,
            text=True,
            check=False,
            timeout=START_WITHIN_S,
        )

    assert done.returncode == 1
    assert f"127.0.0.1:{base + 101} (HTTP of node 2)" in done.stderr
    assert not (tmp_path / "node-1").exists()


def test_a_node_that_cannot_start_ends_the_command(tmp_path):
    """With a damaged identity. `dev` stops all nodes and prints the node's last lines."""
    base = free_base_port()
    with dev(tmp_path, base) as cluster:
        cluster.stop(signal.SIGTERM)
    (tmp_path / "node-2" / "data" / "node.json").write_text("{")

    done = subprocess.run(
        [*CLI, "dev", "--data", str(tmp_path), "--base-port", str(base)],
        capture_output=True,
        text=True,
        check=False,
        timeout=START_WITHIN_S,
    )

    assert done.returncode == 1
    assert "node 2 exited with status 1 during the start" in done.stderr
    assert "node.json is damaged" in done.stderr


def test_a_lost_data_directory_is_not_recreated(tmp_path):
    """A node without its data must not return under its old id."""
    base = free_base_port()
    with dev(tmp_path, base) as cluster:
        cluster.stop()
    (tmp_path / "node-3" / "data").rename(tmp_path / "lost")

    done = subprocess.run(
        [*CLI, "dev", "--data", str(tmp_path), "--base-port", str(base)],
        capture_output=True,
        text=True,
        check=False,
        timeout=START_WITHIN_S,
    )

    assert done.returncode == 1
    assert "node 3" in done.stderr
    assert not (tmp_path / "node-3" / "data" / "node.json").exists()


def test_a_secure_cluster_prints_its_token_once(tmp_path, monkeypatch):
    """It stays secure without the flag."""
    base = free_base_port()
    with dev(tmp_path, base, "--secure", "--nodes", "1", "--namespace", "first") as first:
        first.stop(signal.SIGTERM)
    monkeypatch.setenv("HOLDFAST_TLS_CA", first.facts["tls_ca"])
    with dev(tmp_path, base, "--namespace", "later") as cluster:
        assert cluster.facts["token"] is None
        assert "needs an API token" in cluster.run("put", "k", "v").stderr
        monkeypatch.setenv("HOLDFAST_TOKEN", first.facts["token"])
        assert cluster.json("put", "k", "v", "-n", "later")["revision"] == 1


@pytest.mark.parametrize("kind", ["plain", "secure", "on an imitated macOS"])
def test_one_command_connects_a_table(kind, tmp_path, monkeypatch):
    """`dev` takes a URL as a destination, and starts a worker only then. It stops before the nodes."""
    flags = ["--secure"] if kind == "secure" else []
    if "macOS" in kind:
        monkeypatch.setenv("PYTHONPATH", imitation("darwin", tmp_path)["PYTHONPATH"])
    data, database = tmp_path / ("long" * 20), tmp_path / "shop.db"
    with dev(data, free_base_port(), "--nodes", "1", *flags) as cluster:
        if flags:
            monkeypatch.setenv("HOLDFAST_TLS_CA", cluster.facts["tls_ca"])
            monkeypatch.setenv("HOLDFAST_TOKEN", cluster.facts["token"])
        assert not (data / "worker.log").exists()
        words = ("orders", "--to", f"sqlite:///{database}", "--table", "orders", "--create-table")
        job = cluster.json("write-behind", "create", *words)
        assert (job["phase"], job["destination"]) == ("running", "shop-db")
        with closing(sqlite3.connect(database)) as connection:
            connection.execute("PRAGMA journal_mode = WAL")
            connection.execute("CREATE TABLE lamps (id TEXT PRIMARY KEY, level INTEGER)")
        words = ("lamps", "--devices", "--column", "level", "--install", "--to", f"sqlite:///{database}")
        assert cluster.json("follow", "create", *words, "-n", "fleet")["destination"] == "shop-db"
        assert "killing" not in cluster.stop()
    assert "worker.stopping" in (data / "worker.log").read_text()


@pytest.mark.skipif(mosquitto.PROGRAM is None, reason=mosquitto.MISSING)
def test_simulated_devices_speak_mqtt_and_the_bridge_rests_without_its_broker(tmp_path):
    """They end with their settings: also those that hang, and with names that a topic cannot have."""
    data, base = tmp_path / "a folder", layout.free_base_port((0, HTTP_ABOVE, DEVICES_ABOVE, BROKER_OFFSET))
    line = "simulate-devices --devices 40 --prefix a/b+ --changes 20 --bad mode=eco --duration 2s"
    with dev(data, base, "--nodes", "1", "--mqtt") as cluster:
        url = cluster.said("can connect to").split()[-1]
        figures = cluster.json(*line.split(), "--mqtt", url)
        assert (figures["wrong"], figures["hanging"] > 0) == (0, True)
        assert "serves these topics" in cluster.run("mqtt", "create", "--to", url, "-n", "fleet").stderr
        cluster.stop()
    with dev(data, base) as cluster:
        cluster.said("is paused")
        assert cluster.json("job", "show", "fleet/dev-mqtt")["phase"] in {"pausing", "paused"}
