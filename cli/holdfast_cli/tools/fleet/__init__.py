"""`holdfast simulate-devices`: simulates devices that sync settings, go offline and reconnect."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "fleet", "mqtt_fleet", "simulate")
