"""What commands, SDK and metrics say about a cluster that falls apart: the truth, or that they do not know.

The cluster goes through SCENES in their order. `near` and `far` have one replica each, on different nodes,
and stand for the shards of a larger cluster. The node of `near` survives. `default` is on all three.
"""

from __future__ import annotations

import json
import shlex
from contextlib import suppress

import pytest
from click.testing import CliRunner
from holdfast.v1 import cluster_pb2, cluster_pb2_grpc
from holdfast_cli.app import root
from prometheus_client.parser import text_string_to_metric_families

from tests.certificates import variables
from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import secured

pytestmark = pytest.mark.slow

KEYS = {"near": 50, "far": 30, "default": 20}


class Site:
    """The cluster, and the ways to read it. All ask the node of `near`."""

    def __init__(self, cluster):
        self.cluster, self.scene = cluster, 0
        cluster.run("plan pause --all")
        for name in ("near", "far"):
            cluster.run(f"namespace create {name} --noevict --replicas 1")
        self.near, self.far = (
            self.cluster.run(f"shard list -n {n}")[0]["replicas"][0] for n in ("near", "far")
        )
        (self.third,) = cluster.nodes.keys() - {self.near, self.far}
        cluster.run(f"node cordon {self.third} --for 1h")
        self.narrow = cluster.user("ann", "read -n near --prefix k/1")
        for name, count in KEYS.items():
            cluster.run(f"consumer create rows --stores -n {name}")
            with cluster.connect(cluster.token, namespace=name) as client:
                client.put_many({f"k/{number}": "x" for number in range(count)})

    def lose_a_node(self):
        self.cluster.nodes[self.far].kill()

    def lose_the_majority(self):
        self.cluster.nodes[self.third].kill()

    def restart_alone(self):
        survivor = self.cluster.nodes[self.near]
        survivor.kill()
        survivor.start()
        eventually(lambda: self.run("shard list").exit_code == 0, "it answers")

    def recover(self):
        plan = self.json("recover plan")["plan"]
        self.status()  # the node shares this for a second
        self.json(f"recover apply {plan} --confirm-off {self.far},{self.third}")
        self.first_health = self.health()

    def accept_one_replica(self):
        self.json("namespace set default --replicas 1")

    def run(self, line, token=None):
        given = {"HOLDFAST_TOKEN": token or self.cluster.token, **variables(self.cluster.tls._asdict())}
        words = ["--endpoints", self.cluster.address(self.near), "--timeout", "20s", *shlex.split(line)]
        return CliRunner().invoke(root, words, env=given, catch_exceptions=False)

    def json(self, line, token=None):
        done = self.run(f"{line} -o json", token)
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def waiting(self, namespace, token=None):
        return self.json(f"consumer list -n {namespace}", token)[0]["backlog"]["keys"]

    def backlog(self, namespace):
        with self.cluster.connect(self.cluster.token, namespace=namespace) as client:
            return set(client.changes.list()[0].backlog)

    def keys(self, line, name="namespace"):
        return {row[name]: row["keys"] for row in self.json(line)}

    def node(self, number, *fields):
        shown = self.json(f"node show {number}")
        return [shown[name] for name in fields]

    def health(self):
        """The exit code, the verdict, and the kinds of findings."""
        done = self.run("cluster health -o json")
        assert done.stdout, done.stderr
        found = json.loads(done.stdout)
        kinds = {finding["kind"] for finding in found["findings"]} - {"memory-high"}  # of the machine
        kinds.discard("planner-paused")  # by this test
        return done.exit_code, found["healthy"], kinds

    def status(self):
        """By namespace, as the console gets them: its state, its keys, and what waits."""
        with self.cluster.nodes[self.near].channel() as channel:
            answer = cluster_pb2_grpc.ClusterStub(channel).GetStatus(
                cluster_pb2.GetStatusRequest(), metadata=[("authorization", f"Bearer {self.cluster.token}")]
            )
        return {
            space.name: (
                cluster_pb2.ShardStatus.State.Name(each.state).removeprefix("STATE_"),
                None if space.uncounted_shards else space.keys,
                space.consumers[0].figures.keys if space.consumers[0].HasField("figures") else None,
            )
            for each in answer.namespaces
            for space in [each.namespace]
        }

    def metric(self, name):
        """The sums over the running nodes, by namespace."""
        sums = {}
        for node in (node for node in self.cluster.nodes.values() if node.is_running()):
            for family in text_string_to_metric_families(node.ask("/metrics", self.cluster.token)[1]):
                for sample in family.samples if family.name == f"holdfast_{name}" else ():
                    label = sample.labels.get("namespace")
                    sums[label] = sums.get(label, 0) + sample.value
        return sums

    def backup_warnings(self):
        return " ".join(self.json(f"backup create {self.cluster.home}/backups -n near")["warnings"])


NONE = dict.fromkeys(KEYS)
LOST = ("UNAVAILABLE", None, None)
SCENES = {
    None: {
        "consumer": (lambda s: s.waiting("far"), 30),
        "consumer, narrow rights": (lambda s: s.waiting("near", s.narrow), None),
        "namespaces": (lambda s: s.keys("namespace list", "name"), KEYS),
        "shards": (lambda s: s.keys("shard list"), KEYS),
        "node": (lambda s: s.node(s.third, "standing", "memory_full"), ["cordoned", False]),
        "metric": (lambda s: s.metric("queue_keys"), KEYS),
        "health": (Site.health, (0, True, set())),
        "health as text": (lambda s: "2 with too few replicas" in s.run("cluster health").stdout, True),
    },
    Site.lose_a_node: {
        "consumer without a leader": (lambda s: s.waiting("far"), None),
        "consumer with one": (lambda s: s.waiting("default"), 20),
        "consumer as text": (lambda s: "not known" in s.run("consumer list -n far").stderr, True),
        "sdk": (lambda s: s.backlog("far"), {None}),
        "namespaces": (lambda s: s.keys("namespace list", "name"), KEYS | {"far": None}),
        "shards": (lambda s: s.keys("shard list"), KEYS | {"far": None}),
        "node": (
            lambda s: s.node(s.far, "busy_percent", "memory_full", "clock_offset_ms", "bytes"),
            [None] * 4,
        ),
        "planner": (lambda s: "are not known" in str(s.json("plan explain")["idle"]), True),
        "status": (Site.status, {"near": ("HEALTHY", 50, 50), "far": LOST, "default": ("DEGRADED", 20, 20)}),
        "metric": (lambda s: s.metric("queue_keys"), {"near": 50, "default": 20}),
        "led shards": (lambda s: s.metric("namespace_led_shards"), {"near": 1, "far": 0, "default": 1}),
        "health": (Site.health, (1, False, {"node-down", "no-majority"})),
    },
    Site.lose_the_majority: {
        "consumer": (lambda s: s.waiting("near"), None),
        "namespace": (lambda s: s.json("namespace show near")["consumers"][0]["backlog"]["keys"], None),
        "namespaces": (lambda s: s.keys("namespace list", "name"), NONE),
        "shards": (lambda s: s.keys("shard list"), NONE | {"near": 50}),
        "node": (lambda s: s.node(s.third, "standing", "draining", "weight", "leaders"), [None] * 4),
        "status": (Site.status, {"near": ("HEALTHY", 50, None), "far": LOST, "default": LOST}),
        "metric": (lambda s: s.metric("namespace_keys"), {"near": 50}),
        "clock": (lambda s: s.metric("clock_offset_seconds"), {}),
        "backup": (lambda s: "an unknown number of changes" in s.backup_warnings(), True),
    },
    Site.restart_alone: {
        "shards": (lambda s: s.keys("shard list"), NONE | {"near": 50}),
        "node": (lambda s: s.node(s.far, "insecure", "pid"), [None, None]),
        "health": (Site.health, (1, False, {"node-down", "no-majority", "unchecked", "access"})),
    },
    Site.recover: {
        "health": (Site.health, (1, False, {"no-redundancy"})),
        "health at once": (lambda s: "no-redundancy" in s.first_health[2], True),
        "check": (lambda s: "only 1 of 3 replicas" in s.run("cluster check").stderr, True),
        "status": (lambda s: s.status()["default"], ("DEGRADED", 20, 20)),
    },
    Site.accept_one_replica: {"health": (Site.health, (0, True, set()))},
}
ROWS = [
    pytest.param(number, *row, id=f"{step.__name__ if step else 'whole'}: {name}")
    for number, (step, rows) in enumerate(SCENES.items())
    for name, row in rows.items()
]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("degraded")) as cluster:
        yield Site(cluster)


@pytest.mark.parametrize(("scene", "read", "wanted"), ROWS)
def test_reported_stats_are_either_correct_or_marked_unknown(site, scene, read, wanted):
    """Nodes need some seconds to notice a change, and may refuse a command meanwhile."""
    for step in list(SCENES)[site.scene + 1 : scene + 1]:
        step(site)
        site.scene += 1
    seen = []

    def is_wanted():
        try:
            seen.append(read(site))
        except AssertionError as failure:
            seen.append(failure)
        return seen[-1] == wanted

    with suppress(AssertionError):
        eventually(is_wanted, "")
    assert seen[-1] == wanted
