"""Today's nodes open the data of a release, find everything in it, and continue from there.

The promise is in docs/compatibility.md. store.py created the data with the release's own nodes.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import holdfast
import pytest

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import ProcessCluster, verified
from tests.release import released, stored_services
from tests.release.comparing import differences
from tests.release.stored_cluster import NAMESPACES, STORED, Found, find, keys_of, on_stored_data, record_of

RELEASES = sorted(path.stem for path in STORED.glob("*.json"))


@pytest.fixture(scope="module", params=RELEASES)
def record(request: pytest.FixtureRequest) -> Found:
    return record_of(request.param)


@pytest.fixture(scope="module")
def cluster(record: Found, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """Today's nodes on the release's data."""
    with on_stored_data(record["release"], tmp_path_factory.mktemp("stored")) as found:
        found.start()
        yield found


@pytest.fixture(scope="module")
def found(cluster: ProcessCluster, record: Found) -> Found:
    """The data that today's code reads."""
    found = asyncio.run(find(cluster, record["saved"]))
    if "services" in record:
        found["services"] = stored_services.find(cluster, record["saved"]["services"])
    return found


@pytest.mark.parametrize("what", ["placement", "keys", "scans", "sessions", "events"])
def test_everything_stored_is_found(record: Found, found: Found, what: str) -> None:
    """Every key with value, revision and deadline, and every change after a saved point, in order."""
    assert differences(record["found"][what], found[what]) == {}


def test_rights_authors_documents_cached_values_and_columns_are_found(record: Found, found: Found) -> None:
    """Those in snapshots, and those that are only in the WAL. 0.1.0 had none of them."""
    for what, stored in record.get("services", {}).items():
        assert differences(stored, found["services"][what], may_grow=what in ("access", "authors")) == {}


def test_a_watch_continues_from_a_saved_resume_file(
    cluster: ProcessCluster, record: Found, tmp_path: Path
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


@pytest.mark.parametrize("record", RELEASES[1:], indirect=True)  # the first release had none of these
def test_the_released_sdk_works_with_todays_nodes(
    cluster: ProcessCluster, record: Found, found: Found
) -> None:
    """It writes with tokens, columns, `Cached` and `devices`, and then reads what today's SDK reads."""
    released.require(record["release"])
    saved = record["saved"]["services"]

    printed = released.run(record["release"], stored_services.__name__, cluster.endpoints, json.dumps(saved))

    read = asyncio.run(stored_services.read(cluster.endpoints, saved))
    assert differences(json.loads(printed), read) == {}
    assert read["columns"]["tail/column/0"][1] > found["services"]["columns"]["tail/column/0"][1]


def test_new_writes_continue_the_stored_data(cluster: ProcessCluster, record: Found, found: Found) -> None:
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
