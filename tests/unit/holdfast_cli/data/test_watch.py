"""holdfast_cli.data.watch: prints changes, and resumes an earlier watch."""

from __future__ import annotations

import json

import pytest
from holdfast.types import WatchPoint
from holdfast_cli.commands import CommandError
from holdfast_cli.data.watch import read_points, write_points

from tests.unit.holdfast_cli.console import Console


def from_the_start(tmp_path, keys="all keys in default"):
    write_points(tmp_path / "point", [WatchPoint(2, 0)], keys)
    return str(tmp_path / "point")


def test_each_change_is_a_line(tmp_path):
    """The line has the event, revision, key and value."""
    console = Console()
    console.run("put", "d/1", "on")
    console.run("del", "d/1")

    result = console.run(
        "watch", "d/", "--resume", from_the_start(tmp_path, "prefix d/ in default"), "--count", "2"
    )

    assert result.stdout == "PUT     \t1\td/1\ton\nDELETED \t2\td/1\n"


def test_a_watch_resumes_where_the_last_one_ended(tmp_path):
    """With --resume no change is missing or repeated."""
    console = Console()
    for value in ("1", "2", "3"):
        console.run("put", "k", value)
    file = from_the_start(tmp_path)
    first = console.run("watch", "--resume", file, "--count", "2", "-o", "json").stdout.splitlines()

    second = console.run("watch", "--resume", file, "--count", "1", "-o", "json").stdout.splitlines()

    assert [json.loads(line)["value"] for line in first + second] == ["1", "2", "3"]


def test_with_snapshot_the_current_keys_come_first(tmp_path):
    """In JSON they are between two marks."""
    console = Console()
    console.run("put", "k", "1")

    lines = console.run("watch", "--snapshot", "--count", "1", "-o", "json").stdout.splitlines()

    assert [json.loads(line).get("event") or json.loads(line)["mark"] for line in lines] == [
        "SNAPSHOT_BEGINS",
        "SNAPSHOT",
    ]


def test_a_damaged_resume_file_is_refused(tmp_path):
    """The message has a next step."""
    (tmp_path / "point").write_text("{}")

    with pytest.raises(CommandError, match="delete it"):
        read_points(tmp_path / "point", "a")


def test_positions_are_stored_and_loaded(tmp_path):
    """Older files, which do not have the cluster id, can be read too."""
    points = (WatchPoint(2, 7, b"a", b"\xff", "here"),)
    write_points(tmp_path / "point", points, "a")

    assert read_points(tmp_path / "point", "a") == points
    (tmp_path / "old").write_text('{"points": [{"group": 2, "revision": 7, "start": "61", "end": "ff"}]}')
    assert read_points(tmp_path / "old", "a") == (points[0]._replace(cluster_id=""),)
    assert read_points(tmp_path / "none", "a") == ()


def test_the_position_of_other_keys_is_refused(tmp_path):
    """It is not overwritten, so the watch that left it can still resume."""
    console = Console()
    file = from_the_start(tmp_path)
    before = (tmp_path / "point").read_bytes()

    result = console.run("watch", "other/", "--resume", file)

    assert (result.exit_code, "use another file" in result.stderr) == (1, True)
    assert (tmp_path / "point").read_bytes() == before
