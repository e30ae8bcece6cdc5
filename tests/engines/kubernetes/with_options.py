"""The scenario of a release with every option turned on."""

from __future__ import annotations

import json
import secrets
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx

from tests.engines.kubernetes import operators
from tests.engines.kubernetes.control_plane import ZONES, apply, create, get, kubectl, refusal_of
from tests.engines.kubernetes.site import (
    CHART,
    DOMAIN,
    INSTALL,
    PODS,
    STRICT,
    UPGRADE,
    Site,
    create_secret,
    wait_until,
)
from tests.engines.steps import run
from tests.repo.chart import EVERY_OPTION

VALUES = (
    "--values=options.json",
    "--set=worker.replicas=1",
    "--set=worker.tlsSecretName=holdfast-admin",  # no other user exists during the installation
)
PROMETHEUS = "127.0.0.1:9090"


def options(site: Site) -> None:
    """Runs two processes per pod, with zones, cert-manager, monitors, a worker and a backup."""
    Path("options.json").write_text(json.dumps(EVERY_OPTION))
    with site.step("the API server validates every object, the custom resources against their real CRDs"):
        kubectl("create", "-f", operators.DEFINITIONS)
        kubectl("wait", "--for=condition=Established", "--timeout=10m", "crd", "--all")
        rendered = run("helm", "template", "holdfast", CHART, *VALUES)
        kubectl("create", *STRICT, "--dry-run=server", "-f", "-", text=rendered)
    with site.step(
        "helm install --atomic succeeds with a worker, and with certificates as the chart requests them"
    ):
        _create_client_secrets()
        authority = operators.Authority.of_the_run()
        _trust(authority)
        with ThreadPoolExecutor() as pool:
            installation = pool.submit(run, *INSTALL, *VALUES, "--atomic")
            site.wait_for_log("holdfast-bootstrap", "has not started")
            for certificate in get("certificates")["items"]:
                operators.issue(certificate["spec"], authority)
            installation.result()
    with site.step("each node knows the zone of its machine"):
        zones = {f"{name}.{DOMAIN}": ZONES[pod.spec["nodeName"]] for name, pod in site.kubelet.pods().items()}
        assert sorted(zones.values()) == ["a", "b", "c"]
        found = sorted((node["host"], node["zone"]) for node in site.holdfast("node", "list"))
        assert found == sorted([*zones.items()] * 2), found
    with site.step("the roll may evict only the nodes' pods, and may not read secrets"):
        may = ("kubectl", "auth", "can-i", "--as=system:serviceaccount:holdfast:holdfast-roll")
        assert not refusal_of(*may, "create", "pods/holdfast-1", "--subresource=eviction")
        for action in (
            "create pods/other --subresource=eviction",
            "delete pods/holdfast-1",
            "get secrets",
            "create configmaps",
        ):
            assert refusal_of(*may, *action.split()).strip() == "no"
    with site.writing():
        with site.step("the CA is renewed with a new key, while clients keep certificates of the old one"):
            _renew(site, authority)
        with site.step("the backup's Job completes, with a folder in place of the store"):
            site.administer("user", "create", "backup", "--role", "backup")
            _start_backup()
            kubectl("wait", "--for=condition=Complete", "--timeout=10m", "job/backup")
        with site.step("helm upgrade replaces pods of two processes one at a time"), site.stopping(3, 2, 1):
            run(*UPGRADE, *VALUES, "--set=podAnnotations.change=first")
    with site.step(
        "Prometheus scrapes every process, keeps our `namespace`, and alerts on a pod that is down"
    ):
        _check_monitoring(site)


def _create_client_secrets() -> None:
    Path("worker.toml").write_text('[destinations.default]\nurl = "sqlite:///unused.db"\n')
    create_secret("holdfast-worker", "worker.toml")
    run("holdfast", "certs", "client", "backup")
    Path("backup.secret").write_text(secrets.token_hex(32))
    create_secret("holdfast-backup-tls", "certs/ca.crt,certs/backup.crt,certs/backup.key,backup.secret")
    kubectl("create", "secret", "generic", "holdfast-backup-store")


def _trust(*authorities: operators.Authority) -> None:
    """Gives the pods and the run's own clients these CAs, as trust-manager would."""
    bundle = "".join(each.pem for each in authorities)
    Path("bundle.crt").write_text(bundle)
    Path("bundle.crt").replace("certs/ca.crt")  # a client may be reading it
    apply(
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "trusted"}, "data": {"ca.crt": bundle}}
    )


def _renew(site: Site, old: operators.Authority) -> None:
    def wait_for_reloads(count: int) -> None:
        wait_until(
            lambda: all(
                pod.log.read_text().count("tls.reloaded") >= count * EVERY_OPTION["processes"]
                for pod in site.kubelet.pods().values()
            ),
            f"every node has reloaded its files {count} times",
        )

    new = old.renewed()
    _trust(old, new)
    wait_for_reloads(1)
    operators.issue(get("certificate/holdfast")["spec"], new)
    wait_for_reloads(2)
    site.administer("cluster", "health")


def _start_backup() -> None:
    text = kubectl("create", "job", "backup", "--from=cronjob/holdfast-backup", "--dry-run=client", "-o=json")
    job = json.loads(text.replace(EVERY_OPTION["backup"]["location"], "/store/holdfast"))
    pod = job["spec"]["template"]["spec"]
    pod["volumes"].append({"name": "store", "emptyDir": {}})
    pod["containers"][0]["volumeMounts"].append({"name": "store", "mountPath": "/store"})
    create(job)


def _label_values(label: str, query: str) -> set[str]:
    try:
        response = httpx.get(f"http://{PROMETHEUS}/api/v1/query", params={"query": query}).raise_for_status()
    except httpx.HTTPError:
        return set()
    return {series["metric"].get(label, "") for series in response.json()["data"]["result"]}


def _check_monitoring(site: Site) -> None:
    pod = site.kubelet.pods()["holdfast-3"]
    pod.is_held = True
    pod.send(signal.SIGKILL)
    site.wait_until_ready(2)
    Path("rules.json").write_text(json.dumps(get("prometheusrule/holdfast")["spec"]))
    config = {
        "global": {"evaluation_interval": "5s"},
        "rule_files": ["rules.json"],
        "scrape_configs": operators.scrape_configs(),
    }
    Path("prometheus.json").write_text(json.dumps(config))
    command = [
        "prometheus",
        "--config.file=prometheus.json",
        "--storage.tsdb.path=metrics",
        f"--web.listen-address={PROMETHEUS}",
    ]
    with (site.logs / "prometheus.log").open("w") as log:
        prometheus = subprocess.Popen(command, stderr=log)
    instances = [f"{name}.{DOMAIN}:{port}" for name in PODS for port in (7500, 7501)]
    expected = {
        'up{job="holdfast", cluster="holdfast"} == 1': set(instances[:4]),
        'up{job="holdfast-worker", cluster="holdfast"} == 1': set(site.kubelet.pods("holdfast-worker")),
        'ALERTS{alertname="HoldfastNodeDown", alertstate="firing"}': set(instances[4:]),
    }
    wait_until(
        lambda: all(_label_values("instance", query) == found for query, found in expected.items()),
        str(expected),
    )
    namespaces = _label_values("namespace", '{job="holdfast", __name__!~"ALERTS.*"}')
    assert "default" in namespaces
    assert "holdfast" not in namespaces
    assert _label_values("namespace", "ALERTS") == {"holdfast"}
    prometheus.terminate()
    prometheus.wait()
