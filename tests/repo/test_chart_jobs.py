"""What the chart's Jobs decide, given the objects of a namespace.

`make test-deploy ENGINE=kubernetes` runs them against a real API server.
"""

from __future__ import annotations

import contextlib
import importlib
import itertools
import sys

import pytest

from tests.repo.chart import CHART


class Namespace:
    """The objects that the scripts see, by name, and the commands that they have run."""

    def __init__(self, cluster):
        self.objects, self.commands, self.refusal = {}, [], ""
        self._cluster, self._clock = cluster, itertools.count()

    def create(self, name, **parts):
        moment = f"{next(self._clock):04}"
        metadata = {"name": name, "uid": f"{name}-{moment}", "creationTimestamp": moment}
        metadata["labels"] = {"controller-revision-hash": "first"}
        self.objects[name] = {"metadata": metadata, "spec": {}, **parts}

    def install(self, *, started=True, seeds=3):
        """Like Kubernetes, it keeps the claims and the record of an earlier installation."""
        self.create("holdfast-bootstrap")
        for pod in self._cluster.SEEDS[:seeds]:
            self.create(pod, status={"containerStatuses": [{"name": "node", "started": started}]})
            if f"data-{pod}" not in self.objects:
                self.create(f"data-{pod}")

    def lose_claims(self):
        for pod in self._cluster.SEEDS:
            del self.objects[f"data-{pod}"]

    def request(self, method, _kind, name, body=None):
        if method == "PATCH":
            self.objects.setdefault(self._cluster.RECORD, {"data": {}})["data"] |= body["data"]
        return self.objects.pop(name) if method == "DELETE" else self.objects.get(name, {})

    def holdfast(self, *words, **_):
        self.commands.append(words[:2])
        if self.refusal:
            raise self._cluster.NotYetError(self.refusal)


@pytest.fixture
def namespace(monkeypatch):
    """Each step of a script is tried only once."""
    monkeypatch.syspath_prepend(CHART / "files")
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setenv("HOLDFAST_TLS_CERT", __file__)
    cluster = importlib.import_module("cluster")
    namespace = Namespace(cluster)
    monkeypatch.setattr(cluster, "request", namespace.request)
    monkeypatch.setattr(cluster, "holdfast", namespace.holdfast)
    monkeypatch.setattr(cluster, "start", lambda: None)
    monkeypatch.setattr(cluster, "retry", lambda step, _wait_s: step())
    yield namespace
    for script in (CHART / "files").glob("*.py"):
        sys.modules.pop(script.stem, None)


def bootstraps(namespace, **installation):
    namespace.install(**installation)
    namespace.commands.clear()
    bootstrap = importlib.import_module("bootstrap")
    with contextlib.suppress(bootstrap.NotYetError):
        bootstrap.main()
    return ("cluster", "init") in namespace.commands


@pytest.mark.parametrize("seeds", [3, 1], ids=["a secret is late", "the first pod is refused"])
def test_an_installation_in_which_no_node_started_does_not_count(namespace, seeds):
    assert not bootstraps(namespace, started=False, seeds=seeds)
    assert not bootstraps(namespace, started=False, seeds=seeds)
    assert bootstraps(namespace)


def test_an_unfinished_bootstrap_is_repeated_only_on_the_same_claims(namespace):
    namespace.refusal = "the certificate is signed by another CA"
    assert bootstraps(namespace)
    assert bootstraps(namespace)
    namespace.lose_claims()
    assert not bootstraps(namespace)


def test_a_cluster_that_has_existed_is_never_bootstrapped_again(namespace):
    assert bootstraps(namespace)
    assert not bootstraps(namespace)
    namespace.lose_claims()
    assert not bootstraps(namespace)


def test_claims_that_the_record_does_not_know_are_not_bootstrapped(namespace):
    """After a failed installation, someone brings back the claims of another cluster."""
    assert not bootstraps(namespace, started=False)
    namespace.create("data-holdfast-2")
    assert not bootstraps(namespace)


@pytest.mark.parametrize("has_existed", [False, True])
def test_the_bootstrap_replaces_outdated_pods_only_before_there_is_a_cluster(namespace, has_existed):
    bootstraps(namespace, started=has_existed)
    namespace.create("holdfast", status={"updateRevision": "corrected"})

    assert not bootstraps(namespace)
    assert ("holdfast-1" in namespace.objects) == has_existed


def test_a_copied_volume_is_not_bootstrapped(namespace):
    namespace.install()
    namespace.create("data-holdfast-3", spec={"dataSourceRef": {"kind": "VolumeSnapshot"}})

    assert not importlib.import_module("bootstrap").bootstrap()


@pytest.mark.parametrize(
    ("stored", "size", "class_name", "objection"),
    [
        ("1536Mi", "1.5Gi", "", ""),
        ("1181116006400m", "1.1Gi", "", ""),
        ("1500k", "1.5M", "", ""),
        ("10Gi", "20Gi", "", "storage.size is 20Gi"),
        ("10Gi", "10G", "", "storage.size is 10G"),
        ("10Gi", "10Gi", "fast", "storage.className is 'fast'"),
    ],
)
def test_the_preflight_refuses_exactly_the_storage_that_kubernetes_would(
    namespace, stored, size, class_name, objection
):
    spec = {
        "replicas": 3,
        "template": {"spec": {"containers": [{"env": []}]}},
        "volumeClaimTemplates": [{"spec": {"resources": {"requests": {"storage": stored}}}}],
    }
    namespace.create("holdfast", spec=spec, status={})

    found = importlib.import_module("preflight").find_objection(3, "holdfast", size, class_name)

    assert found.partition(",")[0] == objection
