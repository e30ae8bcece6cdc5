"""`holdfast shell`: the commands of the command line, at a prompt or from a script, over one connection."""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command")
