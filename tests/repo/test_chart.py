"""The Helm chart renders valid objects, refuses bad values, and is the source of the plain manifests."""

from __future__ import annotations

import json
import re
import shutil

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
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
ON_ARM = {
    REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": [{"key": "arm", "operator": "Exists"}]}]},
}
AWAY_FROM_DATABASES = {"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": "postgres"}}}


def alerts_of(rules):
    return {rule["alert"]: rule for group in rules["groups"] for rule in group["rules"]}


def pods_of(found):
    """The template of every pod, by the name of its object."""
    specs = {name: each.get("spec", {}) for name, each in found.items()}
    specs |= {name: spec["jobTemplate"]["spec"] for name, spec in specs.items() if "jobTemplate" in spec}
    return {name: spec["template"] for name, spec in specs.items() if "template" in spec}


def source_of(pod, variable):
    """The ConfigMap or secret that holds the file which a variable names, and the file's key."""
    (container,) = pod["spec"]["containers"]
    folder, _, key = {each["name"]: each.get("value") for each in container["env"]}[variable].rpartition("/")
    name = {mount["mountPath"]: mount["name"] for mount in container["volumeMounts"]}[folder]
    (volume,) = (each for each in pod["spec"]["volumes"] if each["name"] == name)
    return volume["configMap"]["name"] if "configMap" in volume else volume["secret"]["secretName"], key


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
        "affinity": {"nodeAffinity": ON_ARM, "podAntiAffinity": {REQUIRED: [AWAY_FROM_DATABASES]}},
        "image": {"pullPolicy": "Always"},
        "imagePullSecrets": [{"name": "registry"}],
        "ipv6": True,
        "nodeSelector": {"pool": "cache"},
        "podAnnotations": {"team": "shop"},
        "priorityClassName": "high",
        "serviceAccount": {"create": True, "annotations": {"role": "backups"}},
        "storage": {"className": "fast"},
        "tolerations": [{"key": "cache", "operator": "Exists"}],
    }
    secrets = "--set=tls.caBundle.configMapName=trusted,tls.caBundle.key=all.pem,worker.tlsSecretName=issued"
    return by_name(chart.render(values, secrets, "--namespace=shop", chart=next(folder.iterdir())))


def test_the_chart_passes_helm_lint():
    assert "0 chart(s) failed" in chart.helm("lint", "--strict", chart.CHART)


def test_the_plain_manifests_are_rendered_from_the_chart():
    rendered = chart.plain_manifests()
    folder = ROOT / "deploy/kubernetes"

    assert {file: file.read_text() for file in rendered} == rendered, "run `make manifests`"
    assert set(folder.glob("*.yaml")) - set(rendered) == {folder / "kustomization.yaml"}


def test_the_immutable_fields_are_those_of_the_latest_releases_manifests(tmp_path):
    released.require(releases.LATEST)
    releases.unpack(releases.LATEST, tmp_path / "old", ["deploy"])
    files = set(tmp_path.glob("old/deploy/kubernetes/*.yaml")) - set(tmp_path.rglob("kustomization.yaml"))

    assert files
    for file in files:
        current = by_name((ROOT / "deploy/kubernetes" / file.name).read_text())
        for name, old in by_name(file.read_text()).items():
            assert immutable_fields(current[name]) == immutable_fields(old)


def test_the_chart_upgrades_a_release_with_that_releases_values(tmp_path):
    """Users copy the whole file of values. No object goes, and Kubernetes would accept each change."""
    released.require(releases.LATEST)
    releases.unpack(releases.LATEST, tmp_path / "old", ["deploy"])
    old_chart = tmp_path / "old" / chart_surface.CHART
    (tmp_path / "options.json").write_text(json.dumps(chart.EVERY_OPTION))
    values = (f"--values={old_chart}/values.yaml", f"--values={tmp_path}/options.json", "--no-hooks")

    old, current = (by_name(chart.render({}, *values, chart=each)) for each in (old_chart, chart.CHART))

    for name in old:
        assert immutable_fields(current[name]) == immutable_fields(old[name])


def test_the_chart_needs_none_of_the_values_that_a_release_lacked(tmp_path):
    """With --reuse-values, the defaults of the installed chart replace those of the new one."""
    released.require(releases.LATEST)
    releases.unpack(releases.LATEST, tmp_path / "old", ["deploy"])
    shutil.copytree(chart.CHART, tmp_path / "new")
    shutil.copy(tmp_path / "old" / chart_surface.CHART / "values.yaml", tmp_path / "new")

    assert chart.render(chart.EVERY_OPTION, chart=tmp_path / "new") == chart.render(chart.EVERY_OPTION)


def test_every_option_fits_the_schemas_and_follows_the_namespace(objects):
    for found in objects.values():
        assert ".holdfast.svc" not in str(found)
        if found["kind"] not in CUSTOM:
            assert kubernetes_validate.validate(found, "1.31", strict=True) == "1.31"


def test_the_chart_has_a_current_copy_of_the_rules_and_no_symbolic_link():
    """Flux leaves links out."""
    copied = chart.copied_rules()

    assert {file: file.read_text() for file in copied} == copied, "run `make manifests`"
    assert [file for file in chart.CHART.rglob("*") if file.is_symlink()] == []


def test_the_package_has_every_alert_with_the_label_of_the_route(objects):
    """test_alert_labels.py evaluates them."""
    alerts = alerts_of(objects["PrometheusRule/holdfast"]["spec"])

    assert list(alerts) == list(alerts_of(yaml.safe_load(chart.RULES.read_text())))
    for rule in alerts.values():
        assert "shop" in rule["labels"]["namespace"]
        assert set(re.findall(r"\bby\s*\((\w+)", rule["expr"])) <= {"kubernetes_namespace"}


@pytest.mark.parametrize("page", ["", "https://example.com/runbooks/"])
def test_a_link_to_a_runbook_is_absolute_or_absent(page):
    values = {
        "monitoring": {"labels": {"release": "ours"}, "prometheusRule": {"enabled": True, "runbookUrl": page}}
    }

    for name, rule in alerts_of(by_name(chart.render(values))["PrometheusRule/holdfast"]["spec"]).items():
        assert rule["annotations"].get("runbook_url") == (f"{page}#{name.lower()}" if page else None)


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
        ("tls.certManager.enabled=true,tls.certManager.issuerRef.name=ca", "caBundle.configMapName is empty"),
        ("monitoring.prometheusRule.enabled=true", "monitoring.labels is empty"),
        ("monitoring.serviceMonitor.enabled=true,processes=1", "monitoring.labels is empty"),
        ("monitoring.prometheusRule.runbookUrl=docs/operations/runbooks.md", "runbookUrl"),
        ("serviceAccount.annotations.role=backups", "would have no effect"),
        ("serviceAccount.create=true,serviceAccount.name=holdfast-roll", "one of the chart's Jobs"),
        ("clusterId=my cluster", "clusterId"),
        ("userId=0", "userId"),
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
    pods = pods_of(by_name(chart.render(chart.EVERY_OPTION | values))).values()

    assert {pod["metadata"]["labels"]["mesh"] for pod in pods} == {"no"}
    assert {pod["metadata"]["annotations"]["inject"] for pod in pods} == {"false"}
    assert {pod["spec"]["securityContext"].get("runAsUser") for pod in pods} == {user}


def test_a_parent_chart_can_leave_the_user_to_the_platform(tmp_path):
    shutil.copytree(chart.CHART, tmp_path / "charts/holdfast")
    (tmp_path / "Chart.yaml").write_text("{apiVersion: v2, name: parent, version: 1.0.0}")
    (tmp_path / "values.yaml").write_text("holdfast: {userId: platform}")

    pods = pods_of(by_name(chart.render({}, chart=tmp_path))).values()

    assert {pod["spec"]["securityContext"].get("runAsUser") for pod in pods} == {None}


def test_every_pod_and_monitor_trusts_the_bundle_of_cas(objects):
    pods = pods_of(objects)
    endpoints = objects["ServiceMonitor/holdfast"]["spec"]["endpoints"]

    assert {source_of(pod, "HOLDFAST_TLS_CA") for pod in pods.values()} == {("trusted", "all.pem")}
    assert source_of(pods["StatefulSet/holdfast"], "HOLDFAST_TLS_CA_FILE") == ("trusted", "all.pem")
    for endpoint in endpoints:
        assert endpoint["tlsConfig"]["ca"] == {"configMap": {"name": "trusted", "key": "all.pem"}}


def test_a_worker_can_take_its_certificate_from_a_tls_secret(objects):
    pods = pods_of(objects)

    assert source_of(pods["Deployment/holdfast-worker"], "HOLDFAST_TLS_KEY") == ("issued", "tls.key")
    assert source_of(pods["CronJob/holdfast-backup"], "HOLDFAST_TLS_KEY") == (
        "holdfast-backup-tls",
        "backup.key",
    )


def test_every_pod_gets_the_pull_policy_the_machines_and_an_account_that_exists(objects):
    for pod in pods_of(objects).values():
        assert pod["spec"]["containers"][0]["imagePullPolicy"] == "Always"
        assert pod["spec"]["affinity"]["nodeAffinity"] == ON_ARM
        assert f"ServiceAccount/{pod['spec']['serviceAccountName']}" in objects


def test_a_backup_with_a_cloud_identity_needs_no_secret_for_its_store():
    pods = pods_of(by_name(chart.render(chart.EVERY_OPTION, "--set=backup.storeSecretName=")))

    assert "envFrom" not in pods["CronJob/holdfast-backup"]["spec"]["containers"][0]


def test_the_workers_can_keep_their_version_while_the_nodes_are_upgraded():
    pods = pods_of(by_name(chart.render(chart.EVERY_OPTION, "--set=image.tag=new,worker.imageTag=old")))
    tags = {name: pod["spec"]["containers"][0]["image"].rpartition(":")[2] for name, pod in pods.items()}

    assert tags.pop("Deployment/holdfast-worker") == "old"
    assert set(tags.values()) == {"new"}


def test_the_users_anti_affinity_adds_to_that_of_the_nodes(objects):
    pods = pods_of(objects)
    users, own = pods.pop("StatefulSet/holdfast")["spec"]["affinity"]["podAntiAffinity"][REQUIRED]

    assert (users, own["topologyKey"]) == (AWAY_FROM_DATABASES, "kubernetes.io/hostname")
    assert not any("podAntiAffinity" in pod["spec"]["affinity"] for pod in pods.values())


def test_the_nodes_can_share_one_machine():
    nodes = by_name(chart.render({"separateMachines": "preferred"}))["StatefulSet/holdfast"]

    assert list(nodes["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"]) == [
        "preferredDuringSchedulingIgnoredDuringExecution"
    ]
