"""Makes alerts fire in a real Prometheus that scrapes real nodes. Only the rules' durations are shortened.

It takes minutes and needs a free core, so it runs only when it is named:

    make test-all ARGS=tests/integration/firing_alerts.py JOBS=0
"""

from __future__ import annotations

import re
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress

import holdfast
import httpx
import yaml
from holdfast_chaos.cluster import releases
from holdfast_chaos.cluster.layout import free_ports

from tests.integration.process_cluster import ROOT, ProcessCluster, eventually, running
from tests.integration.secured_cluster import command, secured
from tests.release import released

TARGET_LABELS = {"cluster": "blue", "namespace": "holdfast", "node": "machine", "service": "holdfast-nodes"}


@contextmanager
def prometheus(home, nodes, *, honor_labels=True):
    """Yields a function that waits until an alert fires with the given labels."""
    rules = (ROOT / "deploy/prometheus-rules.yaml").read_text()
    (home / "rules.yaml").write_text(re.sub(r"for: \w+", "for: 2s", rules).replace("[5m]", "[5s]"))
    targets = [
        {"targets": [node.http], "labels": TARGET_LABELS | {"pod": str(node.number)}} for node in nodes
    ]
    job = {"job_name": "holdfast", "honor_labels": honor_labels, "static_configs": targets}
    if nodes and nodes[0].tls:
        job |= {"scheme": "https", "tls_config": {"ca_file": nodes[0].tls.ca}}
    intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    config = {"global": intervals, "rule_files": ["rules.yaml"], "scrape_configs": [job]}
    (home / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    flags = f"--config.file=prometheus.yml --storage.tsdb.path=tsdb --web.listen-address={address}"

    def await_alert(name, **labels):
        wanted = {"alertname": name, **({"cluster": "blue"} if nodes else {}), **labels}

        def is_firing():
            with suppress(httpx.HTTPError):  # Prometheus is starting
                answer = http.get(f"http://{address}/api/v1/alerts").raise_for_status()
                firing = [alert for alert in answer.json()["data"]["alerts"] if alert["state"] == "firing"]
                return any(wanted.items() <= alert["labels"].items() for alert in firing)

        eventually(is_firing, f"the alert {wanted}")

    with ExitStack() as stack:
        http = stack.enter_context(httpx.Client(trust_env=False))
        process = stack.enter_context(subprocess.Popen(["prometheus", *flags.split()], cwd=home))
        stack.callback(process.kill)
        yield await_alert


class TwoHosts(ProcessCluster):
    def address(self, node):
        return super().address(node).replace("127.0.0.1", f"127.0.0.{1 + node % 2}")


def test_a_neglected_cluster_raises_alerts_but_stays_healthy(tmp_path):
    with closing(TwoHosts(tmp_path)) as cluster:
        (tmp_path / "node-3/data.reset-20270101T000000").mkdir()
        cluster.start(init=True)
        command(cluster, "plan pause replace")
        command(cluster, f"node add 127.0.0.1:{free_ports(1)[0]}")
        command(cluster, "write-behind create rows --prefix rows/ --table rows --column a")
        command(cluster, "job pause rows")
        command(cluster, "node drain 3")
        for number in range(14):
            command(cluster, f"consumer create reader-{number}")
        with holdfast.connect_blocking(cluster.endpoints, timeout_s=60) as client:
            client.put("key", "value")
            client.changes.follow("reader-0", lambda _: {b"key": "not wanted"}, once=True)

        with prometheus(tmp_path, [cluster.nodes[1], cluster.nodes[2]]) as await_alert:
            await_alert("HoldfastHostCrowded")
            await_alert("HoldfastChangesRefused", namespace="default", consumer="reader-0")
            await_alert("HoldfastTableNearlyFull", kind="table-full")
            await_alert("HoldfastFindingPersists", kind="drain-stuck")
            for kind in ("leftover-data", "planner-paused", "job-paused", "node-draining", "node-expected"):
                await_alert("HoldfastMaintenanceUnfinished", kind=kind)
            assert command(cluster, "cluster health")["healthy"]
            cluster.nodes[3].kill()
            await_alert("HoldfastNodeMissing", node="3")


def test_a_brief_visit_with_an_expiring_certificate_raises_an_alert(tmp_path):
    with secured(tmp_path, nodes=1) as cluster, prometheus(tmp_path, [cluster.nodes[1]]) as await_alert:

        def visit(shift_days):
            tls = cluster.certificates.client("billing", shift_days)
            with holdfast.connect_blocking(cluster.endpoints, tls=tls, api_token=cluster.token) as client:
                client.get("key")

        visit(shift_days=-95)
        await_alert("HoldfastClientCertificateExpiresSoon")
        visit(shift_days=0)
        eventually(lambda: "billing" not in str(cluster.run("cluster health")), "the end of the finding")


def test_an_upgrade_that_is_not_finalized_raises_an_alert(tmp_path):
    released.require(releases.LATEST)
    with closing(ProcessCluster(tmp_path, nodes=1)) as cluster:
        today = cluster.environment
        cluster.environment = today | released.environment(releases.LATEST)
        cluster.start(init=True)
        cluster.nodes[1].stop()
        cluster.environment = today
        cluster.start()
        with prometheus(tmp_path, [cluster.nodes[1]]) as await_alert:
            await_alert("HoldfastMaintenanceUnfinished", kind="upgrade-unfinished")
        command(cluster, "cluster upgrade --finalize")
        eventually(lambda: "upgrade-unfinished" not in str(command(cluster, "cluster health")), "its end")


def test_many_connections_and_overwritten_labels_raise_alerts(tmp_path):
    with running(tmp_path, nodes=1, extra="connections_max = 100") as cluster, ExitStack() as stack:
        node = cluster.nodes[1]
        for _ in range(85):
            connection = stack.enter_context(socket.create_connection(tuple(node.address.split(":"))))
            connection.sendall(b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        with prometheus(tmp_path, [node], honor_labels=False) as await_alert:
            await_alert("HoldfastConnectionsNearLimit", instance=node.http)
            await_alert("HoldfastLabelsOverwritten")
        assert "connections-high" in str(command(cluster, "cluster health"))


def test_a_saturated_node_raises_an_alert(tmp_path):
    """The load consists of scrapes, which cost the node much more than they cost this process."""
    done = threading.Event()

    def load(node):
        while not done.is_set():
            node.ask("/metrics")

    with running(tmp_path, nodes=1, splits=tuple("bcdefghijklmnop")) as cluster, ExitStack() as stack:
        node = cluster.nodes[1]
        await_alert = stack.enter_context(prometheus(tmp_path, [node]))
        threads = stack.enter_context(ThreadPoolExecutor(8))
        stack.callback(done.set)
        for _ in range(8):
            threads.submit(load, node)
        await_alert("HoldfastCpuHigh", instance=node.http)


def test_a_job_without_targets_raises_an_alert(tmp_path):
    with prometheus(tmp_path, []) as await_alert:
        await_alert("HoldfastNothingScraped")
