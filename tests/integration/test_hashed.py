"""The command line in a hashed namespace. tests/virtual/test_hashed.py has the SDK and stubs."""

from __future__ import annotations

import holdfast
import pytest
from holdfast.units import Units

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import running

pytestmark = pytest.mark.slow

UNITS = Units(1, b"/", hashed=True)
KEYS = [f"SN-{number:05}/{name}" for number in range(100) for name in ("interval", "mode")]


@pytest.fixture(scope="module")
def command(tmp_path_factory):
    with running(tmp_path_factory.mktemp("hashed"), nodes=1) as cluster:
        command = Holdfast(cluster.endpoints)
        command.json("plan", "pause", "--all")
        command.json("namespace", "create", "devices", "--unit", "1", "--hashed", "--shards", "4")
        with holdfast.connect_blocking(cluster.endpoints, namespace="devices", timeout_s=30) as client:
            client.put_many(dict.fromkeys(KEYS, "v"))
        yield command


def shards_by(command):
    return command.json("shard", "list", "-n", "devices")


def test_the_command_line_prints_plain_keys_and_bounds_in_hex(command):
    """In `scan`, `shard locate` and `shard list`."""
    lines = command("scan", "SN-00042/", "-n", "devices", "--keys-only", "-o", "json").lines()
    assert [line["key"] for line in lines] == ["SN-00042/interval", "SN-00042/mode"]
    assert command.json("scan", "SN-", "-n", "devices", "--count") == {"count": len(KEYS)}
    first, second, *_ = shards_by(command)
    assert (first["start"], bytes.fromhex(second["start"]).rstrip(b"\0")) == ("", b"\x40")
    for key in KEYS[::50]:
        row = command.json("shard", "locate", key, "-n", "devices")
        assert row["start"] <= UNITS.placed(key.encode()).hex() < (row["end"] or "g")
    assert f"hash (-inf, {first['end']})" in command("shard", "list", "-n", "devices").out


def test_a_shard_is_split_at_a_hash_and_not_at_a_key(command):
    """One digit names the upper half of a byte."""
    group = str(shards_by(command)[0]["group"])
    refused = command("shard", "split", group, "--at", "SN-00042")
    assert (refused.status, "--at-hash" in refused.err) == (3, True)

    command.json("shard", "split", group, "--at-hash", "1")
    left, right, *_ = shards_by(command)
    assert right["start"] == "10"
    command.json("shard", "merge", str(left["group"]), str(right["group"]))
    assert len(shards_by(command)) == 4
