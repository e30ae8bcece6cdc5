"""`holdfast mqtt`: creates the bridge between an MQTT broker and device documents."""

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "create")
