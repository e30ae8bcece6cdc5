"""The decisions of the chart's Jobs.

`make test-deploy ENGINE=kubernetes` runs the same scripts against real servers.
"""

from __future__ import annotations

import importlib.util
import sys

import pytest

from tests.repo.chart import CHART

INSTALLED = "2027-01-01T12:00:00Z"
PODS = ("holdfast-1", "holdfast-2", "holdfast-3")


class World:
    """Three running, outdated pods. A command whose first two words are in `failing` fails."""

    def __init__(self, cluster):
        self.not_yet = cluster.NotYetError
        self.record, self.actions, self.failing = {}, [], set()
        container = {"env": [{"name": "HOLDFAST_CLUSTER_ID", "value": "holdfast"}]}
        self.objects = {
            "configmaps/holdfast-record": {"data": self.record},
            "configmaps/holdfast-bootstrap": {"metadata": {"creationTimestamp": INSTALLED}},
            "poddisruptionbudgets/holdfast": {"spec": {}},
            "statefulsets/holdfast": {
                "metadata": {"generation": 2},
                "spec": {"replicas": 3, "template": {"spec": {"containers": [container]}}},
                "status": {"observedGeneration": 2, "updateRevision": "new", "availableReplicas": 3},
            },
        }
        node = {"incarnation": "1", "state": "up", "standing": "serving", "draining": False}
        self.nodes = {name: node | {"host": cluster.host_of(name)} for name in PODS}
        for name in PODS:
            self.objects[f"persistentvolumeclaims/data-{name}"] = {
                "metadata": {"creationTimestamp": INSTALLED},
                "spec": {},
            }
        self.set_pods(*PODS)

    def set_pods(self, *names, ready=True, state="running", revision="old", uid="first", restarts=0):
        container = {"name": "node", "started": True, "restartCount": restarts, "state": {state: {}}}
        for name in names:
            self.objects[f"pods/{name}"] = {
                "metadata": {"name": name, "uid": uid, "labels": {"controller-revision-hash": revision}},
                "status": {
                    "conditions": [{"type": "Ready", "status": str(ready)}],
                    "containerStatuses": [container],
                },
            }

    def request(self, method, kind, name, body=None):
        if method == "PATCH":
            self.record.update(body["data"])
        elif method == "POST":
            self.actions.append(f"evict {body['metadata']['name']}")
        return self.objects.get(f"{kind}/{name}", {})

    def holdfast(self, *words, **options):
        if words[:2] in self.failing:
            raise self.not_yet("failed")
        if words[1] == "init":
            self.actions.append("init")
        elif words[1] != "list" and "--dry-run" not in words:
            self.actions.append(f"{words[1]} {words[2].partition('.')[0]}")
        return list(self.nodes.values())


def script(name):
    spec = importlib.util.spec_from_file_location(name, CHART / f"files/{name}.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setenv("NAMESPACE", "shop")
    monkeypatch.setenv("HOLDFAST_TLS_CERT", __file__)
    cluster = script("cluster")
    monkeypatch.setitem(sys.modules, "cluster", cluster)
    world = World(cluster)
    cluster.request, cluster.holdfast = world.request, world.holdfast
    return world


@pytest.mark.parametrize(
    ("change", "actions"), [({}, ["init"]), ({"uid": "second"}, []), ({"restarts": 1}, [])]
)
def test_a_bootstrap_with_an_unknown_outcome_is_repeated_only_in_the_same_container(world, change, actions):
    world.set_pods(*PODS, ready=False)
    world.failing.add(("cluster", "init"))
    with pytest.raises(world.not_yet):
        script("bootstrap").bootstrap()
    world.failing.clear()
    world.set_pods("holdfast-1", ready=False, **change)

    script("bootstrap").bootstrap()

    assert world.actions == actions


@pytest.mark.parametrize(
    "change",
    [
        {"metadata": {"creationTimestamp": "2026-06-01T12:00:00Z"}},
        {"spec": {"dataSourceRef": {"kind": "VolumeSnapshot"}}},
    ],
)
def test_an_older_or_restored_volume_prevents_the_bootstrap_even_without_a_record(world, change):
    world.set_pods(*PODS, ready=False)
    world.objects["persistentvolumeclaims/data-holdfast-2"].update(change)

    assert not script("bootstrap").bootstrap()
    assert world.actions == []


def test_a_pod_that_is_down_is_replaced_first_even_if_the_cluster_does_not_answer(world):
    world.set_pods("holdfast-2", ready=False, state="waiting")
    world.failing.add(("node", "list"))

    script("roll").replace_next()

    assert world.actions == ["evict holdfast-2"]


@pytest.mark.parametrize("ready", [True, False])
def test_a_running_pod_is_not_evicted_without_a_cordon(world, ready):
    world.set_pods("holdfast-3", ready=ready)
    world.failing.add(("node", "cordon"))

    with pytest.raises(world.not_yet):
        script("roll").replace_next()
    assert world.actions == []


@pytest.mark.parametrize(
    ("standing", "actions"),
    [("serving", ["cordon", "evict", "uncordon"]), ("cordoned", ["evict"]), ("draining", ["evict"])],
)
def test_a_resumed_roll_ends_its_own_cordon_but_not_that_of_an_operator(world, standing, actions):
    world.nodes["holdfast-3"]["standing"] = standing
    script("roll").replace_next()
    world.set_pods(*PODS, revision="new")

    assert not script("roll").replace_next()
    assert world.actions == [f"{action} holdfast-3" for action in actions]


def test_a_cluster_without_its_placement_group_may_be_upgraded_but_not_scaled_down(world):
    world.objects["statefulsets/holdfast"]["spec"]["replicas"] = 4
    for node in world.nodes.values():
        node["incarnation"] = None

    assert script("preflight").find_objection(4, "holdfast") == ""
    with pytest.raises(world.not_yet):
        script("preflight").find_objection(3, "holdfast")
