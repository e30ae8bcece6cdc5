"""Groups through the command line and the SDK, on a node with rights. Only the last test has a worker."""

from __future__ import annotations

import json
import re
import subprocess
import sys

import holdfast
import pytest
from holdfast.groups import Group
from holdfast.testing import FakeBlockingClient
from holdfast_cli.rollouts import waiting

from tests.integration.secured_cluster import invoked, secured, variables
from tests.integration.workers import worker
from tests.repo.sources import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("groups"), nodes=1) as started:
        started.owner = started.token
        yield started


class Fleet:
    """A namespace of its own for one test."""

    def __init__(self, cluster, client, file):
        self.cluster, self.client, self.file = cluster, client, file

    def json(self, line, status=0):
        return self.cluster.run(f"{line} -n {self.client.namespace}", status)

    def text(self, line, status=0, environment=None):
        """Returns what a command prints, with single spaces."""
        done = invoked(self.cluster, f"{line} -n {self.client.namespace}", status, environment)
        return " ".join(done.output.split())

    def apply(self, groups, options="", status=0):
        self.file.write_text(json.dumps(groups))
        return self.text(f"group apply {self.file} {options}", status)

    def synced(self, device):
        return self.client.devices.sync(device).patch


@pytest.fixture
def fleet(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(waiting, "WORKER_S", waiting.POLL_S)
    namespace = f"fleet-{len(cluster.run('namespace list'))}"
    cluster.run(f"namespace create {namespace} --noevict")
    with cluster.connect(cluster.token, namespace=namespace) as client:
        yield Fleet(cluster, client, tmp_path / "groups.json")


ALL = {"name": "all", "all_devices": True, "values": {"tz": "UTC", "net": {"mtu": 1400}}}
OSLO = {"name": "oslo", "labels": {"site": "oslo"}, "priority": 10, "values": {"tz": "CET", "gain": 1.0}}


def test_a_file_is_compared_applied_and_pruned_only_when_confirmed(fleet):
    fleet.apply([ALL, OSLO])
    fleet.client.devices.update("lamp", labels={"site": "oslo"})
    assert fleet.apply(fleet.json("group list"), "--prune") == "groups: 2 unchanged"
    assert fleet.apply(fleet.json("group show oslo")) == "groups: 1 unchanged"
    changed = [ALL | {"values": {"tz": "GMT", "on": True}}]

    assert fleet.apply(changed, "--prune --canary 100% --dry-run") == (
        '~ all (--all): 1 member, at once - net/mtu: 1400 + on: true ~ tz: "UTC" -> "GMT"'
        ' - oslo (--label site=oslo): 1 member, at once - gain: 1.0 - tz: "CET"'
        " groups: 1 changed, 1 deleted dry run: nothing was changed"
    )
    assert "deletes 1 group (oslo): confirm it" in fleet.apply(changed, "--prune --canary 100%", 2)
    assert "on 1 device: confirm it with --confirm oslo" in fleet.text("group delete oslo", 2)
    assert fleet.synced("lamp") == {"tz": "CET", "gain": 1.0, "net": {"mtu": 1400}}

    said = fleet.apply(changed, f"--prune --canary 100% --confirm {fleet.client.namespace}")
    assert "2 groups already counts for every sync" in said
    assert "holdfast worker" in said
    assert fleet.synced("lamp") == {"tz": "GMT", "on": True}
    assert fleet.client.groups.list() == [Group("all", {"tz": "GMT", "on": True}, all_devices=True)]


def test_a_standing_rollout_says_what_counts_without_a_worker(fleet, monkeypatch):
    fleet.client.devices.update("lamp", labels={"site": "oslo"})
    start = "rollout start first a=1 b=2 --label site=oslo --standing --group oslo --priority 3"
    assert "would count for all members after the last stage" in fleet.text(f"{start} --dry-run")

    assert "oslo with priority 3: the change already counts" in fleet.text(f"{start} --canary 100%")
    assert "nothing was changed, because rollout first already stands" in fleet.text("rollout abort first")
    assert "first stands, but" in fleet.cluster.run(f"job delete {fleet.client.namespace}/first", 2)["error"]
    assert fleet.synced("lamp") == {"a": 1, "b": 2}

    assert "counts only for" in fleet.text("rollout start less --unset b --label site=oslo --standing")
    assert "FIELD VALUE WITH less a 1 - b 2 (removed)" in fleet.text("group show oslo")
    monkeypatch.setattr(waiting, "STUCK_S", 0)
    assert "counts for nobody. Every sync obeys that" in fleet.text("rollout undo first --timeout 1s", 4)
    assert fleet.synced("lamp") == {}


def test_a_file_that_the_groups_match_still_waits_for_the_members(fleet, monkeypatch):
    fleet.client.devices.update("lamp", labels={"site": "oslo"})
    fleet.apply([OSLO], "--canary 100%")
    monkeypatch.setattr(waiting, "STUCK_S", 0)
    assert "oslo-1 is stored, but makes no progress" in fleet.apply([OSLO], "--wait --timeout 1s", 4)

    fleet.client.rollouts.start("bad", {"tz": "?"}, labels={"site": "oslo"}, standing=True)
    fleet.client.rollouts.abort("bad")
    assert "keep it until `holdfast rollout undo bad" in fleet.apply([OSLO])


def test_a_file_that_has_a_path_as_a_name_is_warned_of(fleet):
    assert "'net/mtu' is the name of one" in fleet.apply([ALL | {"values": {"net/mtu": 1}}], "--dry-run")


def test_a_device_says_where_its_values_come_from_except_to_itself(fleet):
    devices, namespace = fleet.client.devices, fleet.client.namespace
    fleet.apply([ALL | {"values": {"tz": "UTC", "a": 1, "b": 1}}, OSLO])
    devices.update("lamp", {"a": 2}, reported={"gain": 7})
    devices.update("lamp", {"b": None}, labels={"site": "oslo"})
    assert devices.get("lamp").source("tz") == ("group", "oslo")
    devices.update("lamp", labels={"site": "bergen"})

    lamp = devices.get("lamp")
    kinds = [lamp.source(path) for path in ("tz", "/a", "b", "gain", "absent")]
    assert kinds == [("group", "all"), ("own", None), ("unset", None), ("fallback", None), None]
    assert [each.source(path).kind for each in devices.list() for path in ("a", "b")] == ["unknown"] * 2
    devices.update("nested", {"net": {"mtu": 1}, "none": {}})
    assert [devices.get("nested").source(path) for path in ("net", "none")] == [None, ("own", None)]
    shown = fleet.text("device show lamp")
    assert re.search(r"own \(group all: 1\) .* unset \(group all: 1\) .* fallback .* group all$", shown)

    fleet.cluster.user("lamps", f"device -n {namespace}")
    own = {"HOLDFAST_TOKEN": fleet.cluster.run("token create lamps --device lamp")["secret"]}
    fleet.cluster.settle()
    sources = fleet.cluster.run(f"device show lamp -n {namespace}", 0, own)["sources"]
    assert sources == {path: {"source": "unknown"} for path in ("/a", "/gain", "/tz")}


def test_a_withheld_default_is_counted_and_listed_with_its_reason(fleet):
    fleet.client.devices.set_schema({"maxProperties": 2})
    fleet.apply([OSLO])
    fleet.client.devices.update("full", {"a": 1}, labels={"site": "oslo"})
    fleet.client.devices.update("fine", labels={"site": "oslo"})

    command = re.search("members 2 problems 1 device: see `holdfast (.*?)`", fleet.text("group show oslo"))[1]

    listed = invoked(fleet.cluster, command).stdout.splitlines()[1:]
    assert [line.split()[0] for line in listed] == ["full"]
    assert "of group oslo: withheld: " in listed[0]
    assert 'withheld (group oslo: "CET")' in fleet.text("device show full")


def test_a_default_that_has_not_arrived_is_pending_and_not_withheld(fleet):
    """No worker runs, so nothing rewrites the member."""
    fleet.client.devices.update("lamp", {"a": 1}, labels={"site": "oslo"})
    fleet.apply([OSLO], "--canary 100%")

    assert 'pending (group oslo: "CET")' in fleet.text("device show lamp")


def test_the_sdk_names_what_is_wrong(fleet):
    with pytest.raises(holdfast.InvalidError, match="select"):
        fleet.client.groups.apply([Group("all", {"a": 1})])
    with pytest.raises(holdfast.InvalidTypeError, match="a list of Group"):
        fleet.client.groups.apply([ALL])
    with FakeBlockingClient() as fake, pytest.raises(holdfast.InvalidError, match="no rollouts or groups"):
        fake.groups.list()


def test_the_program_of_the_guide_runs(cluster, monkeypatch):
    """It has assertions of its own."""
    cluster.run("namespace create fleet --noevict")
    (program,) = re.findall("```python\n(.*?)```", (ROOT / "docs/guide/groups.md").read_text(), re.DOTALL)
    given = {"HOLDFAST_ENDPOINTS": cluster.endpoints, "HOLDFAST_TOKEN": cluster.token}
    for name, value in (given | variables(cluster.tls._asdict())).items():
        monkeypatch.setenv(name, str(value))

    subprocess.run([sys.executable, "-c", program], check=True)


def test_waiting_ends_when_gets_show_the_defaults_and_a_null_column_blames_no_rollout(fleet):
    devices = fleet.client.devices
    devices.update("lamp", {"tz": "EET"}, row_version=1)

    with worker(fleet.cluster):
        assert "are up to date" in fleet.apply([ALL], "--canary 100% --wait")
    assert devices.get("lamp").desired == {"tz": "EET", "net": {"mtu": 1400}}
    devices.update("lamp", {"a": 1}, row_version=2)

    (row, *_) = (each for each in fleet.json("device history lamp") if each["path"] == "/tz")
    assert (row["value"], row.get("group"), row.get("rollout")) == ("UTC", "all", None)
