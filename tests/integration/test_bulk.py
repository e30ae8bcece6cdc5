"""`load`, `warm`, `device import` and `device export` on real nodes with several shards."""

from __future__ import annotations

import json
import os
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing

import holdfast
import pytest
from holdfast_cli.bulk.pipeline import Pipeline
from holdfast_cli.commands import CommandError

from tests.integration.process_cluster import eventually, running, with_client
from tests.integration.secured_cluster import command

pytestmark = pytest.mark.slow

FREEZE_S = 10


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("bulk")) as started:
        yield started


def fleet_of(count):
    return {f"lamp-{number:06}": {"level": number, "net": {"a/b": number % 3}} for number in range(count)}


def write_lines(file, rows):
    file.write_text("".join(json.dumps(row) + "\n" for row in rows))


@pytest.mark.parametrize("layout", ["--hashed --shards 6", "--cut lamp-0001 --cut lamp-0002 --cut x"])
def test_an_export_has_what_one_listing_has_in_the_same_order(cluster, layout, tmp_path):
    name = layout[2:5]
    command(cluster, f"namespace create {name} --noevict {layout}")
    write_lines(tmp_path / "in", ({"device": key, "desired": value} for key, value in fleet_of(600).items()))
    assert command(cluster, f"device import {tmp_path}/in -n {name}")["created"] == 600

    with holdfast.connect_blocking(cluster.endpoints, namespace=name) as client:
        for prefix, where, count in (
            ("", (), 600),
            ("lamp-0001", (), 100),
            ("l", ["desired/level<150"], 150),
        ):
            options = f"--prefix '{prefix}' " + " ".join(f"--where '{each}'" for each in where)
            exported = command(cluster, f"device export -n {name} {options}")
            listed = [
                (
                    it.name,
                    it.version,
                    it.desired,
                    {path: at.time_ms for path, at in it.desired.stamps.items()},
                )
                for it in client.devices.list(prefix, where=where, stamps=True)
            ]
            assert [
                (it["device"], it["version"], it["desired"], it["times"]["desired"]) for it in exported
            ] == listed
            assert len(listed) == count


def prepare_import(folder, fleet):
    write_lines(folder / "in.jsonl", ({"device": key, "desired": value} for key, value in fleet.items()))
    return ["device", "import", "in.jsonl"]


def prepare_load(folder, fleet):
    write_lines(
        folder / "in.jsonl", ({"key": key, "value": json.dumps(value)} for key, value in fleet.items())
    )
    return ["load", "in.jsonl"]


def prepare_warm(folder, fleet):
    with closing(sqlite3.connect(folder / "rows.db")) as database, database:
        database.execute("CREATE TABLE lamps (id TEXT, row_version INTEGER, desired JSON)")
        database.executemany(
            "INSERT INTO lamps VALUES (?, 1, ?)", [(k, json.dumps(v)) for k, v in fleet.items()]
        )
    source = ["--database", "sqlite:///rows.db", "--query", "SELECT id, row_version, desired FROM lamps"]
    return ["warm", "--devices", "--rate", "100000", *source]


def freeze(processes):
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    time.sleep(FREEZE_S)  # the fault itself
    for process in processes:
        process.send_signal(signal.SIGCONT)


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("prepare", "count"), [(prepare_import, 50_000), (prepare_warm, 50_000), (prepare_load, 250_000)]
)
def test_the_contents_are_exact_after_freezes_a_kill_and_a_resumption(cluster, prepare, count, tmp_path):
    """First all nodes freeze, and then the command. It resumes while one node is frozen."""
    name, fleet, state = prepare.__name__.removeprefix("prepare_"), fleet_of(count), tmp_path / "state"
    command(cluster, f"namespace create {name} --noevict --hashed --shards 3")
    words = [sys.executable, "-m", "holdfast_cli", *prepare(tmp_path, fleet), "-n", name, "--state", "state"]
    options = {"cwd": tmp_path, "env": os.environ | {"HOLDFAST_ENDPOINTS": cluster.endpoints}}
    nodes = [node.process for node in cluster.nodes.values()]

    def await_progress(process):
        before = state.exists() and state.read_bytes()
        eventually(
            lambda: process.poll() is not None or (state.exists() and state.read_bytes()) != before,
            "progress",
        )
        assert process.poll() is None

    with subprocess.Popen(words, **options) as first:
        try:
            for frozen in (nodes, [first]):
                await_progress(first)
                freeze(frozen)
            await_progress(first)
        finally:
            first.kill()
    with subprocess.Popen(words, **options) as second:
        await_progress(second)
        freeze(nodes[:1])

    assert (second.returncode, state.exists()) == (0, False)
    if prepare is prepare_load:
        with holdfast.connect_blocking(cluster.endpoints, namespace=name) as client:
            assert {item.key.decode(): json.loads(item.value) for item in client.scan(prefix="")} == fleet
    else:
        exported = command(cluster, f"device export -n {name}")
        assert {it["device"]: it["desired"] for it in exported} == fleet
        assert (len(exported), {it["version"] for it in exported}) == (count, {1})


def test_the_position_in_another_cluster_is_refused(cluster, tmp_path):
    """Its rows would be missing here."""
    pipeline = Pipeline(tmp_path / "state")
    with_client(cluster, pipeline.bind)
    pipeline.position = 1
    pipeline.save()
    with_client(cluster, Pipeline(tmp_path / "state").bind)
    (tmp_path / "state").write_text((tmp_path / "state").read_text().replace('"test/', '"staging/'))

    with pytest.raises(CommandError, match="another cluster"):
        with_client(cluster, Pipeline(tmp_path / "state").bind)
