"""Lowers the limits on requests, responses and watches while little memory is free.

Only this module sets the shares. Each buffer keeps its own limit, its count, and its rule for a full buffer.
"""

from __future__ import annotations

from holdfast_node import limits
from holdfast_node.network.server import Server
from holdfast_node.requests.context import NodeContext
from holdfast_node.shard.watcher import WatchBudget


def fit_buffers(context: NodeContext, server: Server, watches: WatchBudget, free_bytes: int) -> None:
    """Scales every buffer limit according to the amount of free memory."""
    streams_share = min(1.0, free_bytes / limits.HEADROOM_FOR_STREAMS_BYTES)
    bytes_share = max(limits.LEAST_BUFFERS_SHARE, min(1.0, free_bytes / limits.HEADROOM_FOR_BUFFERS_BYTES))
    if streams_share == server.calls.share and bytes_share == context.buffers_share:
        return
    watches.fit(streams_share, bytes_share)
    server.calls.share = streams_share
    server.received.share = bytes_share
    server.untaken.share = bytes_share
    context.buffers_share = bytes_share
    context.outboxes.share = bytes_share
    context.unsent.bytes_max = int(limits.NODE_UNSENT_BYTES_MAX * bytes_share)
