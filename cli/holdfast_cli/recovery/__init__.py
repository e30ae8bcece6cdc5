"""`holdfast recover`: asks the nodes to plan and apply a disaster recovery."""

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "command")
