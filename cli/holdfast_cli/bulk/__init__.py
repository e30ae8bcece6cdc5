"""The pipeline through which `load`, `warm` and `device import` write, and the reading of an export."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "file_pages", "pipeline")
