"""`holdfast dev`: a cluster on this machine, with a worker and an MQTT broker if wanted."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command", "mosquitto", "security", "supervisor", "worker")
