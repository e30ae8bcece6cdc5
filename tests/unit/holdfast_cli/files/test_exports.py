"""holdfast_cli.files.exports: files of other products are read as these products mean them."""

from __future__ import annotations

import json

import pytest
from holdfast_cli.files.rows import Row

from tests.unit.holdfast_cli.files.reading import Read

ETCD = {
    "header": {"cluster_id": 2176592844006697136, "revision": 9, "raft_term": 2},
    "kvs": [
        {"key": "L2Jpbg==", "create_revision": 5, "mod_revision": 5, "version": 1, "value": "AP8="},
        {"key": "YTpb", "create_revision": 4, "mod_revision": 4, "version": 1},
        {"key": "/w==", "create_revision": 6, "mod_revision": 6, "version": 1, "value": "b24=", "lease": 0},
    ],
    "count": 3,
}  # fmt: skip
CONSUL = [
    {"key": "lamp/ 1", "flags": 0, "value": "b24="},
    {"key": "base64:x", "flags": 42, "value": ""},
]
CONSUL_API = [
    {"LockIndex": 0, "Key": "lamp/ 1", "Flags": 0, "Value": "b24=", "CreateIndex": 9, "ModifyIndex": 9},
    {"LockIndex": 0, "Key": "base64:x", "Flags": 42, "Value": None, "CreateIndex": 8, "ModifyIndex": 8},
]


@pytest.mark.parametrize("indent", [None, 2])
def test_keys_of_etcdctl_are_loaded(indent):
    """Keys and values are base64, and empty values are missing. A lost time to live is reported."""
    read = Read(json.dumps(ETCD, indent=indent) + "\n")

    assert [(row.key, row.value, row.ttl_ms) for row in read.rows] == [
        (b"/bin", b"\x00\xff", None), (b"a:[", b"", None), (b"\xff", b"on", None),
    ]  # fmt: skip
    assert read.bad == {}


@pytest.mark.parametrize("lease", [7, "7587869373123456789"])
def test_a_key_with_a_lease_does_not_become_permanent(lease):
    """etcd's HTTP API writes numbers as text."""
    read = Read(json.dumps(ETCD | {"kvs": [ETCD["kvs"][0], ETCD["kvs"][2] | {"lease": lease}]}))

    assert [row.key for row in read.rows] == [b"/bin"]
    assert ["turn leases into TTLs" in why for why in read.bad.values()] == [True]


def test_rows_of_etcdctl_may_be_filtered_before():
    """jq -c '.kvs[]' prints one in each line."""
    read = Read("".join(json.dumps(row) + "\n" for row in ETCD["kvs"]))

    assert [row.key for row in read.rows] == [b"/bin", b"a:[", b"\xff"]


@pytest.mark.slow
def test_an_export_on_one_long_line_is_read_in_pieces():
    """The whole of etcd is one line, longer than any legal row."""
    value = "b24h" * 100_000
    rows = [
        {"key": "YWJj", "create_revision": n, "mod_revision": n, "version": 1, "value": value}
        for n in range(30)
    ]

    read = Read(json.dumps({**ETCD, "kvs": rows, "more": True}, separators=(",", ":")))

    assert (len(read.rows), read.bad) == (30, {})


@pytest.mark.parametrize("export", [CONSUL, CONSUL_API])
def test_keys_of_consul_are_loaded(export):
    """Its keys are text, also if they look like base64:..., and its values are base64."""
    assert Read(json.dumps(export, indent="\t")).rows == [
        Row(2, b"lamp/ 1", b"on", None), Row(2 + len(export[0]) + 2, b"base64:x", b"", None),
    ]  # fmt: skip


def test_an_empty_etcd_has_no_rows():
    """Neither is it an error."""
    read = Read(json.dumps({"header": ETCD["header"]}))

    assert (read.rows, read.bad) == ([], {})
