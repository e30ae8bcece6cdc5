"""A node with devices and keys, for the tests and measurements of their pages."""

import base64
import json
import re
import urllib.request
from urllib.parse import quote

from tests.console.cluster import WebCluster


class FleetNode(WebCluster):
    """One node and a worker, with the hashed namespaces fleet and cache."""

    def __init__(self, home):
        super().__init__(home, nodes=1)

    def start(self, *, init=False):
        super().start(init=init)
        if init:
            self.background("worker")
            self.run("namespace create fleet --hashed --noevict --shards 2 --replicas 1")
            self.run("namespace create cache --hashed --shards 2 --replicas 1")

    def call(self, method, **request):
        address = f"http://{self.address(1)}/holdfast.v1.{method}"
        headers = {"Content-Type": "application/json", "Connect-Timeout-Ms": "30000"}
        with urllib.request.urlopen(
            urllib.request.Request(address, json.dumps(request).encode(), headers)
        ) as reply:
            return json.load(reply)

    def update(self, device, **sections):
        patches = {name: json.dumps(patch) for name, patch in sections.items()}
        self.call("Devices/Update", namespace="fleet", device=device, **patches)

    def apply(self, *groups):
        """Gives groups their values at once. Returns the names of the rollouts."""
        given = [{**group, "values": json.dumps(group["values"])} for group in groups]
        answer = self.call("Groups/Apply", namespace="fleet", groups=given, stages={"canaryPercent": 100})
        return [each["rollout"]["name"] for each in answer["differences"]]

    def group(self, name):
        return self.call("Groups/Get", namespace="fleet", name=name)["group"]

    def synced(self, device):
        """The settings that the device runs after a sync."""
        return json.loads(self.call("Devices/Sync", namespace="fleet", device=device)["patch"])

    def document(self, device):
        return self.call("Devices/Get", namespace="fleet", device=device)["document"]

    def desired(self, device):
        return json.loads(self.document(device)["desired"]["json"])

    def put(self, key, value, namespace="cache", **options):
        put = {"value": b64(value), **options}
        self.call("Cache/Put", key={"namespace": namespace, "key": b64(key)}, put=put)

    def gets(self, namespace):
        """Hits and misses."""
        metrics = self.nodes[1].ask("/metrics")[1]
        pattern = rf'^holdfast_namespace_(?:hits|misses)\w*{{namespace="{namespace}"}} (\S+)'
        counts = re.findall(pattern, metrics, re.MULTILINE)
        assert len(counts) == 2
        return sum(map(float, counts))

    def device_url(self, name):
        return self.url(f"devices?namespace=fleet&device={quote(name)}")


def b64(data):
    return base64.b64encode(data).decode()
