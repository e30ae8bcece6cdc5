"""Creates data directories with the nodes of a release: `python -m tests.release.store VERSION`.

It writes three files into stored/, and never overwrites them:

    VERSION.tar.xz          three data directories after kill -9 of all nodes, that of the mirrors' source,
                            the databases of jobs, and those of stored_directories.py
    VERSION.backup.tar.xz   a backup from just before
    VERSION.json            the data that the release itself reads from the directories, and after a restore

It needs Mosquitto.
"""

from __future__ import annotations

import asyncio
import sys
import tarfile
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

import holdfast
from holdfast.types import Mark, MarkKind
from holdfast.v1 import placement_pb2 as pb
from holdfast_cli.data.watch import write_points
from holdfast_cli.tools.dev.mosquitto import Mosquitto

from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import ProcessCluster, eventually, verified
from tests.integration.secured_cluster import all_connected, command
from tests.release import (
    released,
    stored_directories,
    stored_features,
    stored_level_5,
    stored_level_6,
    stored_level_7,
    stored_level_8,
    stored_services,
)
from tests.release.record import as_text
from tests.release.stored_cluster import (
    NAMESPACES,
    STORED,
    WITHIN_S,
    Found,
    find,
    part_of,
    restored,
    secured,
    write,
)
from tests.release.working import other_cluster

KIB = 1024
LEDGER = pb.Namespace(name="ledger", eviction=pb.Namespace.EVICTION_NOEVICT, replicas=2, strict_ttl=True)
FLEET = pb.Namespace(name="fleet", unit_parts=1, hashed=True)
SMALL = pb.Namespace(name="small", budget_bytes=KIB * KIB)


class Writer:
    """Fills the cluster and keeps what a program would save for its next run."""

    def __init__(self, cluster: ProcessCluster, placement: Placement) -> None:
        self._cluster = cluster
        self._placement = placement
        self.saved: Found = {"tokens": [], "points": [], "last": {}, "resume": ""}

    async def run(self) -> None:
        """Writes before, between and after splits, merges and moves."""
        for namespace, shards in ((LEDGER, 1), (FLEET, 2), (SMALL, 1)):
            request = pb.CreateNamespaceRequest(namespace=namespace, shards=shards)
            await asyncio.to_thread(self._placement.patiently, "CreateNamespace", request)
        labels = pb.SetNodeRequest(node=3, weight=50, set_labels={"disk": "ssd"})
        await asyncio.to_thread(self._placement.patiently, "SetNode", labels)
        for name in NAMESPACES:
            await write(self._cluster.endpoints, name, "first")
            await self._save(name)
            # The changes after the saved watch points include splits, merges and moves.
            await write(self._cluster.endpoints, name, "second")
        await asyncio.to_thread(self._reshape)
        for name in NAMESPACES:
            await write(self._cluster.endpoints, name, "third")
            await self._save(name)
            await self._end(name)

    async def _save(self, name: str) -> None:
        """What a program saves for its next run: the session token and the watch points."""
        shards = sum(shard.namespace == name for shard in await asyncio.to_thread(self._placement.shards))
        async with (
            asyncio.timeout(WITHIN_S),
            holdfast.connect(self._cluster.endpoints, namespace=name) as client,
            client.watch(or_snapshot=True) as watch,
        ):
            async for item in watch:
                shards -= isinstance(item, Mark) and item.kind is MarkKind.CAUGHT_UP
                if not shards:
                    break
            await anext(client.scan())
            points = [[p.group, p.revision, p.start.hex(), p.end.hex()] for p in watch.points]
            self.saved["points"].append([name, points])
            if name == "default":  # as `holdfast watch --resume FILE` stores them
                with tempfile.TemporaryDirectory() as folder:
                    write_points(Path(folder) / "resume", watch.points, "all keys in default")
                    self.saved["resume"] = (Path(folder) / "resume").read_text()
            self.saved["tokens"].append([name, client.token.hex()])

    async def _end(self, name: str) -> None:
        """Writes a last key to every shard, so that a reader knows where its changes end."""
        points = next(points for saved, points in self.saved["points"] if saved == name)
        async with holdfast.connect(self._cluster.endpoints, namespace=name) as client:
            last: dict[str, str] = {}
            for key in (f"{start}{number}/last" for start in "ahnz" for number in range(20)):
                last.setdefault(part_of(client, key.encode(), points), key)
            for key in last.values():
                await client.put(key, "last")
        self.saved["last"][name] = list(last.values())

    def _reshape(self) -> None:
        """Splits and merges shards of `default`, splits one of `fleet`, and moves the one of `ledger`.

        Before its move, that shard is split and merged again, which its saved watch point must survive.
        """
        first, second = self._shards("default")
        self._plan("SplitShard", pb.SplitShardRequest(group=first.group, key=b"g"))
        _, middle, second = self._shards("default")
        self._plan("MergeShards", pb.MergeShardsRequest(group=middle.group, other=second.group))
        self._plan("SplitShard", pb.SplitShardRequest(group=self._shards("fleet")[0].group, middle=True))
        self._plan("SplitShard", pb.SplitShardRequest(group=self._shards("ledger")[0].group, key=b"m"))
        lower, upper = self._shards("ledger")
        self._plan("MergeShards", pb.MergeShardsRequest(group=lower.group, other=upper.group))
        (ledger,) = self._shards("ledger")
        here = [replica.node for replica in ledger.replicas]
        (there,) = {1, 2, 3} - {*here}
        request = pb.MoveShardRequest(group=ledger.group, from_node=here[0], to_node=there)
        self._plan("MoveShard", request)

    def _shards(self, name: str) -> list[Any]:
        return [shard for shard in self._placement.shards() if shard.namespace == name]

    def _plan(self, verb: str, request: Any) -> None:
        self._placement.finish(self._placement.patiently(verb, request).plan.id)
        eventually(self._placement.everywhere_the_same, "every node goes by the new map")


class UnusedPorts(ProcessCluster):
    """Nodes may call the addresses in their data, so these are ports on which no test listens."""

    def address(self, node: int) -> str:
        return f"127.0.0.1:{1980 + node}"

    def http(self, node: int) -> str:
        return f"127.0.0.1:{1990 + node}"


class UnusedSourcePorts(UnusedPorts):
    """The same for the source of the mirrors."""

    def address(self, node: int) -> str:
        return super().address(node + 5)

    def http(self, node: int) -> str:
        return super().http(node + 5)


def make(release: str) -> None:
    """Runs the nodes that Python imports."""
    with tempfile.TemporaryDirectory() as folder:
        home, backups = Path(folder), Path(folder, "backups")
        stored_directories.write(home)
        with (
            secured(home, kind=UnusedPorts) as cluster,
            closing(other_cluster(home / "source", kind=UnusedSourcePorts)) as source,
            closing(Placement(cluster)) as placement,
            Mosquitto(home / "broker") as broker,
        ):
            saved = _fill(cluster, placement, source, broker.url)
            command(cluster, f"backup create {backups}")
            (backup,) = command(cluster, f"backup list {backups}")
            verified(cluster)
            cluster.close()  # kill -9 of all
            source.close()
            data = [f"node-{node}/data" for node in cluster.nodes]
            data += ["source/node-1/data", *stored_directories.FOLDERS]
            data += map(stored_level_8.database_of, stored_services.TIMES)
            _pack(release, home, [*data, stored_features.DATABASE])
            _pack(f"{release}.backup", backups, [path.name for path in backups.iterdir()])
            cluster.start()
            source.start()
            for when, answer in saved["idempotent answers"].items():
                repeat = stored_level_5.increment_once(cluster.nodes[1], when)
                assert repeat == answer, "the record of the idempotency key has expired"
            record = {
                "about": f"Made by tests/release/store.py with the nodes of {release}, which found this."
                " It never changes.",
                "saved": saved,
                "found": asyncio.run(find(cluster, saved)),
                "services": stored_services.find(cluster, saved["services"]),
                "features": stored_features.find(cluster, saved["tokens of devices"]),
                "mirrors": stored_features.find_mirrors(cluster, source),
                "level 5": stored_level_5.find(cluster, saved["tokens of consumers"]),
                "level 6": stored_level_6.find(cluster),
                "level 7": stored_level_7.find(cluster),
                "packed history": stored_level_7.find_history(cluster),
                "level 8": stored_level_8.find(cluster),
                "backup": {name: value for name, value in backup.items() if folder not in str(value)},
            }
        with restored(backups, home / "restored") as cluster:
            record["restored"] = stored_features.find(cluster, saved["tokens of devices"])
            record["restored level 5"] = stored_level_5.find(cluster, saved["tokens of consumers"])
            record["restored level 6"] = stored_level_6.find(cluster)
            record["restored level 7"] = stored_level_7.find(cluster)
            record["restored level 8"] = stored_level_8.find(cluster)
        record["spread"] = stored_directories.find_spread(home)
        record["salvaged"] = stored_directories.find_salvaged(home)
    with (STORED / f"{release}.json").open("x", encoding="utf-8") as file:
        file.write(as_text(record) + "\n")


def _fill(cluster: ProcessCluster, placement: Placement, source: ProcessCluster, broker: str) -> Found:
    """Writes into snapshots, and then into the WAL only. Returns what programs would save."""
    services: Found = {"secrets": {}, "points": {}}
    tokens: Found = {}
    consumers: Found = {}
    answers: Found = {}
    sync_points: Found = {}

    def write_services(when: str) -> None:
        stored_level_8.write(cluster, when)
        sync_points[when] = stored_level_7.write(cluster, source, when)
        stored_level_6.write(cluster, source, when)
        consumers[when] = stored_level_5.write(cluster, source, when)
        tokens.update(stored_features.write(cluster, source, broker, when))
        services["secrets"] |= stored_services.add_users(cluster, when)
        writing = stored_services.write(cluster.endpoints, when, services["secrets"])
        services["points"][when] = asyncio.run(writing)
        answers[when] = stored_level_5.increment_once(cluster.nodes[1], when)

    def replicas() -> list[Any]:
        return [each for node in cluster.nodes.values() for each in (*node.placement(), *node.replicas())]

    def is_in_snapshots() -> bool:
        return all(r.snapshot_index == r.applied_index for r in (*replicas(), *source.nodes[1].replicas()))

    for each in (cluster, source):
        each.module = "tests.release.snapshotting_node"
        each.start(init=True)
    placement.pause()
    all_connected(cluster)
    stored_services.prepare(cluster)
    stored_features.prepare(cluster, source)
    stored_level_5.prepare(cluster, source)
    stored_level_6.prepare(cluster)
    stored_level_7.prepare(cluster)
    stored_level_8.prepare(cluster)
    write_services("snapshot")
    verified(cluster)
    eventually(is_in_snapshots, "all is in snapshots")
    for each in (cluster, source):
        each.close()
        each.module = "tests.release.logging_node"
        each.start()
    all_connected(cluster)
    snapshots = {(replica.shard.group, replica.snapshot_index) for replica in replicas()}
    writer = Writer(cluster, placement)
    asyncio.run(writer.run())
    write_services("tail")
    kept = [r for r in replicas() if r.shard.namespace not in NAMESPACES]
    newer = {r.shard.namespace for r in kept if (r.shard.group, r.snapshot_index) not in snapshots}
    assert not newer, f"the tail of {newer} is in a snapshot"
    return writer.saved | {
        "services": services,
        "tokens of devices": tokens,
        "tokens of consumers": consumers,
        "idempotent answers": answers,
        "sync points": sync_points,
    }


def _pack(name: str, folder: Path, paths: list[str]) -> None:
    with tarfile.open(STORED / f"{name}.tar.xz", "x:xz", preset=9) as archive:
        for path in paths:
            archive.add(folder / path, path, filter=without_owner)


def without_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """Removes the owner of the files from the archive."""
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry


def main() -> None:
    """Extracts a release from git and creates the data in a process that imports its code."""
    release, *rest = sys.argv[1:]
    if rest:
        make(release)
        return
    released.run(release, "tests.release.store", release, "installed")


if __name__ == "__main__":
    main()
