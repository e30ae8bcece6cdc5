"""`holdfast worker`, `holdfast job ...`, and what the commands of each kind of job share."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "job", "managing", "tracking", "worker")
