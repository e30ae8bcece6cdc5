"""Writes and reads the data directories that need a cluster of their own, from 0.5.0 on.

    spread     four nodes on three hosts. Their node.json has the addresses that decided the first map, and
               their events have the addresses of their nodes.
    salvaged   one node after `node reset --salvage`, which still waits for its recovery

They are read at other addresses than they were written at, all on one host. They have no TLS, so none of
this may run inside `stored_cluster.secured`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import all_connected, command
from tests.release.stored_cluster import SMALL_FILES, SPLITS, Found, cut_log, placement_of
from tests.release.stored_features import connect, values

HOSTS: Final = {1: "127.0.0.1", 2: "127.0.0.1", 3: "127.0.0.2", 4: "127.0.0.3"}
"""In the order of the ids, the first host would have the majority of the first shard."""
NODES: Final = {"spread": len(HOSTS), "salvaged": 1}
FOLDERS: Final = [f"{name}/node-{node + 1}/data" for name, count in NODES.items() for node in range(count)]


class OnHosts(ProcessCluster):
    """Nodes may call the addresses in their data, so these are ports on which no test listens."""

    def address(self, node: int) -> str:
        return f"{HOSTS[node]}:{1940 + node}"

    def http(self, node: int) -> str:
        return f"{HOSTS[node]}:{1950 + node}"


def write(home: Path) -> None:
    """Creates FOLDERS."""
    with closing(_cluster(home, "spread", OnHosts)) as cluster:
        _start_with_keys(cluster)
        all_connected(cluster)
        eventually(lambda: _started_on(cluster, HOSTS[4]) == [4], "the event of the start names its host")
        for node in cluster.nodes.values():
            node.stop()  # which saves the events
    with closing(_cluster(home, "salvaged", OnHosts)) as cluster:
        _start_with_keys(cluster)
        cluster.close()
        data = cluster.home / "node-1/data"
        cut_log(data)
        command(cluster, f"node reset --data {data} --salvage --yes")


def _cluster(home: Path, name: str, kind: type[ProcessCluster] = ProcessCluster) -> ProcessCluster:
    return kind(home / name, nodes=NODES[name], splits=SPLITS, extra=SMALL_FILES)


def _start_with_keys(cluster: ProcessCluster) -> None:
    cluster.start(init=True)
    command(cluster, "plan pause --all")
    with connect(cluster, "default") as client:
        for key in ("a", "z", "last"):
            client.put(key, f"value of {key}")


def _started_on(cluster: ProcessCluster, host: str) -> list[int]:
    events = command(cluster, f"cluster events --kind node-started --node {host}")["events"]
    return [event["node"] for event in events]


@contextmanager
def _moved(stored: Path, name: str) -> Iterator[ProcessCluster]:
    """Nodes on free ports that have taken over the stored directories, and are not yet started."""
    with closing(_cluster(stored / "moved", name)) as cluster:
        for node in cluster.nodes:
            (stored / name / f"node-{node}/data").rename(cluster.home / f"node-{node}/data")
        yield cluster


def find_spread(stored: Path) -> Found:
    """A node starts only if it derives the first map with which its directory was created."""
    with _moved(stored, "spread") as cluster:
        cluster.start()
        all_connected(cluster)
        return {
            "shards": placement_of(cluster)["shards"],
            "keys": values(cluster, "default"),
            "started on the third host": _started_on(cluster, HOSTS[4]),
        }


def find_salvaged(stored: Path) -> Found:
    """Recovers the node, and returns its keys."""
    with _moved(stored, "salvaged") as cluster:
        cluster.nodes[1].start()
        eventually(lambda: command(cluster, "recover plan", None).get("plan"), "the node offers a recovery")
        command(cluster, f"recover apply {command(cluster, 'recover plan')['plan']}")
        return values(cluster, "default")
