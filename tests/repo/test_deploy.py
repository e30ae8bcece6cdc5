"""The files in deploy/ match the program.

They parse, their metrics exist, and nodes accept the example configuration.

The container file is only read. `make dist` builds it, and `make dist-cluster` runs it.
"""

from __future__ import annotations

import os
import re
import shutil
import ssl
import subprocess
import sys
import tomllib
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest
import yaml
from holdfast_cli.app import root
from holdfast_cli.setup import host_file
from holdfast_node.config import from_mapping, load
from holdfast_node.monitoring.metrics import METRICS
from holdfast_worker.config import Config
from holdfast_worker.monitoring import JOB_STATS, MQTT_ALERT, MQTT_EXPIRY

from tests.certificates import Certificates
from tests.repo.sources import PACKAGES, ROOT

DEPLOY = ROOT / "deploy"
ALERT_CASES = sorted((ROOT / "tests" / "repo").glob("alerts*.yaml"))
HISTOGRAM_SERIES = ("_bucket", "_count", "_sum")


@pytest.mark.parametrize("path", sorted(DEPLOY.glob("*.yaml")), ids=lambda path: path.name)
def test_yaml_files_are_valid(path):
    """Each file is one document."""
    assert isinstance(yaml.safe_load(path.read_text()), dict)


def test_the_example_configuration_is_the_one_that_hosts_get():
    """It has the values that `holdfast cluster prepare` writes."""
    hosts = [host_file.Host(f"cache-{number}", 7400, "") for number in (1, 2, 3)]
    made = from_mapping(tomllib.loads(host_file.configuration("example", hosts[0], hosts)))

    assert load(DEPLOY / "node.example.toml") == made
    assert (made.processes, made.shared_port, made.http_address) == (0, 7300, "0.0.0.0:7500")


@pytest.mark.parametrize("node", [1, 2, 3])
def test_the_compose_file_runs_the_example_cluster(node):
    """Each service advertises its own name, and reads TLS files from the volume that `certs` fills for it."""
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    service = services[f"cache-{node}"]
    mounts = {volume.split(":")[1]: volume.split(":")[0] for volume in service["volumes"]}

    config = load(DEPLOY / mounts["/etc/holdfast/node.toml"], service["environment"])

    assert (config.advertise, config.tls_mode) == (f"cache-{node}:7400", "require")
    assert config.seeds == tuple(services["cli"]["environment"]["HOLDFAST_ENDPOINTS"].split(","))
    assert "network_mode" not in service
    assert mounts[str(config.data_dir.parent)] == f"node-{node}"
    assert f"{mounts[str(Path(config.tls.key_file).parent)]}:/tls/node-{node}" in services["certs"]["volumes"]


def test_workers_are_started_with_options_that_exist(tmp_path):
    """By systemd, compose and Kubernetes. The example of their file is accepted."""
    unit = re.search(r"ExecStart=\S+ (.*)", (DEPLOY / "holdfast-worker.service").read_text())[1].split()
    service = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]["worker"]
    pod = yaml.safe_load((DEPLOY / "kubernetes/worker.yaml").read_text())["spec"]["template"]["spec"]
    for verb, *words in (unit, service["command"], pod["containers"][0]["args"]):
        assert root.get_command(None, verb).make_context(verb, words).params["http"][1] == 7600

    (tmp_path / "secrets").mkdir()
    (tmp_path / "secrets/shop.password").write_text("secret")
    assert list(Config(shutil.copy(DEPLOY / "worker.example.toml", tmp_path / "worker.toml")).bindings) == [
        "default"
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("status", "is_healthy"), [(200, True), (503, False)])
def test_health_checks_ask_the_node_and_no_proxy(status, is_healthy, tmp_path):
    """The command of the compose file, in an environment with a proxy that does not answer."""

    class Node(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(status if self.path == "/readyz" else 404)
            self.end_headers()

        def log_message(self, *_):
            pass

    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    kind, command = services["cache-1"]["healthcheck"]["test"]
    files = Certificates(tmp_path).node()
    command = command.replace("/tls/ca.crt", files["ca_file"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files["cert_file"], files["key_file"])
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"  # has `python`, as the image does
    with HTTPServer(("127.0.0.1", 0), Node) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        Thread(target=server.handle_request).start()
        ended = subprocess.run(
            ["sh", "-c", command.replace(":7500", f":{server.server_port}")],
            env={**os.environ, "PATH": path, "https_proxy": "http://127.0.0.1:1"},
            check=False, capture_output=True, timeout=60,
        )  # fmt: skip

    assert kind == "CMD-SHELL"
    assert (ended.returncode == 0) is is_healthy, ended.stderr


def test_the_container_file_copies_existing_paths():
    """They include all packages of the wheel."""
    lines = (DEPLOY / "Containerfile").read_text().splitlines()
    copied = [
        name
        for line in lines
        if line.startswith("COPY ") and "--from" not in line
        for name in line.split()[1:-1]
    ]

    assert [name for name in copied if not (ROOT / name).exists()] == []
    assert set(PACKAGES) - {"chaos"} <= set(copied)


def test_alerts_use_existing_metrics():
    """Renaming a metric must not disable an alert."""
    known = {"holdfast_worker_ready", "holdfast_worker_config_valid", *(each.name for each in JOB_STATS)}
    known |= {MQTT_EXPIRY, MQTT_ALERT}
    for metric in METRICS:
        if metric.kind == "histogram":
            known.update(metric.name + suffix for suffix in HISTOGRAM_SERIES)
        else:
            known.add(metric.name + ("_total" if metric.kind == "counter" else ""))
    groups = yaml.safe_load((DEPLOY / "prometheus-rules.yaml").read_text())["groups"]
    expressions = [rule["expr"] for group in groups for rule in group["rules"]]
    asked = {name for text in expressions for name in re.findall(r"\bholdfast_\w+", text)}

    assert asked
    assert sorted(asked - known) == []


def test_the_documented_scrape_job_has_what_the_alerts_need():
    """The name of the job, and the label `cluster`."""
    page = (ROOT / "docs" / "operations" / "monitoring.md").read_text()
    (example,) = re.findall(r"(?s)```yaml\n(.*?)```", page)
    (job,) = yaml.safe_load(example)["scrape_configs"]

    assert job["job_name"] == "holdfast"
    assert [set(targets["labels"]) for targets in job["static_configs"]] == [{"cluster"}]


def test_every_alert_fires_in_a_case():
    """The first case is silent: there, no alert is expected."""
    groups = yaml.safe_load((DEPLOY / "prometheus-rules.yaml").read_text())["groups"]
    silent, *others = (case for file in ALERT_CASES for case in yaml.safe_load(file.read_text())["tests"])
    fired = re.findall(r'alertname="(\w+)"', str(others))

    assert "alertname" not in str(silent)
    assert set(fired) == {rule["alert"] for group in groups for rule in group["rules"]}


@pytest.mark.slow
def test_every_alert_is_silent_in_a_case():
    """That case has all metrics of the alert, and expects that nothing fires."""
    groups = yaml.safe_load((DEPLOY / "prometheus-rules.yaml").read_text())["groups"]
    metric = re.compile(r"\b(?:holdfast_\w+|up)\b")
    silent = [
        set(metric.findall(str(case["input_series"])))
        for file in ALERT_CASES
        for case in yaml.safe_load(file.read_text())["tests"]
        if all(
            check["expr"] == 'ALERTS{alertstate="firing"}' and not check.get("exp_samples")
            for check in case["promql_expr_test"]
        )
    ]
    needed = {rule["alert"]: set(metric.findall(rule["expr"])) for group in groups for rule in group["rules"]}

    assert [alert for alert, names in needed.items() if not any(names <= given for given in silent)] == []


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed (Debian: prometheus)")
def test_alerts_fire_as_their_cases_say():
    """By Prometheus's own test tool."""
    done = subprocess.run(
        ["promtool", "test", "rules", *ALERT_CASES], capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stdout + done.stderr


def test_systemd_never_stops_restarting_a_node():
    """Neither after an end by SIGHUP, nor if its address is missing for a while after the boot."""
    lines = (DEPLOY / "holdfast.service").read_text().splitlines()

    assert {"Restart=always", "StartLimitIntervalSec=0"} <= set(lines)


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
@pytest.mark.parametrize(
    "name", ["holdfast.service", "holdfast-worker.service", "backup/holdfast-backup.service"]
)
def test_the_unit_file_is_accepted_by_systemd(name, tmp_path):
    """systemd-analyze reports no problem if the program exists."""
    program = tmp_path / "holdfast"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    unit = tmp_path / Path(name).name
    text = (DEPLOY / name).read_text().replace("/opt/holdfast/bin/holdfast", str(program))
    # Users and documentation depend on the host.
    unit.write_text(re.sub(r"(?m)^(User|Group|Documentation)=.*\n", "", text))

    found = subprocess.run(
        ["systemd-analyze", "verify", str(unit)], capture_output=True, text=True, check=False, timeout=60
    )

    assert [line for line in found.stderr.splitlines() if Path(unit).name in line] == []
