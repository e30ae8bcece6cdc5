"""`holdfast consumer`: the change queues of a namespace, through `client.changes`."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command")
