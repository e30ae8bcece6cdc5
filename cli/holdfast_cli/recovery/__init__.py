"""`holdfast recover`. The nodes do the work."""

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command")
