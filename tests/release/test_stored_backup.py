"""Today's code verifies and restores the backup of a release. store.py made it with that release."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.release import stored_services
from tests.release.comparing import differences
from tests.release.stored_cluster import NAMESPACES, STORED, Found, record_of, scanned, secured, unpack

RELEASES = sorted(path.name.partition(".")[0] for path in STORED.glob("*.backup.tar.xz"))


@pytest.fixture(scope="module", params=RELEASES)
def record(request: pytest.FixtureRequest) -> Found:
    return record_of(request.param)


@pytest.fixture(scope="module")
def backup(record: Found, tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("backup")
    unpack(f"{record['release']}.backup", place)
    return place


@pytest.fixture(scope="module")
def cluster(backup: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """One new node into which the backup is restored."""
    with secured(tmp_path_factory.mktemp("restored"), nodes=1) as found:
        node = found.nodes[1]
        node.flags += ("--restore",)
        node.start()
        eventually(lambda: "enabled" in command(found, "--timeout 2s auth status", None), "the node answers")
        command(found, f"backup restore {backup}")
        yield found


def test_the_backup_is_described_as_the_release_described_it(
    cluster: ProcessCluster, record: Found, backup: Path
) -> None:
    """`backup list` shows the same facts from the manifest, and `backup verify` accepts the files."""
    (listed,) = command(cluster, f"backup list {backup}")

    assert differences(record["backup"], listed, may_grow=True) == {}
    command(cluster, f"backup verify {backup}")


def test_every_key_is_restored(cluster: ProcessCluster, record: Found) -> None:
    """With its value and whether it expires. A restore raises revisions."""
    stored = {**record["found"]["scans"], stored_services.SHOP: record["services"]["columns"]}
    for name in (*NAMESPACES, stored_services.SHOP):
        restored = asyncio.run(scanned(cluster.endpoints, name))

        assert {key: facts[::2] for key, facts in restored.items()} == {
            key: facts[::2] for key, facts in stored[name].items()
        }


def test_rights_documents_and_cached_values_are_restored(cluster: ProcessCluster, record: Found) -> None:
    """Old tokens have their old rights, and a device gets what it missed since its old point."""
    found = stored_services.find(cluster, record["saved"]["services"])

    for what in ("access", "tokens", "schema", "cached"):
        assert differences(record["services"][what], found[what], may_grow=what == "access") == {}
    # A restore raises revisions, and with them the points.
    for what, facts in (("devices", ("values", "delta", "created_ms")), ("syncs", ("patch", "full"))):
        stored = {
            name: {fact: each[fact] for fact in facts} for name, each in record["services"][what].items()
        }
        assert differences(stored, found[what], may_grow=True) == {}
