"""Who is connected, by the lines of Mosquitto's log."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from holdfast.v1.devices_pb2 import DeviceDocument
from holdfast_worker.mqtt.fetches import Fetches
from holdfast_worker.mqtt.topics import Settings


@pytest.mark.parametrize(
    "line",
    [
        "Client {} disconnected.",
        "Client {} closed its connection.",
        "Client {} has exceeded timeout, disconnecting.",
        "Client {} disconnected: Protocol error.",
        "Client {} [127.0.0.1:4711] disconnected: connection closed by client.",
        "Bad socket read/write on client {}: Unknown error.",
    ],
)
@pytest.mark.parametrize(("level", "name"), [("a4:cf:12", "a4:cf:12"), ("x: a%2Fb (1)", "x: a/b (1)")])
def test_a_rollout_waits_while_the_log_says_that_the_device_is_off(line, level, name):
    """It does not wait for a device that the log has not named."""
    fetches, document = Fetches(Settings(), Mock()), DeviceDocument(device=name, unfetched=True)
    assert not fetches.must_wait(document)
    fetches.read_log(f"1798306029: {line.format(level)}".encode())
    assert fetches.must_wait(document)
    fetches.read_log(
        f"1798306030: New client connected from ::1:4711 as {level} (p2, c0, k60, u'{level}').".encode()
    )
    assert not fetches.must_wait(document)
