"""The chart's alerts go from real nodes through a real Prometheus and Alertmanager to their team's receiver.

The Prometheus Operator does not run, so the test writes the configuration that it would. Only the durations
are shortened, and the nodes have no TLS.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import threading
from contextlib import ExitStack, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest
from holdfast_chaos.cluster.layout import free_ports

from tests.integration.process_cluster import eventually, running
from tests.integration.secured_cluster import command
from tests.repo import chart

pytestmark = [
    pytest.mark.extended,
    pytest.mark.skipif(
        not (chart.HELM and shutil.which("prometheus") and shutil.which("prometheus-alertmanager")),
        reason="helm, prometheus or prometheus-alertmanager is not installed",
    ),
]

RUNBOOKS = "https://example.com/runbooks"
VALUES = {
    "processes": 1,
    "monitoring": {
        "labels": {"release": "prometheus"},
        "serviceMonitor": {"enabled": True},
        "prometheusRule": {"enabled": True, "runbookUrl": RUNBOOKS},
    },
}


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self):
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.received += [(message["receiver"], alert) for alert in message["alerts"]]
        self.send_response_only(HTTPStatus.OK)
        self.end_headers()


def alertmanager_config(webhook):
    """For an AlertmanagerConfig in each of two namespaces. The operator adds the matcher and `continue`."""
    teams = ("team-a", "shop")  # the second has the name of one of Holdfast's namespaces
    routes = [{"receiver": team, "matchers": [f'namespace="{team}"'], "continue": True} for team in teams]
    return {
        "route": {"receiver": "unrouted", "group_by": ["..."], "group_wait": "0s", "routes": routes},
        "receivers": [{"name": name, "webhook_configs": [{"url": webhook}]} for name in ("unrouted", *teams)],
    }


class Monitoring:
    """The monitoring of a release in the namespace team-a."""

    def __init__(self, home, stack, cluster):
        self._home, self._stack = home, stack
        self._prometheus, alertmanager = (f"127.0.0.1:{port}" for port in free_ports(2))
        self._webhook = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Webhook))
        self._webhook.received = self.received = []
        threading.Thread(target=self._webhook.serve_forever).start()
        stack.callback(self._webhook.shutdown)
        routing = alertmanager_config(f"http://127.0.0.1:{self._webhook.server_port}/")
        self._start(
            "prometheus-alertmanager",
            routing,
            alertmanager,
            "--cluster.listen-address=",
            "--storage.path=silences",
        )
        config = self._prometheus_config(cluster, alertmanager)
        self._start(
            "prometheus",
            config,
            self._prometheus,
            "--storage.tsdb.path=metrics",
            "--rules.alert.resend-delay=1s",
        )

    def _prometheus_config(self, cluster, alertmanager):
        objects = chart.by_name(chart.render(VALUES, "--namespace=team-a"))
        rules = json.dumps(objects["PrometheusRule/holdfast"]["spec"])
        (self._home / "rules.json").write_text(re.sub(r'"for": "\d+[sm]"', '"for": "2s"', rules))
        (endpoint,) = objects["ServiceMonitor/holdfast"]["spec"]["endpoints"]
        targets = {node.http: f"holdfast-{number}" for number, node in cluster.nodes.items()}
        return {
            "global": {"evaluation_interval": "1s"},
            "rule_files": ["rules.json"],
            "scrape_configs": [chart.scrape_job(endpoint | {"interval": "1s"}, targets, "team-a")],
            "alerting": {"alertmanagers": [{"static_configs": [{"targets": [alertmanager]}]}]},
        }

    def _start(self, program, config, address, *flags):
        (self._home / f"{program}.json").write_text(json.dumps(config))
        words = [program, f"--config.file={program}.json", f"--web.listen-address={address}", *flags]
        process = self._stack.enter_context(subprocess.Popen(words, cwd=self._home))
        self._stack.callback(process.kill)

    def await_series(self, query):
        def exists():
            with suppress(httpx.HTTPError):  # Prometheus is starting
                url = f"http://{self._prometheus}/api/v1/query"
                answer = httpx.get(url, params={"query": query}, trust_env=False).raise_for_status()
                return answer.json()["data"]["result"]

        eventually(exists, f"a result for {query}")

    def find(self, name, **labels):
        wanted = {"alertname": name, **labels}.items()
        return [alert for _, alert in self.received if wanted <= alert["labels"].items()]

    def await_alert(self, name, **labels):
        eventually(lambda: self.find(name, **labels), f"the alert {name} with {labels}")
        return self.find(name, **labels)[0]


def test_alerts_reach_the_team_of_the_release_and_spare_it_planned_maintenance(tmp_path):
    with running(tmp_path) as cluster, ExitStack() as stack:
        monitoring = Monitoring(tmp_path, stack, cluster)
        for name in ("shop", "fleet"):
            command(cluster, f"namespace create {name} --noevict --max-keys 1")
            command(cluster, f"put key value -n {name}")
        for name in ("shop", "fleet"):
            alert = monitoring.await_alert("HoldfastNamespaceNearLimit", holdfast_namespace=name)
            assert alert["annotations"]["summary"].startswith(f"Namespace {name} of cluster team-a")

        command(cluster, "node cordon 3")
        monitoring.await_series('holdfast_node_cordoned{node="3"} and on (node) holdfast_node_info')
        cluster.nodes[3].stop()
        monitoring.await_series('max_over_time(up{instance=~"holdfast-3.*"}[8s]) == 0')
        assert monitoring.find("HoldfastNodeDown") + monitoring.find("HoldfastNodeMissing") == []

        command(cluster, "node uncordon 3")
        monitoring.await_alert("HoldfastNodeDown", instance="holdfast-3.holdfast-nodes.team-a.svc:7500")
        for number in (1, 2):
            cluster.nodes[number].kill()
        alert = monitoring.await_alert("HoldfastClusterDown")

    assert alert["annotations"]["runbook_url"] == f"{RUNBOOKS}#holdfastclusterdown"
    assert {receiver for receiver, _ in monitoring.received} == {"team-a"}
