"""The manifests in deploy/kubernetes fit the published schemas, each other and the program."""

from __future__ import annotations

import json
import re
from pathlib import Path

import click
import kubernetes_validate
import pytest
import yaml
from holdfast_cli.app import root
from holdfast_node.config import load
from holdfast_node.config.addresses import peer_address

from tests.repo.sources import ROOT

FOLDER = ROOT / "deploy" / "kubernetes"
KUSTOMIZATION = yaml.safe_load((FOLDER / "kustomization.yaml").read_text())
OBJECTS = [
    found for name in KUSTOMIZATION["resources"] for found in yaml.safe_load_all((FOLDER / name).read_text())
]
HEADLESS, CLIENTS, STATEFUL_SET, BUDGET = OBJECTS[-4:]
POD = STATEFUL_SET["spec"]["template"]
(CONTAINER,) = POD["spec"]["containers"]
MOUNTS = {mount["name"]: mount["mountPath"] for mount in CONTAINER["volumeMounts"]}
DOMAIN = f"{KUSTOMIZATION['namespace']}.svc"
OLDEST, NEWEST = "1.31", "1.37"


@pytest.mark.slow
@pytest.mark.parametrize("version", [OLDEST, NEWEST])
def test_the_manifests_fit_the_schemas(version):
    """Of the oldest supported Kubernetes and of a recent one."""
    optional = (ROOT / "deploy/backup/cronjob.yaml", FOLDER / "worker.yaml")
    for found in (*OBJECTS, *(yaml.safe_load(file.read_text()) for file in optional)):
        assert kubernetes_validate.validate(found, version, strict=True) == version


def test_a_misspelt_field_is_noticed():
    """Also deep in the pod."""
    wrong = json.loads(json.dumps(STATEFUL_SET).replace("readinessProbe", "readynessProbe"))

    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(wrong, OLDEST, strict=True)


def test_services_and_budget_select_the_pods():
    """Pods have their names before they are ready; clients get only ready ones."""
    labels = POD["metadata"]["labels"]

    assert HEADLESS["spec"]["selector"] == CLIENTS["spec"]["selector"] == labels
    assert BUDGET["spec"]["selector"] == STATEFUL_SET["spec"]["selector"] == {"matchLabels": labels}
    assert STATEFUL_SET["spec"]["serviceName"] == HEADLESS["metadata"]["name"]
    assert HEADLESS["spec"]["publishNotReadyAddresses"]
    assert "publishNotReadyAddresses" not in CLIENTS["spec"]


def test_only_evictions_stop_pods():
    """The controller's rolling update ignores the budget, and with `Parallel` also pods that are down."""
    assert STATEFUL_SET["spec"]["podManagementPolicy"] == "Parallel"  # or a cold start waits for ever
    assert STATEFUL_SET["spec"]["updateStrategy"] == {"type": "OnDelete"}
    assert BUDGET["spec"]["maxUnavailable"] == 1


def test_clients_find_pods_that_are_not_ready():
    """The guide and the backup name both services, and the certificate has both names."""
    names = [f"{service['metadata']['name']}.{DOMAIN}" for service in (CLIENTS, HEADLESS)]
    endpoints = ",".join(f"{name}:7400" for name in names)
    guide = (ROOT / "docs/operations/kubernetes.md").read_text()
    (issue,) = (line for line in guide.splitlines() if "holdfast certs node" in line)

    assert endpoints in guide
    assert endpoints in (ROOT / "deploy/backup/cronjob.yaml").read_text()
    assert set(names) <= set(issue.split())


def test_the_scrape_jobs_of_the_guide_fit_the_manifests():
    """They have the names and the label `cluster` that alerts and dashboards ask for."""
    (example,) = re.findall(r"(?s)```yaml\n(.*?)```", (ROOT / "docs/reference/kubernetes.md").read_text())
    nodes, workers = yaml.safe_load(example)["scrape_configs"]
    (listed,) = nodes["static_configs"]
    worker = yaml.safe_load((FOLDER / "worker.yaml").read_text())["spec"]["template"]
    (port,) = worker["spec"]["containers"][0]["ports"]
    keep, *_, cluster = workers["relabel_configs"]

    assert (nodes["job_name"], workers["job_name"]) == ("holdfast", "holdfast-worker")
    assert listed["targets"] == [seed.replace(":7400", ":7500") for seed in config_of("holdfast-1").seeds]
    assert keep["regex"] == f"{worker['metadata']['labels']['app.kubernetes.io/name']};{port['name']}"
    assert listed["labels"] == {cluster["target_label"]: cluster["replacement"]} == {"cluster": "production"}


def config_of(pod):
    """Expands the pod's variables and arguments as the kubelet does, and loads them."""
    fields, given = {"metadata.name": pod, "metadata.namespace": KUSTOMIZATION["namespace"]}, {}

    def expanded(text):
        return re.sub(r"\$\((\w+)\)", lambda name: given[name[1]], text)

    for entry in CONTAINER["env"]:
        value = entry.get("value") or fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
        given[entry["name"]] = expanded(value)
    verb, *arguments = map(expanded, CONTAINER["args"])
    options = root.get_command(click.Context(root), verb).make_context(verb, arguments).params
    return load(None, given, {name: options[name] for name in ("seeds", "advertise")})


@pytest.mark.parametrize("index", range(STATEFUL_SET["spec"]["replicas"]))
def test_the_configuration_of_each_pod_loads(index):
    """A pod advertises its own name, which is one of the seeds, and never starts with an id."""
    pod = f"{STATEFUL_SET['metadata']['name']}-{STATEFUL_SET['spec']['ordinals']['start'] + index}"

    config = config_of(pod)

    assert (config.node, config.init) == (0, False)
    assert config.advertise == config.seeds[index] == f"{pod}.{HEADLESS['metadata']['name']}.{DOMAIN}:7400"
    assert config.data_dir.parent == Path(MOUNTS["data"])
    assert Path(config.tls.key_file).parent == Path(MOUNTS["tls"])
    listening = [config.address, peer_address(config.address, config.peer_port), config.http_address]
    listening.append(f"0.0.0.0:{config.shared_port}")
    assert config.processes == 0, "auto"
    assert listening == [f"0.0.0.0:{port['containerPort']}" for port in CONTAINER["ports"]]
