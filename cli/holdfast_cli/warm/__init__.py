"""`holdfast warm`: fills a cache from a database, a file or another cluster."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command", "database", "drivers", "sources", "warming", "device_warming", "row_warming")
