"""The process of the device port. Its node starts it, with their socket as standard input."""

from __future__ import annotations

import ctypes
import gc
import os
import signal
import socket
import sys

NICE = 10
"""A lower priority than the node, so its other callers do not wait for the fleet on full cores."""
GC_THRESHOLDS = 20_000, 5, 200
"""As in a node: with the default ones, the collector would scan the waiting calls again and again."""
_SET_PARENT_DEATH_SIGNAL = 1  # linux/prctl.h


def main() -> None:
    """Ends the process without any cleanup, so that its port is free at once."""
    for number in (signal.SIGTERM, signal.SIGINT):  # the node handles them, and stops this process
        signal.signal(number, signal.SIG_IGN)
    ctypes.CDLL(None).prctl(_SET_PARENT_DEATH_SIGNAL, signal.SIGKILL)  # a frozen process would keep the port
    import uvloop

    from holdfast_node.rpc.device_port.port import Port

    async def run() -> None:
        await Port().run(socket.socket(fileno=sys.stdin.fileno()))
        os._exit(0)

    os.nice(NICE)  # before gRPC starts its threads, which inherit it
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    uvloop.run(run())


if __name__ == "__main__":
    main()
