"""The client of the placement service, and an overview of the cluster made from its answers.

calls.py connects and runs a request. The modules that send requests load at their first use, and gRPC
with them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast_cli.lazy import load_on_use, on_use

__all__ = ["shard_messages"]

if TYPE_CHECKING:
    from holdfast._shared.protocol import shard_messages
else:
    shard_messages = on_use("holdfast._shared.protocol.shard_messages")

load_on_use(__name__, "access", "client", "comparison", "connection", "progress_display")
