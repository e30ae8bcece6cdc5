"""Today's code verifies and restores the backup of a release. store.py made it with that release."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.process_cluster import ProcessCluster
from tests.integration.secured_cluster import command
from tests.release import stored_features, stored_level_5, stored_level_6, stored_level_7, stored_services
from tests.release.comparing import differences
from tests.release.stored_cluster import NAMESPACES, Found, record_of, restored, scanned, unpack
from tests.release.stored_features import LATE, METERS, connect, corrected, follow_rollout, levels, steady
from tests.release.working import worker

pytestmark = pytest.mark.slow


@pytest.fixture(scope="class")
def record(request: pytest.FixtureRequest) -> Found:
    return record_of(request.cls.release)


@pytest.fixture(scope="class")
def backup(record: Found, tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("backup")
    unpack(f"{record['release']}.backup", place)
    return place


@pytest.fixture(scope="class")
def cluster(backup: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """One new node into which the backup is restored."""
    with restored(backup, tmp_path_factory.mktemp("restored")) as found:
        yield found


class TestRelease020:
    release = "0.2.0"
    syncs_fully = False

    def test_the_backup_is_described_as_the_release_described_it(
        self, cluster: ProcessCluster, record: Found, backup: Path
    ) -> None:
        """`backup list` shows the same facts from the manifest, and `backup verify` accepts the files."""
        (listed,) = command(cluster, f"backup list {backup}")

        assert differences(record["backup"], listed, may_grow=True) == {}
        command(cluster, f"backup verify {backup}")

    def test_every_key_is_restored(self, cluster: ProcessCluster, record: Found) -> None:
        """With its value and whether it expires. A restore raises revisions."""
        stored = {**record["found"]["scans"], stored_services.SHOP: record["services"]["columns"]}
        for name in (*NAMESPACES, stored_services.SHOP):
            keys = asyncio.run(scanned(cluster.endpoints, name))

            assert {key: facts[::2] for key, facts in keys.items()} == {
                key: facts[::2] for key, facts in stored[name].items()
            }

    def test_rights_documents_and_cached_values_are_restored(
        self, cluster: ProcessCluster, record: Found
    ) -> None:
        """Old tokens have their old rights, and a device gets what it missed since its old point."""
        found = stored_services.find(cluster, record["saved"]["services"])

        for what in ("access", "tokens", "schema", "cached"):
            assert differences(record["services"][what], found[what], may_grow=what == "access") == {}
        # A restore raises revisions, and with them the points.
        stored = record["services"]
        for name, device in stored["devices"].items():
            facts = {fact: device[fact] for fact in ("values", "delta", "created_ms")}
            assert differences(facts, found["devices"][name], may_grow=True) == {}
        for when, sync in stored["syncs"].items():
            whole = stored["devices"][f"{when}-lamp"]["values"]["desired"]
            wanted = (whole, True) if self.syncs_fully else (sync["patch"], sync["full"])
            assert (found["syncs"][when]["patch"], found["syncs"][when]["full"]) == wanted


class TestRelease030(TestRelease020):
    release = "0.3.0"
    syncs_fully = True  # from level 4 on, a document shows that it was copied

    def test_the_features_of_level_4_are_restored(self, cluster: ProcessCluster, record: Found) -> None:
        """As the release itself restored them: jobs paused, queues empty, and all else as it was."""
        found = stored_features.find(cluster, record["saved"]["tokens of devices"])

        then, now = steady(record["restored"], LATE), steady(found, LATE)
        for queue in (*then["queues"].values(), *now["queues"].values()):  # ids and revisions are new
            queue |= {"id": 0, "waiting": sorted(queue["waiting"])}
        then["namespaces"]["default"]["eviction"] = "expiring"  # as when its upgrade is finalized
        then["rollouts"] = steady(stored_features.with_groups(then["rollouts"]), LATE)
        if self.release == "0.3.0":
            then["jobs"] = corrected(then["jobs"])
        assert differences(then, now, may_grow=True) == {}

    def test_a_restored_rollout_goes_on(self, cluster: ProcessCluster) -> None:
        """One that was running ends when it is resumed, and one that was done can be undone."""
        with connect(cluster, METERS) as client, worker(cluster.endpoints, cluster.home, ""):
            client.rollouts.resume("tail-running")
            follow_rollout(client, "tail-running")
            client.rollouts.undo("snapshot-done")
            follow_rollout(client, "snapshot-done", is_undone=True)

            assert client.rollouts.wait("snapshot-done").state == "undone"
            assert (levels(client, "tail-running"), levels(client, "snapshot-done")) == ([9, 9], [0, 1])


class TestRelease040(TestRelease030):
    release = "0.4.0"

    def test_the_features_of_level_5_are_restored(self, cluster: ProcessCluster, record: Found) -> None:
        """As the release itself restored them. Devices keep their rejections, and users `consume`."""
        found = stored_level_5.find(cluster, record["saved"]["tokens of consumers"])

        assert differences(record["restored level 5"], found, may_grow=True) == {}


class TestRelease050(TestRelease040):
    release = "0.5.0"

    def test_the_features_of_level_6_are_restored(self, cluster: ProcessCluster, record: Found) -> None:
        """As the release itself restored them. Devices keep their trials, so those that crashed stay bad."""
        assert differences(record["restored level 6"], stored_level_6.find(cluster), may_grow=True) == {}


class TestRelease060(TestRelease050):
    release = "0.6.0"

    def test_the_features_of_level_7_are_restored(self, cluster: ProcessCluster, record: Found) -> None:
        """As the release itself restored them. Devices keep their row versions and partial settings."""
        raised_by_restore = ("version", "revision", "rowRevision", "changed fields")
        then, now = record["restored level 7"], stored_level_7.find(cluster)
        for when, document in then["plain documents"].items():  # the release made them complete
            document["isPartial"] = then["documents"][when]["partial"]["isPartial"] = True

        assert differences(steady(then, raised_by_restore), steady(now, raised_by_restore)) == {}


class TestRelease070(TestRelease060):
    """test_stored_fleets.py has what this release added."""

    release = "0.7.0"
