"""Device documents on real nodes: through stubs, the SDK, the command line and the example programs."""

from __future__ import annotations

import json
import os
import re
import runpy
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import grpc
import holdfast
import pytest
from holdfast._shared.documents.document import Document
from holdfast.errors import Reason, error
from holdfast.groups import Group
from holdfast.testing import FakeBlockingClient
from holdfast.v1 import cache_pb2
from holdfast.v1 import devices_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.device_record_pb2 import DeviceSearch
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast.v1.rollouts_pb2 import RolloutPlan
from holdfast_node.rollouts.change import Change

from tests.certificates import variables
from tests.integration import example_programs as programs
from tests.integration.chaos_runs import proofs_of_valid_run
from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command, secured
from tests.planted import device_bugs

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Four nodes, so that each shard has one without a replica."""
    with closing(ProcessCluster(tmp_path_factory.mktemp("devices"), nodes=4)) as started:
        started.device_ports = started.add_device_ports()
        started.start(init=True)
        command(started, "namespace create fleet --hashed --noevict --shards 2")
        command(started, "plan pause merge balance split-by-load")
        yield started


@pytest.fixture
def devices(cluster):
    with holdfast.connect_blocking(cluster.endpoints, namespace="fleet", timeout_s=60) as client:
        yield client.devices


@pytest.fixture
def stubs(cluster):
    with ExitStack() as stack:
        yield [DevicesStub(stack.enter_context(grpc.insecure_channel(at))) for at in cluster.device_ports]


def call(stub, method, device, **fields):
    request = getattr(pb, f"Devices{method}Request")(namespace="fleet", device=device, **fields)
    return getattr(stub, method)(request, timeout=100, wait_for_ready=True)


def shell(cluster, line):
    given = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "HOLDFAST_ENDPOINTS": cluster.endpoints,
    }
    return programs.run("sh", "-ec", line, cwd=cluster.home, environment=given | {"no_proxy": "*"})


def test_a_device_is_not_told_to_wait_for_a_full_queue(cluster, stubs):
    """The examples then sync without their report, and get their settings."""
    command(cluster, "namespace create behind --noevict --replicas 1")
    with holdfast.connect_blocking(cluster.endpoints, namespace="behind", timeout_s=60) as client:
        client.devices.update("lamp", {"mode": "eco"})
        command(cluster, "consumer create database --queue-size 1MiB -n behind")
        with suppress(holdfast.OutOfSpaceError):
            for number in range(9):
                client.put(f"ballast-{number}", bytes(600_000))
    sync = partial(pb.DevicesSyncRequest, namespace="behind", device="lamp")

    with pytest.raises(grpc.RpcError, match="queue of consumer") as refused:
        stubs[0].Sync(sync(reported='{"mode":"off"}'), timeout=60)

    assert "holdfast-retry-after-ms" not in dict(refused.value.trailing_metadata())
    assert stubs[0].Sync(sync(), timeout=60).patch == '{"mode":"eco"}'


def test_the_guides_work(cluster, stubs):
    """Their commands and their programs. The schema then holds on every node."""
    if not shutil.which("curl"):
        pytest.skip("curl is not installed")
    pages = ("guide/devices.md", "guide/firmware.md", "reference/firmware.md")
    text = "".join((programs.ROOT / "docs" / page).read_text() for page in pages)
    (cluster.home / "guide.py").write_text("".join(re.findall("```python\n(.*?)```", text, re.DOTALL)))
    lines = ["python guide.py", *re.findall(r"^\$ (.*)", text.replace("\\\n", ""), re.MULTILINE)[1:]]
    assert "grpc-status: 0" in shell(cluster, "\n".join(lines).replace("127.0.0.1:7400", cluster.address(2)))
    assert b'{"brightness":80,"net":{"mtu":1400}}' in (cluster.home / "response").read_bytes()
    for stub in stubs:
        with pytest.raises(grpc.RpcError, match="desired/brightness: 120"):
            call(stub, "Update", "lamp-17", desired='{"brightness":120}')


def test_a_history_outlasts_its_device_and_says_what_it_leaves_out(cluster, devices):
    def history(words):
        return shell(cluster, f"holdfast device history {words} -n fleet 2>&1 || true")

    for value in (1, 2, 3):
        devices.update("past", {f"f{number}": value for number in range(400)})
    devices.delete("past")

    (row,) = command(cluster, "device history past --limit 1 -n fleet")
    assert list(row) == ["revision", "time_ms", "section", "path", "value", "author", "previous"]
    assert (row["section"], row["value"], row["previous"]) == ("desired", None, 3)
    assert len(command(cluster, "device history past --limit 5000 -n fleet")) == 4 * 400
    assert "raise --limit" in history("past")
    assert command(cluster, "device history past --section labels -n fleet") == []
    assert "has no device 'never'" in history("never --section labels")


def test_the_command_line_keeps_text_as_text(cluster, devices):
    """In names, values and labels. It guesses no number, and unset creates nothing."""
    odd = "<b>[red]\x1b[2J\x9b\u202e灯"
    command(cluster, f"device set '{odd}' '{odd}={odd}' id=007 n=5 gone=1 --label '{odd}={odd}' -n fleet")
    command(cluster, f"device set '{odd}' version=1.10 -n fleet", 2)
    command(cluster, f"device unset '{odd}' gone n/below -n fleet")
    assert devices.get(odd).desired == {odd: odd, "id": "007", "n": 5}
    assert command(cluster, f"device history '{odd}' -n fleet")[0]["previous"] == 1
    verbs = ("show", "history", "list --prefix", "sync", "delete")
    shown = shell(cluster, "\n".join(f"holdfast device {verb} '{odd}' -n fleet 2>&1" for verb in verbs))
    assert "灯" in shown
    assert shown.replace("\n", "").isprintable()
    assert "evicts" in command(cluster, "device set d a=1", 3)["error"]


def test_the_command_line_reads_what_it_has_printed(cluster, devices, tmp_path):
    """It stores no wrapper as a setting, and deleting a field replaces no value above it."""
    devices.update("original", {"net": "dhcp"})
    for verb in ("show", "sync"):
        (tmp_path / verb).write_text(json.dumps(command(cluster, f"device {verb} original -n fleet")))
        command(cluster, f"device set copy-{verb} --file {tmp_path / verb} -n fleet")
        assert devices.get(f"copy-{verb}").desired == {"net": "dhcp"}
    (tmp_path / "part").write_text('{"desired": {"a": 1}}')
    assert "whole document" in command(cluster, f"device set x --file {tmp_path}/part -n fleet", 2)["error"]
    assert "desired/net/mtu:" in command(cluster, "device set x net/mtu=1e999 -n fleet", 2)["error"]
    assert "unset" in command(cluster, "device set original net/mtu=null -n fleet", 2)["error"]


def test_a_restore_takes_back_what_a_device_got_after_the_backup(cluster, devices, tmp_path):
    """Although the restored document has moved on since."""
    devices.update("restored", {"a": 1})
    backup = command(cluster, f"backup create {tmp_path} -n fleet")["backup"]
    devices.update("restored", {"lost": 1})
    ahead = devices.sync("restored")
    command(cluster, f"backup restore {backup} -n fleet --as again")
    command(cluster, "device set restored b=2 -n again")
    found = command(cluster, f"device sync restored --since {ahead.point} -n again")
    assert (found["full"], found["patch"]) == (True, {"a": 1, "b": 2})
    with holdfast.connect_blocking(cluster.endpoints, namespace="again") as restored:
        assert restored.devices.get("restored").version > ahead.version


def test_a_simulated_fleet_survives_a_killed_node(cluster, devices):
    """Every device ends with the settings of its document."""
    with ThreadPoolExecutor() as pool:
        line = "holdfast simulate-devices --devices 300 --offline 30% --changes 50 --duration 5s -o json"
        fleet = pool.submit(shell, cluster, line)
        eventually(lambda: fleet.done() or any(devices.list("sim-", differs=True)), "changes", 100)
        cluster.nodes[1].kill()
        cluster.nodes[1].start()
    cluster.wait_ready()
    assert json.loads(fleet.result())["wrong"] == 0


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("guarded")) as started:
        for line in (
            "namespace create fleet --noevict", "role create lamp", "role grant lamp device -n fleet",
            "user create lamp-* --role lamp",
        ):  # fmt: skip
            started.run(line)
        started.settle()
        yield started


def test_a_certificate_reaches_its_own_document_only(guarded):
    """On every node. A forwarded report keeps its author."""
    guarded.run("auth namespace fleet --authors")
    guarded.run("device set lamp-1 a=1 --label secret=x -n fleet")
    guarded.settle()
    own = guarded.certificates.client("lamp-1")
    for number, node in guarded.nodes.items():
        with node.channel(own) as channel:
            stub = DevicesStub(channel)
            assert call(stub, "Sync", "lamp-1", reported=f'{{"n":{number}}}').patch == '{"a":1}'
            assert "secret" not in str(call(stub, "Get", "lamp-1"))
            assert "secret" not in str(call(stub, "Update", "lamp-1", reported="{}", with_documents=True))
            for method, name, fields in (
                ("Sync", "lamp-10", {}), ("Update", "lamp-2", {"reported": "{}"}), ("Get", "lamp-2", {}),
                ("Watch", "lamp-2", {}), ("Watch", "lamp-1", {"section": "labels"}), ("Delete", "lamp-1", {}),
                ("Update", "lamp-1", {"desired": "{}"}), ("Update", "lamp-1", {"labels": "{}"}),
                ("Import", "lamp-1", {}),
            ):  # fmt: skip
                with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED"):
                    next(call(stub, method, name, **fields))
    authors = [row["author"] for row in guarded.run("device history lamp-1 --section reported -n fleet")]
    assert authors == ["lamp-1"] * 3


def test_a_device_does_not_see_the_names_of_its_rollouts(guarded):
    """They may tell of its group, as labels do."""
    document, change = Document("lamp-9", b"", 0, 1), Change(RolloutPlan(desired='{"a":2}'), "secret", "1")
    change.give(document, change.draft(document), 1)
    with guarded.connect(guarded.token, namespace="fleet") as client:
        client.put("lamp-9", document.encoded())
        assert "secret" in str(guarded.run("device history lamp-9 -n fleet"))
    with guarded.nodes[1].channel(guarded.certificates.client("lamp-9")) as channel:
        own = call(DevicesStub(channel), "Get", "lamp-9").document
    assert (own.desired.json, own.rollouts) == ('{"a":2}', {})


def test_a_token_reaches_no_key_and_its_watch_ends_with_it(guarded):
    """Nor the list or the schema."""
    with guarded.connect(guarded.user("solo", "device -n fleet"), namespace="fleet") as client:
        for act in (
            lambda: client.get("solo"), lambda: client.put("solo", "x"), client.devices.get_schema,
            lambda: list(client.devices.list("solo")), lambda: client.devices.set_schema({}),
        ):  # fmt: skip
            with pytest.raises(holdfast.PermissionDeniedError):
                act()
        with client.devices.watch("solo") as watch:
            assert watch.next(30).missing
            guarded.run("user delete solo")
            with pytest.raises(holdfast.UnauthenticatedError):
                watch.next(30)


def test_searches_and_the_fleet_watch_need_the_right_to_read_their_prefix(guarded):
    """A device has none, not even for its own name."""
    guarded.run("device set mine-1 a=1 -n fleet")
    acts = (
        lambda prefix: client.devices.count(prefix).total,
        lambda prefix: len([*client.devices.list(prefix, where="desired/a=1")]),
        lambda prefix: client.devices.watch_fleet(prefix).close() or 1,
    )
    for user, right in (("finder", "read --prefix mine-"), ("mine", "device")):
        with guarded.connect(guarded.user(user, f"{right} -n fleet"), namespace="fleet") as client:
            for act in acts:
                assert user == "mine" or act("mine-") == 1
                with pytest.raises(holdfast.PermissionDeniedError):
                    act("mine")


def test_a_search_tells_nothing_about_values_outside_its_prefix(guarded):
    """Whether the index can serve `<=` depends on how many values of the whole shard match."""
    guarded.run("namespace create pins --noevict --index reported/pin")
    with guarded.connect(guarded.user("owner", "admin -n pins"), namespace="pins") as owner:
        for name, pin in [("b/1", 5000), *((f"secret/{pin}", pin) for pin in range(300))]:
            owner.devices.sync(name, reported={"pin": pin})
    eventually(lambda: (guarded.run("namespace show pins")["index"] or {}).get("ready") == 3, "it is indexed")
    token = guarded.user("ann", "read --prefix b/ -n pins")
    with guarded.nodes[1].channel() as channel:
        options = {"metadata": [("authorization", f"Bearer {token}")], "timeout": 20}
        few, many = (
            DevicesStub(channel).Count(
                pb.DevicesCountRequest(namespace="pins", selection={"prefix": "b/", "where": [it]}),
                **options,
            )
            for it in ("reported/pin<=10", "reported/pin<=290")
        )
        scan = {
            "range": {"prefix": b"b/"},
            "device_search": DeviceSearch(may_use_index=True).SerializeToString(),
        }
        with pytest.raises(grpc.RpcError, match="may not read"):
            CacheStub(channel).Scan(cache_pb2.ScanRequest(namespace="pins", scan=scan), **options)

    assert few == many


def program(language, home, address):
    if language == "go":
        programs.go(programs.EXAMPLES / "go", "build", "-o", home / "bin/device", "./device")
        return [home / "bin/device", address, "lamp-go"]
    if language == "c":
        programs.need("libcurl4-openssl-dev libcjson-dev", Path("/usr/include/cjson").exists())
        flags = ("-std=c23", "-Wall", "-Wextra", "-Wpedantic", "-Werror", "-lcurl", "-lcjson", "-lm")
        programs.run("cc", programs.EXAMPLES / "device/device.c", *flags, cwd=home)
        return [home / "a.out", f"https://{address}", "lamp-c", "0.2"]
    return [sys.executable, programs.EXAMPLES / "device/device.py", address, "lamp-python"]


@pytest.mark.timeout(400)
@pytest.mark.parametrize("language", ["c", "go", "python"])
def test_an_example_device_takes_and_reports_its_settings(guarded, tmp_path, language):
    """With its certificate; deletions too. Before its start, its clock was far ahead."""
    try:
        words, name = program(language, tmp_path, guarded.address(2)), f"lamp-{language}"
    except programs.Missing as missing:
        pytest.skip(str(missing))
    given = os.environ | variables(guarded.certificates.client(name)._asdict())
    with ExitStack() as stack, guarded.connect(guarded.token, namespace="fleet") as client:
        client.devices.sync(name, reported={"old": 1}, sequence=1 << 60)
        stack.callback(stack.enter_context(subprocess.Popen(words, env=given)).kill)
        for patch in ({"a": "é" * 200, "n": {"x": 1, "y": [2]}}, {"a": {"b": 1}, "n": {"x": None}}):
            client.devices.update(name, patch)
            eventually(lambda: (found := client.devices.get(name)).reported == found.desired, "the report")


@pytest.mark.parametrize(
    ("reason", "connections"), [("OUT_OF_SPACE", 1), ("INVALID", 1), ("READ_ONLY", 1), ("BUSY", 2)]
)
def test_the_python_device_gets_its_settings_after_a_refusal(monkeypatch, reason, connections):
    """It syncs without a report that cannot be stored, and starts again after any other error."""
    clients = []

    def connect(*_, **__):
        clients.append(client := FakeBlockingClient())
        client.devices.update("lamp", {"mode": "eco"})
        if len(clients) == 1:
            client.fail_next("devices.sync", error(Reason[reason], "refused", retry_after_ms=1))
        return client

    def end_at_settings(text, file=None, **_):
        if file is None:
            sys.exit(text)

    monkeypatch.setattr(holdfast, "connect_blocking", connect)
    monkeypatch.setattr(sys, "argv", ["device.py", "127.0.0.1:7400", "lamp"])
    with pytest.raises(SystemExit, match="eco"):
        runpy.run_path(programs.EXAMPLES / "device/device.py", {"print": end_at_settings})
    assert len(clients) == connections


def test_no_device_misses_a_change_under_faults(tmp_path):
    """With concurrent updates, on four nodes."""
    assert proofs_of_valid_run(
        tmp_path / "run", "--workload fleet --nodes 4 --nemesis isolate-leader,reshape,kill-leader"
    )


@pytest.mark.extended
def test_the_checker_finds_forgotten_deletions(tmp_path):
    """`python -m tests.planted.device_bugs` tries all planted bugs."""
    assert "wrong document" in device_bugs.broken_rules("no-deletions", tmp_path / "run")


def test_a_fleet_is_imported_exported_and_imported_again(cluster, devices, tmp_path):
    """More devices than calls in flight. They keep their versions, and count as heard only after a sync."""
    shadows = [
        {"thingName": f"moved:{number}", "state": {"desired": {"level": number}}, "version": 100 + number}
        for number in range(300)
    ]
    (file := tmp_path / "shadows.json").write_text(json.dumps(shadows))

    assert command(cluster, f"device import {file} -n fleet")["created"] == 300
    assert command(cluster, f"device export {file} --prefix moved: -n fleet") == {"devices": 300}
    assert command(cluster, f"device import {file} --overwrite -n fleet")["unchanged"] == 300

    assert (devices.get("moved:7").version, devices.get("moved:7").heard_ms) == (107, None)
    assert devices.sync("moved:7").patch == {"level": 7}


def test_an_export_brings_its_groups_and_an_import_changes_none_that_exists(cluster, tmp_path):
    """Of two groups with one priority, the older still wins, although its name sorts last."""
    older = Group("old", {"tz": "UTC"}, prefix="a")
    younger = Group("new", {"tz": "CET"}, labels={"site": "oslo"})
    secret = Group("secret", {"pin": 1234}, prefix="b")
    for name in ("exported", "imported"):
        command(cluster, f"namespace create {name} --noevict")
    with (
        holdfast.connect_blocking(cluster.endpoints, namespace="exported", timeout_s=30) as source,
        holdfast.connect_blocking(cluster.endpoints, namespace="imported", timeout_s=30) as target,
    ):
        source.groups.apply([older, secret])
        source.groups.apply([younger])
        source.devices.update("ab1", desired={"level": 1}, labels={"site": "oslo"})
        source.devices.update("b1", desired={"level": 1})
        command(cluster, f"device export {tmp_path}/some.jsonl --prefix a -n exported")
        command(cluster, f"device export {tmp_path}/all.json -n exported")
        assert "secret" not in (tmp_path / "some.jsonl").read_text()

        assert command(cluster, f"device import {tmp_path}/some.jsonl -n imported --dry-run")[
            "created_groups"
        ]
        assert not target.groups.list()
        assert command(cluster, f"device import {tmp_path}/some.jsonl -n imported")["created"] == 1
        assert target.groups.list() == [younger, older]
        assert target.devices.get("ab1").source("tz") == ("group", "old")

        target.groups.apply([changed := Group("old", {"tz": "EET"}, prefix="a")], canary="100%")
        target.devices.update("b2", desired={"level": 2})
        differs, has_members = command(cluster, f"device import {tmp_path}/all.json -n imported")[
            "group_warnings"
        ]
        assert ("in place of old" in differs, "secret are created only with --groups" in has_members) == (
            True,
            True,
        )
        assert target.groups.list() == [younger, changed]
        assert target.devices.sync("ab1").patch == {"level": 1, "tz": "EET"}
        assert target.devices.sync("b1").patch == {"level": 1, "pin": 1234}

        command(cluster, f"device import {tmp_path}/all.json -n imported --groups")
        assert target.devices.sync("b2").patch == {"level": 2, "pin": 1234}
