"""A fleet with groups is upgraded from 0.7.0 under reads, syncs and writes, with a rollback on the way."""

from __future__ import annotations

import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import holdfast
import pytest

from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.release import released
from tests.release.stored_cluster import lead_all
from tests.release.upgrading import finalize, restart
from tests.release.working import worker

pytestmark = pytest.mark.slow

RELEASE = "0.7.0"
AT_ONCE = {"canary": "100%", "soak": 0, "deadline": 20}
SITES = {
    "plain": "oslo", "own": "oslo", "unset": "oslo", "row": "oslo", "leaver": "oslo", "aborted": "rome",
    "undone": "lima", "canary": "bergen", "waiting": "bergen", "outside": "nowhere",
}  # fmt: skip
OSLO = {"tz": "oslo-2", "hz": 50}
BEFORE = {
    "plain": OSLO, "own": OSLO | {"tz": "own"}, "unset": {"hz": 50}, "row": OSLO, "leaver": OSLO,
    "aborted": {"tz": "dim"}, "undone": {"tz": "lima"}, "canary": {"tz": "bergen"}, "waiting": {},
    "outside": {"mode": "dim"},
}  # fmt: skip
"""What each device runs at first, besides `count`. The rollout dim lies over an aborted default."""


def connect(endpoints, timeout_s=60):
    return holdfast.connect_blocking(endpoints, namespace="fleet", timeout_s=timeout_s)


def stored(client):
    return {device.name: without_count(device.desired) for device in client.devices.list()}


def without_count(settings):
    return {name: value for name, value in settings.items() if name != "count"}


def answer(client, *names):
    for name in names:
        client.devices.sync(name, reported=client.devices.sync(name).patch)


def write_history(client):
    devices, rollouts = client.devices, client.rollouts

    def start(name, site, values, **stages):
        rollouts.start(name, values, labels={"site": site}, standing=True, **(stages or AT_ONCE))

    for name, site in SITES.items():
        devices.update(name, {"count": 0}, labels={"site": site}, row_version=0 if name == "row" else None)
    devices.sync("canary")  # the device that was heard last goes first
    start("oslo", "oslo", {"tz": "oslo", "hz": 50})
    start("rome", "rome", {"tz": "rome"})
    start("lima", "lima", {"tz": "lima"})
    start("bergen", "bergen", {"tz": "bergen"}, canary=1, soak=3600, deadline=3600)
    assert {rollouts.wait(name).state for name in ("oslo", "rome", "lima")} == {"standing"}
    eventually(lambda: rollouts.get("bergen").counts["pending"] == 1, "the canary is written")
    answer(client, *SITES.keys() - {"waiting"})
    for name in ("oslo", "rome"):
        rollouts.abort(name)
    assert {rollouts.wait(name).state for name in ("oslo", "rome")} == {"aborted"}
    start("oslo-2", "oslo", {"tz": "oslo-2"})
    rollouts.start("dim", {"tz": "dim"}, prefix="aborted", **AT_ONCE)
    rollouts.start("mode", {"mode": "dim"}, prefix="outside", **AT_ONCE)
    assert rollouts.wait("oslo-2").state == "standing"
    devices.update("own", {"tz": "own"})
    devices.update("unset", {"tz": None})
    eventually(lambda: stored(client) == BEFORE, "the release has written all devices")
    answer(client, *SITES)
    assert {rollouts.wait(name).state for name in ("dim", "mode")} == {"done"}


class Load:
    """Writes, reads and syncs every device in turn. No call may fail.

    Attributes:
        runs: What the firmware of each device runs.
        seen: All settings that each device has ever run, in their order.
    """

    def __init__(self, client):
        self._devices, self._points, self._must_end, self.rounds = client.devices, {}, threading.Event(), 0
        self.runs, self.seen = {name: {} for name in SITES}, {name: [] for name in SITES}

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(1) as thread:
            self._task = thread.submit(self._run)
            try:
                yield self
            finally:
                self._must_end.set()
            self._task.result()

    def _run(self):
        for count in itertools.count(1):
            for name in SITES:
                self._devices.update(name, {"count": count}, row_version=count if name == "row" else None)
                assert self._devices.get(name).desired["count"] == count
                self._sync(name)
                assert self.runs[name]["count"] == count
            self.rounds = count
            if self._must_end.wait(0.1):
                return

    def _sync(self, name):
        changes = self._devices.sync(name, self._points.get(name), self.runs[name], replace=True)
        self._points[name], self.runs[name] = changes.point, changes.applied_to(self.runs[name])
        if self.seen[name][-1:] != [settings := without_count(self.runs[name])]:
            self.seen[name].append(settings)

    def wait_for_round(self):
        wanted = self.rounds + 2
        eventually(lambda: self.rounds >= wanted or (self._task.done() and self._task.result()), "a round")


def roll(cluster, environment, load):
    """The first node leads all shards while the versions are mixed, and every node judges a rollout."""
    for node in cluster.nodes.values():
        restart(cluster, node, environment)
        if node.number == 1:
            with closing(Placement(cluster)) as placement:
                lead_all(placement, node)
            for each in cluster.nodes.values():
                with connect(each.address) as client:
                    assert [it.device for it in client.rollouts.devices("dim")] == ["aborted"]
        load.wait_for_round()


def check_refusals(cluster):
    def refusal(write):
        with pytest.raises(holdfast.BusyError) as refused:
            write()
        return refused.value.message

    with connect(cluster.endpoints, timeout_s=3) as client, ThreadPoolExecutor(8) as threads:
        devices = client.devices
        writes = (
            lambda: devices.update("new", labels={"site": "oslo"}),
            lambda: devices.update("plain", labels={"site": "nowhere"}),
            lambda: devices.update("plain", {"tz": "own"}),
            lambda: devices.update("plain", {"hz": None}),
            lambda: devices.reset("own", "tz"),
            lambda: client.rollouts.start("new", {"tz": "new"}, prefix="new", standing=True),
        )
        assert all("`holdfast cluster upgrade --finalize`" in each for each in threads.map(refusal, writes))
    eventually(lambda: "groups-frozen" in str(command(cluster, "cluster health")), "it is a finding")


@pytest.mark.timeout(300)
def test_every_device_runs_what_it_should_and_only_changes_of_groups_wait(tmp_path):
    released.require(RELEASE)
    today, code = dict(os.environ), released.environment(RELEASE)
    with closing(ProcessCluster(tmp_path, environment=today | code)) as cluster:
        cluster.start(init=True)
        command(cluster, "namespace create fleet --hashed --noevict --shards 2")
        with connect(cluster.endpoints) as client:
            devices, rollouts = client.devices, client.rollouts
            with worker(cluster.endpoints, tmp_path, "", code):
                write_history(client)
            with Load(client).running() as load:
                with worker(cluster.endpoints, tmp_path, ""):
                    roll(cluster, today, load)
                    check_refusals(cluster)
                    devices.update("stranger", {"tz": "own"}, labels={"site": "nowhere"})
                    devices.update("plain", labels={"floor": "2"})
                    devices.update("own", {"tz": "own"})
                    rollouts.undo("dim")
                    assert rollouts.wait("dim").state == "undone"
                    roll(cluster, today | code, load)

                with worker(cluster.endpoints, tmp_path, "", code):
                    devices.update("served", labels={"site": "oslo"})
                    eventually(lambda: devices.get_desired("served") == {"tz": "oslo-2"}, "0.7.0 serves it")
                devices.reset("unset", "tz")
                devices.update("missed", labels={"site": "oslo"})
                devices.update("served", labels={"site": "nowhere"})
                roll(cluster, today, load)
                rollouts.undo("lima")
                finalize(cluster)

                check_groups(client)
                with worker(cluster.endpoints, tmp_path, ""):
                    check_rollouts(client, load)

    replaced = {"tz": "oslo", "hz": 50}
    assert load.seen == {
        "plain": [OSLO, replaced, {}], "row": [OSLO, replaced, {}], "unset": [{"hz": 50}, OSLO, replaced, {}],
        "own": [OSLO | {"tz": "own"}, {"tz": "own"}], "leaver": [OSLO, {}], "undone": [{"tz": "lima"}, {}],
        "aborted": [{"tz": "dim"}, {"tz": "rome"}, {}], "canary": [{"tz": "bergen"}, {}], "waiting": [{}],
        "outside": [{"mode": "dim"}, {}],
    }  # fmt: skip


def check_groups(client):
    """They work as soon as the upgrade is finalized, and without a worker."""
    devices = client.devices
    values = {each.name: (each.values, len(each.candidates)) for each in client.groups.list()}
    assert values == {"oslo": ({"tz": "oslo-2"}, 1), "rome": ({}, 1), "bergen": ({}, 1)}
    assert devices.update("new", labels={"site": "oslo"}).changed["desired"] == {"tz": "oslo-2"}
    devices.update("leaver", labels={"site": "nowhere"})
    assert without_count(devices.get_desired("leaver")) == {}
    devices.sync("aborted")
    assert "aborted" in [each.name for each in devices.list(default_problems=True)]


def check_rollouts(client, load):
    """The worker serves the devices that never sync, and every earlier rollout can be undone."""
    devices, rollouts = client.devices, client.rollouts
    missed = {"missed": {"tz": "oslo-2"}, "served": {}}
    eventually(lambda: {name: devices.get_desired(name) for name in missed} == missed, "both are rewritten")
    assert (rollouts.wait("lima").state, rollouts.get("bergen").state) == ("undone", "running")
    for names in (("oslo-2", "mode"), ("bergen", "rome", "oslo")):
        load.wait_for_round()
        for name in names:
            rollouts.undo(name)
        assert {rollouts.wait(name).state for name in names if name != "bergen"} == {"undone"}
    # Its undo has the soak time of an hour too.
    eventually(lambda: rollouts.get("bergen").counts["reverting"] == 1, "the canary is taken back")
    load.wait_for_round()
    own = {"own": {"tz": "own"}, "stranger": {"tz": "own"}}
    assert stored(client) == {name: {} for name in (*SITES, *missed, "new")} | own
