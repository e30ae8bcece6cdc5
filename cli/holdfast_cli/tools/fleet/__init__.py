"""`holdfast simulate-devices`: devices that sync, watch, report, fail and return."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "fleet", "mqtt_fleet", "simulate")
