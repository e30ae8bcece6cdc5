"""Commands that run a node or read its files: `serve` and `wal`."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "requirements", "serve", "wal")
