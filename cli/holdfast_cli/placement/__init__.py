"""The client of the placement service, and an overview of the cluster made from its answers.

calls.py connects and runs a request. The modules that send requests load at their first use, and gRPC
with them.
"""

from __future__ import annotations

from holdfast_cli.lazy import load_on_use

load_on_use(__name__, "access", "client", "comparison", "connection", "progress_display")
