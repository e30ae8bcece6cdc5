"""The queries of the Grafana dashboards and the alert rules, in a real Prometheus that scrapes two clusters.

`blue` has three nodes and a worker. `green` has one node, the same namespace, and is the source of a mirror.
"""

from __future__ import annotations

import json
import math
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress

import holdfast
import httpx
import pytest
import yaml
from holdfast import HoldfastError
from holdfast_chaos.cluster.layout import free_ports

from tests.integration.process_cluster import ROOT, ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.integration.workers import EAGER_WORKER

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("prometheus") is None, reason="prometheus is not installed"),
]

DASHBOARDS = {f.stem: json.loads(f.read_text()) for f in (ROOT / "deploy/grafana/dashboards").iterdir()}
QUERIES = {
    (name, panel["title"], target["legendFormat"]): target["expr"]
    for name, dashboard in DASHBOARDS.items()
    for panel in dashboard["panels"]
    for target in panel.get("targets", ())
}
KUBERNETES = {"namespace": "holdfast", "node": "machine", "service": "holdfast-nodes", "endpoint": "http"}
"""Labels that service discovery gives to targets. The first two clash with ours."""
LIMITS = "--max-bytes 100MiB --max-keys 10k --max-rate 100k --max-bandwidth 100MiB --max-watches 100"
KEYS, HITS, MISSES, DEVICES = 120, 90, 30, 7


def becomes(measure, wanted):
    """As `eventually`, but a failure shows the difference."""
    with suppress(AssertionError):
        eventually(lambda: measure() == wanted, "")
    assert measure() == wanted


class Site:
    """The clusters, and the Prometheus that scrapes them."""

    def __init__(self, home, stack):
        self.home, self.stack = home, stack
        self.blue = stack.enter_context(closing(ProcessCluster(home / "blue")))
        self.green = stack.enter_context(closing(ProcessCluster(home / "green", nodes=1)))
        self.address, self.worker = (f"127.0.0.1:{port}" for port in free_ports(2))
        self.http = stack.enter_context(httpx.Client(trust_env=False, timeout=60))

    def start(self):
        """Prometheus goes first, because it takes five seconds to find its targets."""
        nodes = [
            {"targets": [node.http], "labels": {"cluster": name, "pod": str(node.number), **KUBERNETES}}
            for name, cluster in (("blue", self.blue), ("green", self.green))
            for node in cluster.nodes.values()
        ]
        workers = [{"targets": [self.worker], "labels": {"cluster": "blue", **KUBERNETES}}]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(ROOT / "deploy/prometheus-rules.yaml")],
            "scrape_configs": [
                {"job_name": "holdfast", "honor_labels": True, "static_configs": nodes},
                {"job_name": "holdfast-worker", "honor_labels": True, "static_configs": workers},
            ],
        }
        (self.home / "prometheus.yml").write_text(yaml.safe_dump(config))
        flags = f"--config.file=prometheus.yml --storage.tsdb.path=tsdb --web.listen-address={self.address}"
        self.spawn("prometheus", *flags.split())
        self.green.nodes[1].start(init=True)
        self.blue.start(init=True)
        self.green.wait_ready()

    def spawn(self, *words):
        process = self.stack.enter_context(subprocess.Popen(words, cwd=self.home))
        self.stack.callback(process.kill)

    def client(self, namespace, cluster=None):
        endpoints = (cluster or self.blue).endpoints
        return holdfast.connect_blocking(endpoints, namespace=namespace, timeout_s=60)

    def ask(self, path, **parameters):
        """The data of an answer of Prometheus, with the variables filled in as by Grafana."""
        for name, value in (("$cluster", "blue"), ("$namespace", "shop"), ("$__rate_interval", "5m")):
            parameters = {key: text.replace(name, value) for key, text in parameters.items()}
        answer = self.http.get(f"http://{self.address}/api/v1/{path}", params=parameters)
        assert answer.is_success, answer.text
        return answer.json()["data"]

    def series(self, query, legend=""):
        """The present values, by the names that Grafana would give them."""
        found = self.ask("query", query=query)["result"]
        named = {
            re.sub(r"{{(\w+)}}", lambda label, row=row: row["metric"].get(label[1], ""), legend): row
            for row in found
        }
        assert len(named) == len(found), f"series of one name: {query}"
        return {name: float(row["value"][1]) for name, row in named.items()}

    def totals(self, dashboard, title):
        """What a panel shows, with each rate replaced by its counter. So it is exact, whatever the timing."""
        shown = {}
        for (*panel, legend), query in QUERIES.items():
            if panel == [dashboard, title]:
                shown |= self.series(re.sub(r"rate\((\S+{.*?})\[\$__rate_interval]\)", r"\1", query), legend)
        return shown

    def shows(self, wanted):
        """Waits until the panels have these totals."""
        becomes(lambda: {panel: self.totals(*panel) for panel in wanted}, wanted)

    def await_scrapes(self):
        """Waits until each node that runs has been scraped from now on."""
        query = f'count(timestamp(up{{job="holdfast"}}) > {time.time()} and up == 1)'
        running = sum(n.is_running() for cluster in (self.blue, self.green) for n in cluster.nodes.values())

        def is_scraped():
            with suppress(httpx.ConnectError, AssertionError):  # Prometheus is starting
                return self.series(query) == {"": running}

        eventually(is_scraped, "a scrape of every node")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The tests build on each other: a counted load, then everything else that is shown, then a fault."""
    with ExitStack() as stack:
        made = Site(tmp_path_factory.mktemp("dashboards"), stack)
        made.start()
        command(made.blue, "plan pause --all")  # it would merge the small shards, and split the full ones
        command(made.green, "namespace set default --replicas 1")
        command(made.blue, f"namespace create shop --cut key-040 --cut key-080 {LIMITS}")
        command(made.blue, "namespace create fleet --noevict")
        command(made.green, "namespace create shop --replicas 1")
        with made.client("shop", made.green) as client:
            client.put("of-another-cluster", "x")
        yield made


def test_the_figures_equal_a_counted_load(site):
    """Neither replicas, nor forwarding, nor another cluster or namespace add to them."""
    with site.client("shop") as client:
        client.put_many({f"key-{n:03}": "value" for n in range(KEYS)})
        client.get_many([f"key-{n:03}" for n in range(KEYS - HITS, KEYS + MISSES)])
    with site.client("default") as client:
        client.put("of-another-namespace", "x")
    site.await_scrapes()

    reads, size = HITS + MISSES, KEYS * (len("key-000") + len("value") + 64)
    site.shows({
        ("cluster", "Nodes up"): {"Nodes up": 3},
        ("cluster", "Nodes down"): {"Nodes down": 0},
        ("cluster", "Shards"): {"Shards": 5},
        ("cluster", "Shards without a majority"): {"Shards without a majority": 0},
        ("cluster", "Keys"): {"Keys": KEYS + 1},
        ("cluster", "Operations"): {"read": reads, "write": KEYS + 1},
        ("namespace", "Reads"): {"Reads": reads},
        ("namespace", "Writes"): {"Writes": KEYS},
        ("namespace", "Hit ratio"): {"Hit ratio": HITS / reads},
        ("namespace", "Hits and misses"): {"hits": HITS, "misses": MISSES},
        ("namespace", "Keys"): {"Keys": KEYS},
        ("namespace", "Size and budget"): {"size": size, "budget": 100 << 20},
        ("fleets", "Workers ready"): {"Workers ready": 0},
        ("fleets", "Jobs running"): {"Jobs running": 0},
    })  # fmt: skip
    assert sum(site.totals("cluster", "Leaders").values()) == 5
    assert site.totals("namespace", "Use of limits")["keys"] == KEYS / 10_000


def test_calls_of_devices_and_items_of_jobs_count_once(site):
    """With a worker that stores the devices in a database, and mirrors a namespace."""
    options = ["--endpoints", site.blue.endpoints, "--http", site.worker, "--database", "sqlite:///rows.db"]
    options += ["-n", "*"]
    (site.home / "rows.db").touch()
    site.spawn(
        sys.executable, "-c", EAGER_WORKER, "worker", *options, "--cluster", f"green={site.green.endpoints}"
    )
    command(site.green, "namespace create copied --replicas 1")
    command(site.blue, f"mirror create copied --from {site.green.endpoints} --destination green")
    command(site.blue, "write-behind create rows -n fleet --devices --table devices --create-table --no-copy")
    command(site.blue, "consumer create audit -n fleet")
    with site.client("fleet") as client:
        for number in range(DEVICES):
            client.devices.update(f"lamp-{number}", {"on": True})

    site.shows({
        ("fleets", "Calls"): {"Devices/Update": DEVICES},
        ("fleets", "Workers ready"): {"Workers ready": 1},
        ("fleets", "Jobs running"): {"Jobs running": 2},
        ("fleets", "Jobs without a worker"): {"Jobs without a worker": 0},
    })  # fmt: skip
    eventually(lambda: site.totals("fleets", "Items").get("fleet/rows") == DEVICES, "a row for each device")
    eventually(
        lambda: site.totals("fleets", "Waiting changes").get("fleet/audit") == DEVICES, "as many changes"
    )


def test_a_full_cache_raises_no_alert_but_a_full_store_does(site):
    """Nor does anything else in these healthy clusters begin to raise one."""
    for name, option in (("cache", ""), ("store", "--noevict")):
        command(site.blue, f"namespace create {name} --budget 1MiB {option}")
        with site.client(name) as client, suppress(HoldfastError):
            for number in range(25):
                client.put(str(number), bytes(50_000), ttl_ms=3_600_000)
    command(site.blue, f"backup create {site.home / 'backups'}")
    (store,) = command(site.blue, "shard list -n store")
    # These depend on the machine, or wait for hours for what has not happened yet.
    ignored = "Holdfast(SlowSync|CpuHigh|LoopStalls|MemoryNearlyFull|ReplicasNotCompared|BackupMissing)"
    query = f'ALERTS{{alertname!~"{ignored}", kind!~"planner-paused|unchecked|link-broken"}}'

    def alerts():
        """A new namespace has pending alerts of its own until its leader has been scraped."""
        found = [row["metric"] for row in site.ask("query", query=query)["result"]]
        return [(labels["alertname"], labels["cluster"], labels.get("shard")) for labels in found]

    becomes(alerts, [("HoldfastShardNearlyFull", "blue", str(store["group"]))])


def test_every_query_gives_numbers(site):
    """As it is, with its rates. A refusal and an alert exist only after a queue has overflowed."""
    command(site.blue, "consumer create small -n shop --prefix large --queue-size 1MiB")
    waiting = dict(QUERIES)

    def overflow():
        for number in range(100):
            shop.put(f"large-{number}", bytes(300_000))

    def without_numbers():
        shop.put("key-000", "value")
        shop.get("key-000")
        fleet.devices.sync("lamp-0")
        for (name, title, legend), query in list(waiting.items()):
            if any(map(math.isfinite, site.series(query, legend).values())):
                del waiting[name, title, legend]
        return list(waiting)

    with site.client("shop") as shop, site.client("fleet") as fleet:
        with pytest.raises(HoldfastError):
            overflow()
        becomes(without_numbers, [])


def test_the_variables_offer_the_clusters_and_their_namespaces(site):
    """By the request that Grafana makes for `label_values`."""
    offered = {}
    for variable in DASHBOARDS["namespace"]["templating"]["list"]:
        if variable["type"] == "query":
            series, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
            offered[label] = site.ask(f"label/{label}/values", **{"match[]": series})

    assert offered["cluster"] == ["blue", "green"]
    assert {"default", "fleet", "shop"} <= set(offered["namespace"])


def test_a_lost_majority_shows(site):
    """Every shard counts but one that has its only replica on the last node. No sum of leaders is shown."""
    shards = sum(shard["replicas"] != [1] for shard in command(site.blue, "shard list"))
    site.blue.nodes[2].kill()
    site.blue.nodes[3].kill()

    site.shows({
        ("cluster", "Nodes up"): {"Nodes up": 1},
        ("cluster", "Nodes down"): {"Nodes down": 2},
        ("cluster", "Shards without a majority"): {"Shards without a majority": shards},
        ("cluster", "Keys"): {},
        ("namespace", "Size"): {},
        ("fleets", "Waiting changes"): {},
        ("fleets", "Jobs without a worker"): {},
        ("fleets", "Jobs running"): {},
    })  # fmt: skip
