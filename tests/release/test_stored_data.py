"""Today's nodes open the data of a release, find everything in it, and continue from there.

The promise is in docs/compatibility.md. store.py created the data with the release's own nodes.
"""

from __future__ import annotations

import asyncio
import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import holdfast
import pytest

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import verified
from tests.release.stored_cluster import (
    NAMESPACES,
    STORED,
    Found,
    StoredCluster,
    alone_on_the_ports,
    find,
    keys_of,
)

RELEASES = sorted(path.stem for path in STORED.glob("*.json"))


@pytest.fixture(scope="module", params=RELEASES)
def record(request: pytest.FixtureRequest) -> Found:
    """The data that the release saved outside the cluster, and the data that it read from its own nodes."""
    found: Found = json.loads((STORED / f"{request.param}.json").read_text(encoding="utf-8"))
    return {"release": request.param, **found}


@pytest.fixture(scope="module")
def cluster(record: Found, tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoredCluster]:
    """Today's nodes on the release's data."""
    home = tmp_path_factory.mktemp("stored")
    with alone_on_the_ports():
        found = StoredCluster(home)
        with tarfile.open(STORED / f"{record['release']}.tar.xz") as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)  # from Python 3.11.4
            archive.extractall(home)
        try:
            found.start()
            yield found
        finally:
            found.close()


@pytest.fixture(scope="module")
def found(cluster: StoredCluster, record: Found) -> Found:
    """The data that today's code reads."""
    return asyncio.run(find(cluster, record["saved"]))


@pytest.mark.parametrize("what", ["placement", "keys", "scans", "sessions", "events"])
def test_everything_stored_is_found(record: Found, found: Found, what: str) -> None:
    """Every key with value, revision and deadline, and every change after a saved point, in order."""
    stored, seen = dict(facts(record["found"][what])), dict(facts(found[what]))
    differing = {
        place: f"stored {stored.get(place, 'nothing')}, found {seen.get(place, 'nothing')}"
        for place in {**stored, **seen}
        if stored.get(place) != seen.get(place)
    }

    assert differing == {}


def facts(value: Any, place: str = "") -> Iterator[tuple[str, str]]:
    """Each value with its path, so that a failure names the key, the change or the shard."""
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from facts(inner, f"{place} {key}")
    elif isinstance(value, list) and any(isinstance(inner, dict | list) for inner in value):
        for number, inner in enumerate(value):
            yield from facts(inner, f"{place} {number}")
    else:
        yield place.strip(), repr(value)


def test_a_watch_continues_from_a_saved_resume_file(
    cluster: StoredCluster, record: Found, tmp_path: Path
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


def test_new_writes_continue_the_stored_data(cluster: StoredCluster, record: Found, found: Found) -> None:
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
