"""`holdfast mirror`: a copy of namespaces in another region. See docs/operations/regions.md."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command", "managing", "replaced", "status")
