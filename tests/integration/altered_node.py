"""A node whose memory changes a value: `python -m tests.integration.altered_node`.

Takes the arguments of `python -m holdfast_node`. After SIGUSR1, the key `altered` has another last byte here.
"""

from __future__ import annotations

import asyncio
import signal
import sys

from holdfast_node.__main__ import main
from holdfast_node.process.node_parts import NodeParts

KEY = b"altered"
serve = NodeParts.serve


async def serve_and_alter(parts: NodeParts) -> None:
    def alter() -> None:
        for shard in parts._core.local_replicas.shards.values():
            pages = shard.state._space.pages
            if record := pages.get(KEY):
                pages.set(KEY, record[:-1] + b"?")

    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, alter)
    await serve(parts)


if __name__ == "__main__":
    NodeParts.serve = serve_and_alter
    sys.exit(main())
