"""The Helm chart renders valid objects, refuses bad values, and is the source of the plain manifests."""

from __future__ import annotations

import json

import kubernetes_validate
import pytest
import yaml
from holdfast_chaos.cluster import releases

from tests.release import chart_surface, released
from tests.repo import chart
from tests.repo.chart import by_name
from tests.repo.sources import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not chart.HELM, reason="helm is not installed")]

NAME = "app.kubernetes.io/name"
# `make test-deploy ENGINE=kubernetes` validates these against their CRDs.
CUSTOM = {"Certificate", "PodMonitor", "PrometheusRule", "ServiceMonitor"}


def immutable_fields(found):
    names = (
        "selector",
        "serviceName",
        "ordinals",
        "podManagementPolicy",
        "volumeClaimTemplates",
        "clusterIP",
    )
    return {name: found.get("spec", {}).get(name) for name in names}


@pytest.fixture(scope="module")
def objects(tmp_path_factory):
    """From the packaged chart, with every option, in another namespace."""
    folder = tmp_path_factory.mktemp("chart")
    chart.helm("package", chart.CHART, "--destination", folder)
    values = chart.EVERY_OPTION | {
        "extraEnv": [{"name": "HOLDFAST_LOG_LEVEL", "value": "debug"}],
        "imagePullSecrets": [{"name": "registry"}],
        "ipv6": True,
        "nodeSelector": {"pool": "cache"},
        "podAnnotations": {"team": "shop"},
        "priorityClassName": "high",
        "storage": {"className": "fast"},
        "tolerations": [{"key": "cache", "operator": "Exists"}],
    }
    return by_name(chart.render(values, "--namespace=shop", chart=next(folder.iterdir())))


def test_the_chart_passes_helm_lint():
    assert "0 chart(s) failed" in chart.helm("lint", "--strict", chart.CHART)


def test_the_plain_manifests_are_rendered_from_the_chart():
    rendered = chart.plain_manifests()
    folder = ROOT / "deploy/kubernetes"

    assert {file: file.read_text() for file in rendered} == rendered, "run `make manifests`"
    assert set(folder.glob("*.yaml")) - set(rendered) == {folder / "kustomization.yaml"}


def test_the_immutable_fields_are_those_of_the_manifests_before_the_chart(tmp_path):
    released.require("0.5.0")
    releases.unpack("0.5.0", tmp_path / "old", ["deploy"])
    files = set(tmp_path.glob("old/deploy/kubernetes/*.yaml")) - set(tmp_path.rglob("kustomization.yaml"))

    assert files
    for file in files:
        current = by_name((ROOT / "deploy/kubernetes" / file.name).read_text())
        for name, old in by_name(file.read_text()).items():
            assert immutable_fields(current[name]) == immutable_fields(old)


def test_the_chart_upgrades_a_release_with_that_releases_values(tmp_path):
    """Users copy the whole file of values. No object goes, and Kubernetes would accept each change."""
    released.require("0.6.0")
    releases.unpack("0.6.0", tmp_path / "old", ["deploy"])
    old_chart = tmp_path / "old" / chart_surface.CHART
    (tmp_path / "options.json").write_text(json.dumps(chart.EVERY_OPTION))
    values = (f"--values={old_chart}/values.yaml", f"--values={tmp_path}/options.json", "--no-hooks")

    old, current = (by_name(chart.render({}, *values, chart=each)) for each in (old_chart, chart.CHART))

    for name in old:
        assert immutable_fields(current[name]) == immutable_fields(old[name])


def test_every_option_fits_the_schemas_and_follows_the_namespace(objects):
    for found in objects.values():
        assert ".holdfast.svc" not in str(found)
        if found["kind"] not in CUSTOM:
            assert kubernetes_validate.validate(found, "1.31", strict=True) == "1.31"


def test_the_package_has_the_alert_rules(objects):
    rules = yaml.safe_load((ROOT / "deploy/prometheus-rules.yaml").read_text())

    assert objects["PrometheusRule/holdfast"]["spec"] == rules


def test_the_service_monitor_scrapes_every_process(objects):
    ports = {port["name"]: port["port"] for port in objects["Service/holdfast-nodes"]["spec"]["ports"]}
    endpoints = objects["ServiceMonitor/holdfast"]["spec"]["endpoints"]

    assert [ports[endpoint["port"]] for endpoint in endpoints] == [7500, 7501]


def test_without_peers_the_network_policy_admits_exactly_the_pods_of_the_chart(objects):
    policy = by_name(chart.render({"networkPolicy": {"enabled": True, "clients": []}}))[
        "NetworkPolicy/holdfast"
    ]
    (nodes,), (clients,) = (rule["from"] for rule in policy["spec"]["ingress"])
    workloads = [
        each["spec"].get("jobTemplate", each)
        for each in objects.values()
        if each["kind"] in ("Job", "CronJob", "Deployment")
    ]

    assert nodes["podSelector"] == objects["StatefulSet/holdfast"]["spec"]["selector"]
    assert set(clients["podSelector"]["matchExpressions"][0]["values"]) == {
        each["spec"]["template"]["metadata"]["labels"][NAME] for each in workloads
    }


def test_an_installation_for_a_restore_neither_bootstraps_nor_waits():
    found = by_name(chart.render({"bootstrap": {"enabled": False}}))

    assert "Job/holdfast-bootstrap" not in found
    assert (
        found["Job/holdfast-roll"]["metadata"]["annotations"]["helm.sh/hook"] == "post-upgrade,post-rollback"
    )


@pytest.mark.parametrize(
    ("setting", "reason"),
    [
        ("replicaCount=5", "replicaCount"),
        ("bootstrap.enable=false", "enable"),
        ("replicas=2", "replicas"),
        ("processes=17", "processes"),
        ("resources.limits.memory=null", "memory"),
        ("resources.limits.memory=2048m", "memory"),
        ("networkPolicy.clients[0].podSelector.app=shop", "app"),
        ("extraEnv[0].name=HOLDFAST_DATA_DIR", "extraEnv sets HOLDFAST_DATA_DIR"),
        ("monitoring.serviceMonitor.enabled=true", "processes is auto"),
        (
            "monitoring.serviceMonitor.enabled=true,processes=1,networkPolicy.enabled=true",
            "block every scrape",
        ),
        ("tls.certManager.enabled=true", "issuerRef.name is empty"),
        ("backup.enabled=true", "backup.location is empty"),
        ("backup.location=/var/backups", "location"),
    ],
)
def test_unsafe_and_misspelt_values_are_refused(setting, reason):
    with pytest.raises(chart.HelmError, match=reason):
        chart.render({}, "--set", setting)


def test_every_namespaced_object_names_its_namespace(objects):
    """Otherwise, applying the output of `helm template` would scatter the objects."""
    namespaced = [each for each in objects.values() if not each["kind"].startswith("Cluster")]

    assert {each["metadata"].get("namespace") for each in namespaced} == {"shop"}


@pytest.mark.parametrize("user", [None, 1000680000])
def test_every_pod_gets_the_labels_annotations_and_user(user):
    values = {"podLabels": {"mesh": "no"}, "podAnnotations": {"inject": "false"}, "userId": user}
    specs = [each.get("spec", {}) for each in by_name(chart.render(chart.EVERY_OPTION | values)).values()]
    specs += [spec["jobTemplate"]["spec"] for spec in specs if "jobTemplate" in spec]
    pods = [spec["template"] for spec in specs if "template" in spec]

    assert {pod["metadata"]["labels"]["mesh"] for pod in pods} == {"no"}
    assert {pod["metadata"]["annotations"]["inject"] for pod in pods} == {"false"}
    assert {pod["spec"]["securityContext"].get("runAsUser") for pod in pods} == {user}
