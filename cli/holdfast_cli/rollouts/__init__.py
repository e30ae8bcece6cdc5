"""`holdfast rollout`: changes the settings of many devices in stages. See docs/guide/rollouts.md."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command", "managing", "showing", "typos", "waiting")
