"""`holdfast certs`, on real files."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from holdfast._shared.device_names import USER_NAME
from holdfast_cli.app import root
from holdfast_worker.mqtt.topics import spelling

from tests.device_names import NAMES


def certs(line):
    return CliRunner().invoke(root, ["certs", *line.split()], catch_exceptions=False)


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for line in ("ca --days 10", "node --id 1 A.example.com ::1", "client me"):
        assert certs(line).exit_code == 0


def test_a_ca_is_retired_only_after_its_certificates_were_renewed():
    """Names and hosts stay."""
    certs("ca --rotate")
    assert "an earlier CA has signed me.crt, node-1.crt" in certs("ca --retire").stderr
    certs("renew")
    certs("ca --retire")

    ca, me, node = json.loads(certs("show -o json").stdout)
    assert (node["name"], node["hosts"]) == ("holdfast-node-1", ["a.example.com", "::1"])
    assert me["issuer"] == node["issuer"] == ca["name"]


def test_a_host_name_with_an_underscore_gets_a_warning():
    """Compose makes such names, and only some clients refuse them."""
    result = certs("node cache_1")

    assert result.exit_code == 0
    assert "Java refuses host names with '_', as in cache_1" in result.stderr


def test_keys_are_private_and_no_certificate_outlives_its_ca():
    """Its date would promise too much."""
    assert {file.stat().st_mode & 0o777 for file in Path("certs").glob("*.key")} == {0o600}
    assert len({row["valid_until"] for row in json.loads(certs("show -o json").stdout)}) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("ca", "already has a CA"),
        ("client me", "--replace"),
        ("client ca --replace", "must not be 'ca'"),
        ("client ../x", "a name consists of"),
        ("client lamp-*", "is a wildcard user"),
        ("client lamp-* --device pump", "does not cover"),
        ("client lamps --device holdfast-bridge --mqtt", "all shadows"),
        ("client lamp-17 --mqtt", "add --device"),
        ("revoke", "one of FILE, KEY and --device"),
        ("client holdfast-node", "are for nodes"),
        ("node --id 1 --replace host:7400", "without a port"),
        ("node 10.0.0.256", "not a host name or IP address"),
        ("show certs/me.key", "has no certificate"),
    ],
)
def test_a_mistake_changes_no_file(line, cause):
    """And names its cause."""
    before = {file: file.read_bytes() for file in Path("certs").iterdir()}

    assert cause in certs(line).stderr
    assert {file: file.read_bytes() for file in Path("certs").iterdir()} == before


def test_a_fleet_gets_its_certificates_with_one_command():
    """File names differ in more than case. A second run keeps the files, and a renewal keeps the devices."""
    Path("names").write_bytes("\r\n".join((*NAMES, "", NAMES[0])).encode("utf-8-sig"))
    first, second = (
        [*map(json.loads, certs("client lamps --devices names").stdout.splitlines())] for _ in range(2)
    )
    certs("renew")
    shown = [row for row in json.loads(certs("show -o json").stdout) if row["kind"] == "device"]

    assert [(row["device"], row["created"]) for row in first] == [(name, True) for name in NAMES]
    assert second == [row | {"created": False} for row in first]
    assert len({row["file"].lower() for row in first}) == len(NAMES)
    assert {(row["user"], row["device"]) for row in shown} == {("lamps", name) for name in NAMES}
    assert not any(USER_NAME.fullmatch(row["name"]) for row in shown), "it could be mistaken for a user"
    assert all(row["name"] == spelling(row["device"]) or "#" in row["name"] for row in shown), (
        "a broker would see another device"
    )


def test_a_broker_reads_the_name_as_it_is_in_topics():
    """Also after a renewal, and if the device has a certificate for the nodes alone."""
    Path("names").write_bytes("\n".join(NAMES).encode())
    assert "add --mqtt" in certs("client lamps --devices names").stderr
    made = certs("client lamps --devices names --mqtt")
    certs("renew")
    files = " ".join(json.loads(line)["file"] for line in made.stdout.splitlines())

    assert "--mqtt" not in made.stderr
    assert [row["name"] for row in json.loads(certs(f"show {files} -o json").stdout)] == [
        *map(spelling, NAMES)
    ]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "has no names"),
        ("deviceId,site\na,b\n,c", "line 3: the row names no device"),
        ('a\n{"device": "b"}', "line 2"),
        ('a\n"b"\n', "line 2"),
        ("a\nb\tc", "control character"),
        ("a\n" + "é" * 385, "770 bytes"),
    ],
)
def test_a_wrong_list_of_names_gives_no_device_a_certificate(text, cause):
    """The message names the line."""
    Path("names").write_bytes(text.encode())
    before = set(Path("certs").iterdir())

    assert cause in certs("client lamps --devices names").stderr
    assert set(Path("certs").iterdir()) == before
