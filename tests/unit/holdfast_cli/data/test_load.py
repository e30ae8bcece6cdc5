"""holdfast_cli.data.load: writes rows, reports errors by line, and exits with the most serious outcome."""

from __future__ import annotations

import json
from functools import partial

import pytest
from holdfast.errors import Reason
from holdfast.types import Outcome
from holdfast_cli.bulk import file_pages, pipeline
from holdfast_cli.data.loader import Loader
from holdfast_cli.files.expiry import now_ms

from tests.unit.holdfast_cli.console import Console

HOUR_MS = 3_600_000
ROWS = "".join(f'{{"key":"k{i}","value":"{i}"}}\n' for i in range(5))


def test_the_cluster_has_the_keys_of_the_file(tmp_path):
    """Keys, values and times to live. stdout stays empty."""
    console = Console()
    (tmp_path / "fleet").write_text("Key;Value;TTL\na;1;60\nb;2;\n")

    result = console.run("load", str(tmp_path / "fleet"))

    assert (result.exit_code, result.stdout) == (0, "")
    assert "loaded 2 rows" in result.stderr
    assert console.json("get", "a")["ttl_ms"] == 60_000


def test_a_copy_of_a_namespace_is_equal():
    """`scan -o json` prints what `load` reads: bytes, empty values, text like base64:, times to live."""
    console = Console()
    for key, value, *ttl in (("a", "1", "--ttl", "1h"), ("base64:/w==", "base64:AP8="), (" b ", "")):
        console.run("put", key, value, *ttl)
    console.run("put", "c", "--file", "-", stdin="base64:AP8=")
    scanned = console.run("scan", "-o", "json").stdout

    result = console.run("load", "-n", "copy", "-", stdin=scanned)

    assert (result.exit_code, "loaded 4 rows" in result.stderr) == (0, True), result.stderr
    assert console.run("scan", "-n", "copy").stdout == console.run("scan").stdout


def test_an_exported_key_expires_when_its_original_does():
    console = Console()
    console.run("put", "long", "1", "--ttl", "3h")
    console.run("put", "short", "1", "--ttl", "1h")
    rows = [json.loads(line) for line in console.run("scan", "-o", "json").stdout.splitlines()]
    export = json.dumps([row | {"read_at_ms": row["read_at_ms"] - 2 * HOUR_MS} for row in rows])

    def hours_in(cluster):
        lines = cluster.run("scan", "-o", "json").stdout.splitlines()
        return {row["key"]: round(row["ttl_ms"] / HOUR_MS) for row in map(json.loads, lines)}

    copy, rescue = Console(), Console()
    copied = copy.run("load", "-", stdin=export)
    rescue.run("load", "--ttls-from", "now", "-", stdin=export)

    assert (copied.exit_code, "left out 1 key" in copied.stderr) == (0, True)
    assert (hours_in(copy), hours_in(rescue)) == ({"long": 1}, {"long": 3, "short": 1})


def test_an_older_export_needs_its_time_only_for_keys_that_expire():
    console = Console()
    rows = [
        {"key": f"k{ms}", "value": "1", "revision": 1, "ttl_ms": ms, "served_by": 1} for ms in (0, HOUR_MS)
    ]

    result = console.run("load", "-", stdin=json.dumps(rows))

    assert (result.exit_code, "--ttls-from" in result.stderr) == (1, True)
    assert console.run("scan", "--keys-only").stdout == "k0\n"


@pytest.mark.parametrize("time", ["", "yesterday", "2026-03-01 14:30", "2999-01-01T00:00Z"])
def test_the_time_of_a_dump_must_be_a_moment_in_the_past(time):
    assert Console().run("load", "-", "--ttls-from", time, stdin=ROWS).exit_code == 2


def test_a_bad_line_does_not_stop_the_others():
    """Exit code 1, with the line number. All readable lines are loaded."""
    console = Console()

    result = console.run("load", "-", "-o", "json", stdin=ROWS + "nope\n" + ROWS)

    assert result.exit_code == 1
    assert "line 6: not JSON" in result.stderr
    assert '"loaded": 10' in result.stdout


def test_the_most_serious_outcome_is_the_exit_code():
    """Unknown, then refused, then unreadable."""
    console = Console()
    console.fake.fail_next("put", Reason.BUSY)
    refused = console.run("load", "-", stdin=ROWS + "nope\n")
    console.fake.fail_next("put", Reason.BUSY)
    console.fake.fail_next("put", Outcome.UNKNOWN)
    unknown = console.run("load", "-", stdin=ROWS)

    assert (refused.exit_code, unknown.exit_code) == (3, 4)
    assert "1 with unknown outcome" in unknown.stderr


def test_a_load_that_cannot_rule_out_evictions_has_an_unknown_outcome():
    """Like a tenant, the fake cannot ask for the counters, so the keys are read back."""
    console = Console()
    console.fake.backend.is_evicting = True
    checked = console.run("load", "-", stdin=ROWS)
    console.fake.fail_next("get", Reason.PERMISSION_DENIED)
    unchecked = console.run("load", "-", stdin=ROWS)

    assert (checked.exit_code, unchecked.exit_code) == (0, 4)
    assert "needs the permission read" in unchecked.stderr


def test_errors_with_the_same_cause_are_reported_once():
    """The first lines are named, the others counted, so that a wrong file does not fill the terminal."""
    result = Console().run("load", "-", stdin=ROWS + "nope\n" * 1000)

    assert result.stderr.count("\n") < 10
    assert "997 more with the same cause, the last in line 1005" in result.stderr
    assert "1000 unreadable" in result.stderr


def test_nothing_is_written_of_a_file_that_is_refused(tmp_path):
    """The message names the file, the line and the cause."""
    console = Console()
    (tmp_path / "x.csv").write_bytes("a,1\nb,ü\n".encode("cp1252"))

    result = console.run("load", str(tmp_path / "x.csv"))

    assert result.exit_code == 1
    assert "x.csv: line 2: 0xFC" in result.stderr
    assert console.run("scan", "--count").stdout == "0\n"


@pytest.mark.slow
def test_the_last_of_equal_keys_wins_and_is_reported():
    """Within a batch and between batches."""
    console = Console()
    rows = "a,first\n" + "".join(f"k{i},x\n" for i in range(3000)) + "a,second\na,third\n"

    result = console.run("load", "-", stdin=rows)

    assert "2 rows replaced by a later one with the same key, such as line 1 by line 3002" in result.stderr
    assert console.run("get", "a").stdout == "third\n"


def test_a_dry_run_shows_rows_and_writes_none():
    """It checks the whole file, and exits as loading would."""
    console = Console()

    result = console.run("load", "-", "--dry-run", stdin="key,value,ttl\na,1,1h\nb,base64:AP8=,\nc,,\n")

    assert result.exit_code == 1
    assert result.stdout.split() == ["KEY", "VALUE", "TTL", "a", "1", "3600", "s", "c", "-", "never"]
    assert "value_b64" in result.stderr
    assert console.json("scan", "--count") == {"count": 0}


def test_the_rest_is_not_tried_if_the_namespace_does_not_exist():
    """The first refusal is the reason of all others."""
    console = Console()
    console.fake.fail_next("put", Reason.UNKNOWN_NAMESPACE)

    result = console.run("load", "-", stdin=ROWS)

    assert result.exit_code == 3
    assert "stopped: " in result.stderr


def test_a_load_resumes_at_the_page_of_its_first_refused_row(tmp_path, monkeypatch):
    console, write = Console(), Loader._write
    (tmp_path / "rows").write_text("".join(f'{{"key":"k{i}","value":"{i}"}}\n' for i in range(2500)))
    words = "load", str(tmp_path / "rows"), "--state", str(tmp_path / "state"), "-o", "json"

    def refuse_one(loader, client, rows):
        if any(row.key == b"k2499" for row in rows):
            console.fake.fail_next("put", Reason.OUT_OF_SPACE)
        return write(loader, client, rows)

    with monkeypatch.context() as patch:
        patch.setattr(Loader, "_write", refuse_one)
        patch.setattr(pipeline, "PAGES_MAX", 1)
        assert console.run(*words).exit_code == 3
    resumed = console.run(*words)

    assert (resumed.exit_code, "continuing after" in resumed.stderr) == (0, True)
    assert 0 < json.loads(resumed.stdout)["loaded"] <= 1024
    assert console.run("scan", "--count").stdout.strip() == "2500"
    assert not (tmp_path / "state").exists()


@pytest.mark.parametrize(("evicted", "exit_code"), [("short", 1), ("long", 3), ("permanent", 3)])
def test_a_resumed_load_answers_for_the_rows_of_its_earlier_runs(tmp_path, monkeypatch, evicted, exit_code):
    """A key that may have expired since the first run is not missing."""
    console, write = Console(), Loader._write
    console.fake.backend.is_evicting = True
    (tmp_path / "rows").write_text("key,value,ttl\nshort,1,1h\nlong,1,3h\npermanent,1,\nbad,1,x\nlast,1,\n")
    words = "load", str(tmp_path / "rows"), "--state", str(tmp_path / "state"), "-o", "json"

    def refuse_last(loader, client, rows):
        if rows[0].line == 6:
            console.fake.fail_next("put", Reason.OUT_OF_SPACE)
        return write(loader, client, rows)

    with monkeypatch.context() as patch:
        patch.setattr(Loader, "_write", refuse_last)
        patch.setattr(file_pages, "pages_of", partial(file_pages.pages_of, size=4))
        patch.setattr(pipeline, "PAGES_MAX", 1)
        patch.setattr(pipeline, "now_ms", lambda: now_ms() - 2 * HOUR_MS)
        assert console.run(*words).exit_code == 3
    console.run("del", evicted)
    resumed = console.run(*words)

    counts = json.loads(resumed.stdout)
    assert (counts["loaded"], counts["bad"], resumed.exit_code) == (1, 1, exit_code)
