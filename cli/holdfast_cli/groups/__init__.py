"""`holdfast group`: gives groups of devices their default settings. See docs/guide/groups.md."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command", "group_file", "managing", "showing")
