"""Today's nodes open the data of a release, find everything in it, and continue from there.

The promise is in docs/operations/upgrade.md. store.py created the data with the release's own nodes. Each
release has a class, which inherits the tests of the one before. A class's tests share a cluster, and run in
order.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import holdfast
import pytest
from holdfast._shared.floor import LEVEL_MIN
from holdfast_chaos.cluster import releases
from holdfast_cli.tools.dev import mosquitto
from paho.mqtt import publish

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import ProcessCluster, eventually, verified
from tests.integration.secured_cluster import command
from tests.release import (
    released,
    stored_directories,
    stored_features,
    stored_level_5,
    stored_level_6,
    stored_level_7,
    stored_services,
)
from tests.release.comparing import differences
from tests.release.stored_cluster import NAMESPACES, Found, find, keys_of, on_stored_data, record_of, unpack
from tests.release.stored_features import (
    LATE,
    METERS,
    ORDERS,
    connect,
    corrected,
    follow_rollout,
    levels,
    steady,
)
from tests.release.stored_services import TIMES
from tests.release.working import other_cluster, sql

pytestmark = pytest.mark.slow


@pytest.fixture(scope="class")
def record(request: pytest.FixtureRequest) -> Found:
    return record_of(request.cls.release)


@pytest.fixture(scope="class")
def cluster(record: Found, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """Today's nodes on the release's data."""
    with on_stored_data(record["release"], tmp_path_factory.mktemp("stored")) as found:
        found.start()
        yield found


@pytest.fixture(scope="class")
def source(cluster: ProcessCluster) -> Iterator[ProcessCluster]:
    """Today's node on the data of the mirrors' source."""
    with closing(other_cluster(cluster.home / "running")) as found:
        (cluster.home / "source/node-1/data").rename(found.home / "node-1/data")
        found.start()
        yield found


@pytest.fixture(scope="class")
def found(cluster: ProcessCluster, record: Found) -> Found:
    """The data that today's code reads."""
    # First, because a shard keeps the records of idempotency keys only for some time.
    repeated = record["saved"].get("idempotent answers", ())
    found = {"repeats": {when: stored_level_5.increment_once(cluster.nodes[1], when) for when in repeated}}
    found |= asyncio.run(find(cluster, record["saved"]))
    if "services" in record:
        found["services"] = stored_services.find(cluster, record["saved"]["services"])
    if "features" in record:
        found["features"] = stored_features.find(cluster, record["saved"]["tokens of devices"])
    if "level 5" in record:
        found["level 5"] = stored_level_5.find(cluster, record["saved"]["tokens of consumers"])
    if "level 6" in record:
        found["level 6"] = stored_level_6.find(cluster)
    if "level 7" in record:
        found["level 7"] = stored_level_7.find(cluster)
        found["packed history"] = stored_level_7.find_history(cluster)
    return found


@pytest.fixture(scope="class")
def broker(cluster: ProcessCluster) -> Iterator[mosquitto.Mosquitto | None]:
    with ExitStack() as stack:
        yield mosquitto.PROGRAM and stack.enter_context(mosquitto.Mosquitto(cluster.home / "broker"))


@pytest.fixture(scope="class")
def worker(
    cluster: ProcessCluster, source: ProcessCluster, broker: mosquitto.Mosquitto | None, found: Found
) -> Iterator[ExitStack]:
    """Today's worker, until a test closes it. It starts only when all has been read."""
    with ExitStack() as stack:
        stack.enter_context(stored_features.working(cluster, source, broker.url if broker else ""))
        yield stack


class TestRelease010:
    release = "0.1.0"

    @pytest.mark.parametrize("what", ["placement", "keys", "scans", "sessions", "events"])
    def test_everything_stored_is_found(self, record: Found, found: Found, what: str) -> None:
        """Every key with value, revision and deadline, and every change after a saved point, in order."""
        assert differences(record["found"][what], found[what]) == {}

    def test_the_floor_is_reached_without_a_command(self, cluster: ProcessCluster, found: Found) -> None:
        """It goes no higher by itself, so that the previous release can still take over."""
        eventually(lambda: not command(cluster, "cluster upgrade")["groups_behind"], "all shards follow")

        assert command(cluster, "cluster upgrade")["active_level"] == LEVEL_MIN

    def test_a_watch_continues_from_a_saved_resume_file(
        self, cluster: ProcessCluster, record: Found, tmp_path: Path
    ) -> None:
        """`holdfast watch --resume FILE` prints the changes after the points in the release's file."""
        file = tmp_path / "resume"
        file.write_text(record["saved"]["resume"])
        name, _ = record["saved"]["points"][len(NAMESPACES)]
        changes = [change for part in record["found"]["events"][len(NAMESPACES)].values() for change in part]
        command = ("watch", "--resume", str(file), "--count", str(len(changes)), "-n", name, "-o", "json")

        printed = Holdfast(cluster.endpoints)(*command)

        assert printed.status == 0, printed
        assert sorted(line["key"] for line in printed.lines()) == sorted(change[1] for change in changes)

    def test_new_writes_continue_the_stored_data(
        self, cluster: ProcessCluster, record: Found, found: Found
    ) -> None:
        """They get the next revisions. After another kill of all nodes, old and new keys can be read."""

        async def write() -> None:
            for name in NAMESPACES:
                async with holdfast.connect(cluster.endpoints, namespace=name) as client:
                    counted = await client.increment("n/count")
                    assert counted.value == int(found["keys"][name]["n/count"][0]) + 1
                    assert counted.revision > found["keys"][name]["n/count"][1]
                    await client.put("new", "today")

        async def everything() -> Found:
            shards = [shard[1] for shard in found["placement"]["shards"]]
            return {name: await keys_of(cluster.endpoints, name, shards.count(name)) for name in NAMESPACES}

        asyncio.run(write())
        written = asyncio.run(everything())
        cluster.close()  # kill -9 of all
        cluster.start()

        assert asyncio.run(everything()) == written
        verified(cluster)
        for name in NAMESPACES:
            changed = {"new", "n/count"}
            old = {key: facts for key, facts in record["found"]["keys"][name].items() if key not in changed}
            assert {key: facts for key, facts in written[name].items() if key not in changed} == old
            assert written[name]["new"][0] == "today"


class TestRelease020(TestRelease010):
    release = "0.2.0"

    def test_rights_authors_documents_cached_values_and_columns_are_found(
        self, record: Found, found: Found
    ) -> None:
        """Those in snapshots, and those that are only in the WAL."""
        for what, stored in record["services"].items():
            assert differences(stored, found["services"][what], may_grow=what in ("access", "authors")) == {}


class TestRelease030(TestRelease020):
    release = "0.3.0"

    @pytest.mark.parametrize("what", record_of(release)["features"])
    def test_the_features_of_level_4_are_found(self, record: Found, found: Found, what: str) -> None:
        """Those in snapshots, and those that are only in the WAL."""
        then, now = (steady(each["features"][what], LATE) for each in (record, found))
        then = corrected(then) if (what, self.release) == ("jobs", "0.3.0") else then
        then = steady(stored_features.with_groups(then), LATE) if what == "rollouts" else then

        assert differences(then, now, may_grow=what != "queues") == {}

    def test_both_ends_of_the_mirrors_are_found(
        self, cluster: ProcessCluster, source: ProcessCluster, record: Found
    ) -> None:
        """With the changes that wait at the source."""
        assert differences(record["mirrors"], stored_features.find_mirrors(cluster, source)) == {}

    @pytest.mark.parametrize("when", TIMES)
    def test_a_stored_queue_is_taken(
        self, cluster: ProcessCluster, record: Found, found: Found, when: str
    ) -> None:
        """The consumer gets what waited, and what was set aside only when it asks. Nothing comes twice."""
        with connect(cluster, ORDERS) as client:
            for what, refused in (("waiting", False), ("set aside", True)):
                pages = []
                for _ in range(2):
                    client.changes.follow(when, pages.append, once=True, refused=refused)

                taken = [change for page in pages for change in stored_features.changes_of(page).items()]
                assert sorted(taken) == sorted(record["features"]["queues"][when][what].items()) != []

    def test_a_stored_limit_holds(self, cluster: ProcessCluster, found: Found) -> None:
        """The namespace has as many keys as it may."""
        with connect(cluster, "snapshot-limited") as client, pytest.raises(holdfast.HoldfastError) as refusal:
            client.put("one more", "")

        assert refusal.value.reason is holdfast.Reason.OUT_OF_SPACE

    @pytest.mark.parametrize("when", TIMES)
    def test_stored_write_behind_goes_on(self, cluster: ProcessCluster, worker: ExitStack, when: str) -> None:
        """The table gets the write and the removal that waited, and a new write."""
        with connect(cluster, ORDERS) as client:
            client.changes.wait(f"{when}-row/new", client.put(f"{when}-row/new", '{"total": 4}').revision)

        rows = sql(cluster.home / stored_features.DATABASE, f"SELECT * FROM {when} ORDER BY total")
        assert rows == [("stored", 2), ("waiting", 3), ("new", 4)]
        refused = command(cluster, f"write-behind refused {ORDERS}/{when}")
        assert [each["key"] for each in refused] == [f"{when}-row/refused"]

    def test_stored_write_behind_keeps_its_position_table(
        self, cluster: ProcessCluster, worker: ExitStack
    ) -> None:
        """A worker may have no right to alter that table."""
        file, name = cluster.home / stored_features.DATABASE, TIMES[0]

        with connect(cluster, ORDERS) as client:
            client.changes.wait(f"{name}-row/new", client.put(f"{name}-row/new", '{"total": 4}').revision)

        shown = command(cluster, f"job show {ORDERS}/{name}")
        assert (shown["phase"], shown["format"]) == ("running", 1)
        [(_, job, term, _, _)] = sql(file, f"SELECT * FROM holdfast_positions WHERE table_name = '{name}'")
        assert (job, term) == (f"{ORDERS}/{name}", shown["settings"]["term"])

    @pytest.mark.parametrize("when", TIMES)
    def test_a_stored_mirror_goes_on(
        self, cluster: ProcessCluster, source: ProcessCluster, worker: ExitStack, when: str
    ) -> None:
        """It gets the write and the delete that waited, and still refuses clients."""
        name = f"{when}-mirror"
        wanted = stored_features.values(source, name)

        eventually(lambda: stored_features.values(cluster, name) == wanted, "the mirror has caught up")

        with connect(cluster, name) as client, pytest.raises(holdfast.HoldfastError) as refusal:
            client.put("own", "")
        assert refusal.value.reason is holdfast.Reason.READ_ONLY

    @pytest.mark.skipif(mosquitto.PROGRAM is None, reason=mosquitto.MISSING)
    def test_a_stored_bridge_goes_on(
        self, cluster: ProcessCluster, broker: mosquitto.Mosquitto, worker: ExitStack
    ) -> None:
        """It serves its stored prefix, with its stored permission. The paused one stays paused."""
        topic, update = "snapshot/tail-stored-valid/shadow/update", '{"state": {"desired": {"level": 5}}}'

        def has_arrived() -> bool:
            publish.single(topic, update, hostname=mosquitto.HOST, port=broker.port)
            return client.devices.get("tail-stored-valid").desired["level"] == 5

        with connect(cluster, METERS) as client:
            eventually(has_arrived, "the bridge has stored the update")
        assert command(cluster, f"job show tail-bridge -n {METERS}")["phase"] == "paused"

    def test_stored_rollouts_go_on(self, cluster: ProcessCluster, worker: ExitStack) -> None:
        """Each from its state. An undo finds the earlier values that the release has stored."""
        with connect(cluster, METERS) as client:
            client.rollouts.resume("snapshot-paused")
            for name in ("snapshot-done", "tail-aborted"):
                client.rollouts.undo(name)
            for name in ("snapshot-running", "tail-running", "snapshot-paused"):
                follow_rollout(client, name)
                assert (client.rollouts.get(name).state, levels(client, name)) == ("done", [9, 9])
            ends = dict.fromkeys(("snapshot-done", "tail-aborted", "tail-undoing"), "undone")
            for name in ends:
                follow_rollout(client, name, is_undone=True)
            for name, state in (ends | {"tail-aborting": "aborted"}).items():
                assert (client.rollouts.wait(name).state, levels(client, name)) == (state, [0, 1])
            assert client.rollouts.get("tail-paused").state == "paused"

    def test_the_previous_release_goes_on_with_what_todays_code_has_stored(
        self, cluster: ProcessCluster, source: ProcessCluster, worker: ExitStack, tmp_path: Path
    ) -> None:
        """Its worker runs a new rollout. Its node applies all new entries, and gets the same digests."""
        released.require(releases.LATEST)
        worker.close()
        today, release = cluster.environment, released.environment(releases.LATEST)
        with (
            connect(cluster, METERS) as client,
            stored_features.working(cluster, source, "", environment=release),
        ):
            stored_features.start_rollout(client, "new-undone")
            assert levels(client, "new-undone") == [0, 1]
        for environment in (today | release, today):
            cluster.nodes[3].kill()
            cluster.environment = environment
            cluster.start()
            verified(cluster)

    def test_a_stored_rollout_goes_on_after_the_upgrade_is_finalized(
        self, cluster: ProcessCluster, source: ProcessCluster, worker: ExitStack
    ) -> None:
        """The rules of a higher level must accept a job that was stored without them."""
        worker.close()
        answers = []

        def is_finalized() -> bool:
            """A node that was just restarted can still be marked as down, even after it was listed as up."""
            answers.append(command(cluster, "cluster upgrade --finalize", status=None))
            return answers[-1].get("reason") != "CONDITION_FAILED"

        eventually(is_finalized, "all nodes report")
        assert answers[-1]["changed"]

        eventually(
            lambda: not command(cluster, "cluster upgrade")["groups_behind"], "all shards have the level"
        )
        with connect(cluster, METERS) as client, stored_features.working(cluster, source, ""):
            client.devices.update("newcomer", labels={"group": "snapshot-standing"})
            assert client.devices.get_desired("newcomer") == {"level": 9}
            client.rollouts.undo("snapshot-standing")
            for device in stored_features.devices_of("snapshot-standing"):
                assert "level" not in client.devices.sync(device).patch
                client.devices.sync(device, reported={"level": None})
            follow_rollout(client, "snapshot-standing", is_undone=True)
            assert levels(client, "snapshot-standing") == [None, None]
            client.rollouts.resume("tail-paused")
            follow_rollout(client, "tail-paused")
            client.rollouts.undo("tail-done")
            follow_rollout(client, "tail-done", is_undone=True)
            assert (client.rollouts.wait("tail-done").state, levels(client, "tail-done")) == (
                "undone",
                [0, 1],
            )


class TestRelease040(TestRelease030):
    release = "0.4.0"

    # Only the jobs of 0.3.0 have a position table without notes.
    test_stored_write_behind_keeps_its_position_table = None

    @pytest.mark.parametrize("what", record_of(release)["level 5"])
    def test_the_features_of_level_5_are_found(self, record: Found, found: Found, what: str) -> None:
        """Those in snapshots, and those that are only in the WAL."""
        assert differences(record["level 5"][what], found["level 5"][what], may_grow=what != "marks") == {}

    def test_a_repeat_under_a_stored_idempotency_key_gets_the_first_answer(
        self, record: Found, found: Found
    ) -> None:
        assert found["repeats"] == record["saved"]["idempotent answers"]

    @pytest.mark.parametrize("when", TIMES)
    def test_a_new_reader_takes_over_from_a_stored_lease(
        self, cluster: ProcessCluster, record: Found, found: Found, when: str
    ) -> None:
        """That lease has ended long ago. The reader gets the changes that waited, with their marks."""
        pages = []
        with connect(cluster, stored_level_5.leased(when)) as client:
            client.changes.follow(stored_level_5.CONSUMER, pages.append, once=True)

        taken = stored_level_5.marks_of([change for page in pages for change in page.changes])
        stored = record["level 5"]["marks"][when]
        assert taken == {key: marks for key, marks in stored.items() if "/waiting/" in key} != {}


class TestRelease050(TestRelease040):
    release = "0.5.0"

    @pytest.mark.parametrize("what", record_of(release)["level 6"])
    def test_the_features_of_level_6_are_found(self, record: Found, found: Found, what: str) -> None:
        """Those in snapshots, and those that are only in the WAL."""
        assert differences(record["level 6"][what], found["level 6"][what], may_grow=what == "undo") == {}

    def test_write_behind_remembers_which_increments_were_refused(
        self, cluster: ProcessCluster, source: ProcessCluster, found: Found
    ) -> None:
        """The table's position row has that, and a later increment inherits the refusal."""
        key = stored_level_6.COUNTER
        with stored_features.working(cluster, source, ""):
            for when in TIMES:
                with (
                    connect(cluster, stored_level_6.namespace_of(when)) as client,
                    pytest.raises(holdfast.HoldfastError, match="includes an increment that was refused"),
                ):
                    client.changes.wait(key, client.increment(key).revision)

    @pytest.mark.parametrize("when", TIMES)
    def test_a_stored_trial_continues_when_its_device_returns(
        self, cluster: ProcessCluster, found: Found, when: str
    ) -> None:
        """The sleeping device receives the values at last, and reports them."""
        with connect(cluster, stored_level_6.namespace_of(when)) as client:
            client.devices.sync("soaking-sleeping", reported={"level": 9})

            outcomes = {each.device: each.outcome for each in client.rollouts.devices("soaking")}

        assert outcomes["soaking-sleeping"] == "trying"


class TestRelease060(TestRelease050):
    release = "0.6.0"

    @pytest.mark.parametrize("what", record_of(release)["level 7"])
    def test_the_features_of_level_7_are_found(self, record: Found, found: Found, what: str) -> None:
        """Those in snapshots, and those that are only in the WAL."""
        assert differences(record["level 7"][what], found["level 7"][what]) == {}

    def test_a_watch_replays_a_compressed_history(self, record: Found, found: Found) -> None:
        assert found["packed history"] == record["packed history"]

    def test_a_compressed_page_takes_a_write(self, cluster: ProcessCluster, found: Found) -> None:
        """Its other values stay as they were written."""
        written, neighbour = map(stored_level_7.packed_key, (50, 51))
        with connect(cluster, stored_level_7.PACKED) as client:
            client.put(written, stored_level_7.packed_value(50, "today"))

            assert client.get(written).value == stored_level_7.packed_value(50, "today")
            assert client.get(neighbour).value == stored_level_7.packed_value(51, TIMES[0])

    @pytest.mark.parametrize("when", TIMES)
    def test_only_a_deleted_device_drops_its_settings(
        self, cluster: ProcessCluster, record: Found, found: Found, when: str
    ) -> None:
        """Each returns with its saved point. One whose document was lost gets only the later patch."""
        settings = {"level": 1, "mode": "eco"}
        with connect(cluster, stored_level_7.fleet_of(when)) as client:
            running = {
                name: client.devices.sync(name, since=point).applied_to(settings)
                for name, point in record["saved"]["sync points"][when].items()
            }

        assert running == {
            "deleted": {},
            "never cached": {},
            "returned": {"level": 3},
            "erased": {"level": 1},
            "lost": settings,
            "partial": {"level": 3, "mode": "eco"},
        }

    @pytest.mark.parametrize("when", TIMES)
    def test_a_stored_row_version_supersedes_an_older_row(
        self, cluster: ProcessCluster, found: Found, when: str
    ) -> None:
        with connect(cluster, stored_level_7.fleet_of(when)) as client:
            late = client.devices.update("from-row", {"level": 1}, row_version=stored_level_7.ROW_VERSION - 1)

            assert late.superseded
            assert client.devices.get_desired("from-row") == {"level": 2, "mode": "eco"}


class TestRelease070(TestRelease060):
    """test_stored_fleets.py has what this release added."""

    release = "0.7.0"


@pytest.mark.parametrize("release", ["0.5.0", "0.6.0", "0.7.0"])
class TestOtherDirectories:
    """These clusters have no TLS, so they cannot run beside the cluster of a class above."""

    def test_a_first_map_that_was_spread_over_hosts_survives_a_move(
        self, release: str, tmp_path: Path
    ) -> None:
        """The events still name the hosts on which they happened."""
        unpack(release, tmp_path)

        assert differences(record_of(release)["spread"], stored_directories.find_spread(tmp_path)) == {}

    def test_a_salvaged_directory_is_recovered(self, release: str, tmp_path: Path) -> None:
        unpack(release, tmp_path)

        assert differences(record_of(release)["salvaged"], stored_directories.find_salvaged(tmp_path)) == {}
