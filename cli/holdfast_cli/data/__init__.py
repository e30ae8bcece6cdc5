"""Commands that read and write keys."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(
    __name__,
    "delete",
    "dry_runs",
    "evictions",
    "get",
    "json_document",
    "keys",
    "load",
    "loader",
    "sample_settings",
    "scan",
    "txn",
    "txn_spec",
    "watch",
    "written_keys",
)
