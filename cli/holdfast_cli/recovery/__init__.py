"""`holdfast recover`. The nodes do the work; the client loads at its first use, and gRPC with it."""

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "client")
