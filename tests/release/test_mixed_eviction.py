"""Eviction policies, limits and caches in an upgrade from a release, and that release's programs after it."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import holdfast
import pytest
from holdfast.patterns import BlockingCached

from tests.integration.command_line import WITHIN_S, Holdfast
from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import ProcessCluster, eventually, verified
from tests.integration.secured_cluster import all_connected, command
from tests.release import caching, released
from tests.release.stored_cluster import lead, lead_all

RELEASE = "0.2.0"
OLD, NEW = 1, 2
KEYS_MAX = 20
OVERFILL = """
import sys, holdfast
with holdfast.connect_blocking(sys.argv[1], namespace=sys.argv[2], timeout_s=30) as client:
    try:
        for number in range(60):
            client.put(f"k{number}", "value")
        print(client.get("k59").value.decode())
    except holdfast.HoldfastError as problem:
        print(number, problem.reason.name)
"""

pytestmark = pytest.mark.slow


class Upgrade:
    """A cluster that the release has created, with one of two nodes replaced."""

    def __init__(self, cluster: ProcessCluster, release: dict[str, str]) -> None:
        self.cluster = cluster
        self.old_command = Holdfast(cluster.endpoints)
        self.old_command.environment |= release
        self._today = cluster.environment
        cluster.environment = self._today | release
        cluster.start(init=True)
        self.replace(NEW)

    def replace(self, number: int) -> None:
        self.cluster.nodes[number].stop()
        self.cluster.environment = self._today
        self.cluster.start()
        all_connected(self.cluster)

    def run(self, line: str, status: int = 0) -> Any:
        return command(self.cluster, line, status)

    def evictions(self) -> dict[str, str]:
        return {space["name"]: space["eviction"] for space in self.run("namespace list")}

    def overfill(self, namespace: str) -> str:
        """Writes more than KEYS_MAX keys with the release's SDK."""
        words = [sys.executable, "-c", OVERFILL, self.cluster.endpoints, namespace]
        environment = self.old_command.environment
        return subprocess.check_output(words, env=environment, text=True, timeout=WITHIN_S).strip()


@pytest.fixture(scope="module")
def mixed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Upgrade]:
    released.require(RELEASE)
    home = tmp_path_factory.mktemp("eviction")
    with closing(ProcessCluster(home, nodes=2)) as cluster:
        upgrade = Upgrade(cluster, released.environment(RELEASE))
        upgrade.run("plan pause --all")
        yield upgrade


@pytest.fixture(scope="module")
def early_client(mixed: Upgrade) -> Iterator[holdfast.BlockingClient]:
    with holdfast.connect_blocking(mixed.cluster.address(NEW), timeout_s=30) as client:
        yield client


@pytest.fixture(scope="module")
def finalized(mixed: Upgrade) -> Upgrade:
    """The same cluster after the upgrade, so tests that use it come last."""
    mixed.replace(OLD)
    eventually(lambda: not mixed.run("cluster upgrade")["waits_for"], "all nodes report")
    mixed.run("cluster upgrade --finalize")
    eventually(lambda: not mixed.run("cluster upgrade")["groups_behind"], "all shards have the level")
    return mixed


@pytest.mark.parametrize("leader", [OLD, NEW], ids=["old-leader", "new-leader"])
def test_before_the_level_rises_the_default_is_clock_and_new_settings_fail(
    mixed: Upgrade, leader: int
) -> None:
    """Today's placement leader refuses them. That of the release ignores them, and the command says so."""
    node = mixed.cluster.nodes[leader]
    with closing(Placement(mixed.cluster)) as placement:
        lead(placement, node, group=1)
        lead_all(placement, node)
    status, words = (1, "it runs an older release") if leader == OLD else (3, "need feature level 4")

    assert mixed.run(f"namespace create early-{leader} --replicas 2")["eviction"] == "clock"
    for name, option in (("policy", "--eviction lru"), ("limit", f"--max-keys {KEYS_MAX}")):
        for line in (f"create {name}-{leader} --replicas 2", "set default"):
            failure = str(mixed.run(f"namespace {line} {option} --endpoints {node.address}", status))
            assert words in failure
            assert "holdfast cluster upgrade" in failure
        assert (f"{name}-{leader}" in mixed.evictions()) == (leader == OLD)
    assert set(mixed.evictions().values()) == {"clock"}
    verified(mixed.cluster)


def test_caches_and_removals_work_before_the_level_rises(mixed: Upgrade, early_client: Any) -> None:
    """With a leader of the release. Consumers are refused, with the cure."""
    with closing(Placement(mixed.cluster)) as placement:
        lead_all(placement, mixed.cluster.nodes[OLD])

    assert caching.run(mixed.cluster.endpoints, "a", "read")["plain"] == ["a"]
    assert caching.run(mixed.cluster.endpoints, "b", "read")["plain"] == ["a"]
    assert early_client.remove("rows/17")
    with pytest.raises(holdfast.InvalidError, match="holdfast cluster upgrade"):
        early_client.changes.create("db")


def test_no_cache_of_either_version_writes_to_a_table(finalized: Upgrade, early_client: Any) -> None:
    """Today's client was connected before the level rose. The release's loads, but stores nothing."""
    early_client.changes.create("db", stores=True)
    rows = BlockingCached(early_client, prefix="new/", ttl=600, load=str, cache_timeout=30)
    assert [rows.fetch(1).source for _ in range(2)] == ["loader", "cluster"]
    old = released.run(
        RELEASE, "tests.release.caching", finalized.cluster.endpoints, "c", "invalidate", "read"
    )

    assert json.loads(old)["plain"] == ["c"]
    assert not early_client.changes.take("db").changes
    early_client.changes.drop("db", discard=True)


def test_existing_namespaces_keep_clock(finalized: Upgrade) -> None:
    """So does one that the release's command line creates later. Only today's asks for the new default."""
    finalized.old_command.json("namespace", "create", "by-release", "--replicas", "2")

    assert set(finalized.evictions().values()) == {"clock"}
    assert finalized.run("namespace create by-today --replicas 2")["eviction"] == "adaptive"


def test_the_programs_of_the_release_work_with_policies_and_limits(finalized: Upgrade) -> None:
    """Its command line shows an evicting policy as `clock`, and its changes keep policy and limits."""
    old = finalized.old_command
    finalized.run(f"namespace create full --replicas 2 --eviction lru --max-keys {KEYS_MAX}")
    finalized.run(f"namespace create kept --replicas 2 --noevict --max-keys {KEYS_MAX}")

    assert old.json("namespace", "set", "full", "--strict-ttl")["eviction"] == "clock"
    assert finalized.overfill("full") == "value"
    assert finalized.overfill("kept") == f"{KEYS_MAX} OUT_OF_SPACE"
    assert old("get", "k59", "--namespace", "full").out.strip() == "value"
    assert finalized.evictions()["full"] == "lru"
    eventually(lambda: finalized.run("namespace show full")["keys"] == KEYS_MAX, "the limit holds")
    verified(finalized.cluster)
