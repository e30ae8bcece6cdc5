"""`holdfast namespace`: settings, usage statistics, and advice on the size."""

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command", "simulation")
