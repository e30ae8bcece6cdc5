"""How a namespace is used: the figures of `namespace show`, and `namespace advise`."""

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "simulation")
