"""Sets a cluster up: `cluster prepare`, `node install` and `cluster init`, in this order."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "host_file")
