"""The documents and rollouts of release 0.6.0 come under the rule of own values and defaults unchanged."""

from __future__ import annotations

import sys
from contextlib import closing

import holdfast
import pytest

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import ProcessCluster, eventually
from tests.release import released
from tests.release.upgrading import finalize
from tests.release.working import worker

pytestmark = pytest.mark.slow

RELEASE = "0.6.0"
OSLO, DEFAULTS = {"site": "oslo"}, {"tz": "oslo", "hz": 50}
SETTINGS = {
    "plain": DEFAULTS | {"dim": 9},
    "own": {"tz": "own", "hz": 60, "dim": 9},
    "unset": {"hz": 50, "dim": 9},
    "unset before": {"hz": 50, "dim": 9},
    "row": {"dim": 9},
}


def connect(endpoints):
    return holdfast.connect_blocking(endpoints, namespace="fleet", timeout_s=30)


def settings(client):
    return {device.name: device.desired for device in client.devices.list()}


def write_history(client):
    devices, rollouts = client.devices, client.rollouts
    own = {"own": {"tz": "own", "hz": 60}, "unset before": {"tz": "own"}}
    for name in SETTINGS:
        devices.update(name, own.get(name, {}) | {"dim": 1}, labels=OSLO)
    rollouts.start("oslo", DEFAULTS, labels=OSLO, standing=True, canary="100%", soak=0)
    rollouts.wait("oslo")
    for name in ("unset", "unset before"):
        devices.update(name, {"tz": None})
    devices.update("row", {"dim": 1}, row_version=1)
    rollouts.start("dim", {"dim": 9}, canary="100%", soak=0)
    eventually(lambda: settings(client) == SETTINGS, "the release has written all devices")
    for name, values in SETTINGS.items():
        devices.sync(name)
        devices.sync(name, reported=values)
    assert rollouts.wait("dim").state == "done"


def write_with_the_release(endpoints):
    Holdfast(endpoints).json("namespace", "create", "fleet", "--hashed", "--noevict", "--replicas", "1")
    with connect(endpoints) as client:
        write_history(client)


def test_settings_stay_and_rollouts_can_be_undone(tmp_path):
    released.require(RELEASE)
    with closing(ProcessCluster(tmp_path, nodes=1)) as cluster:
        today, earlier = cluster.environment, released.environment(RELEASE)
        cluster.environment = today | earlier
        cluster.start(init=True)
        with worker(cluster.endpoints, tmp_path, "", earlier):
            released.run(RELEASE, __name__, cluster.endpoints)
        cluster.nodes[1].stop()
        cluster.environment = today
        cluster.start()
        finalize(cluster)

        with connect(cluster.endpoints) as client:
            devices = client.devices
            with worker(cluster.endpoints, tmp_path, ""):
                eventually(
                    lambda: all(len(devices.get(name).defaults) == 2 for name in SETTINGS),
                    "each member knows its defaults",
                )
                assert settings(client) == SETTINGS

                devices.reset("unset before", "tz")
                devices.update("row", {"dim": 1}, row_version=1)
                assert [devices.get_desired(name)["tz"] for name in ("unset before", "row")] == ["oslo"] * 2

                undone = {name: {"dim": 1} for name in SETTINGS} | {"own": SETTINGS["own"] | {"dim": 1}}
                for name in ("oslo", "dim"):
                    client.rollouts.undo(name)
                eventually(lambda: settings(client) == undone, "both rollouts are taken back")


if __name__ == "__main__":
    write_with_the_release(*sys.argv[1:])
