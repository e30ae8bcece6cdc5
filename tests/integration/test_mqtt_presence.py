"""Connections and rejections of MQTT devices, from Mosquitto's log to the command line."""

import pytest
from holdfast.errors import PermissionDeniedError
from holdfast.v1.devices_pb2 import DevicesUpdateRequest
from holdfast_cli.tools.dev.mosquitto import PROGRAM

from tests.integration.mqtt_devices import Device
from tests.integration.process_cluster import eventually
from tests.integration.test_mqtt import broker, cluster, devices  # noqa: F401 - fixtures

pytestmark = [pytest.mark.skipif(PROGRAM is None, reason="needs mosquitto"), pytest.mark.slow]


def test_a_device_shows_as_connected_only_while_the_bridge_knows_it(broker, cluster, devices):  # noqa: F811
    """The device gets no notice of the notes, and its version stays."""

    def until(where):
        eventually(lambda: [each.name for each in devices.list(where=where)] == ["lamp"], where)

    with Device(broker, "lamp") as lamp:
        version = lamp.report("first", {"on": 1})["version"]
        lamp.next("update/documents")
        assert lamp.ask("update", b"{")["code"] == 400
        until("connection/state=connected")
        until("connection/rejected=true")
        assert cluster.run("device show lamp -n fleet")["connection"]["rejection"].startswith("400 ")
        assert lamp.ask("get")["version"] == version
        until("connection/rejected=false")
        assert lamp.unread == []
        devices.delete("lamp")
        lamp.next("delete/accepted")
        lamp.report("again", {"on": 1})
        until("connection/state=connected")
    until("connection/state=disconnected")
    with Device(broker, "lamp"):
        until("connection/state=connected")
        cluster.worker.kill()
        until("connection/state=unknown")


def test_a_device_cannot_record_its_own_connection_state(cluster):  # noqa: F811
    """Its right covers only reports."""
    with cluster.connect(cluster.user("own", "device -n fleet"), namespace="fleet") as client:
        note = DevicesUpdateRequest(device="own", connection={"connected": True})
        with pytest.raises(PermissionDeniedError, match="connection of"):
            client._thread.run(client._inner.devices._call(note, None))
