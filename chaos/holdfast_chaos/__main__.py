"""The entry point of `python -m holdfast_chaos`."""

from __future__ import annotations

import logging
import os

# Must be set before gRPC is imported. The harness starts processes by exec and never forks, but gRPC's fork
# handlers would log a warning for each of them.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

from holdfast_chaos.cli import root

if __name__ == "__main__":
    logging.getLogger("holdfast").addHandler(logging.NullHandler())  # clients warn of every injected fault
    root(prog_name="python -m holdfast_chaos")
