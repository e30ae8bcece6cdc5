"""Relays IP packets between two TUN devices after a fixed delay.

Run it as `python -m holdfast_chaos.regions.relay SECONDS FD FD`. It exits when its standard input is closed.

Not every kernel has netem. The proxies of other runs are not suitable either: they complete the TCP handshake
and acknowledge data immediately, and they need their own addresses. The relay is a separate process, so that
the harness's load does not add to the delay.
"""

from __future__ import annotations

import os
import select
import sys
import time
from collections import deque
from contextlib import suppress
from typing import Final

PACKET_BYTES_MAX: Final = 65_536
PACKETS_MAX: Final = 50_000
"""The maximum number of packets in flight. Further packets are dropped, as a router would do."""


def relay(delay_s: float, one: int, other: int, until_readable: int) -> None:
    """Forwards packets between two file descriptors, in order and after the delay."""
    opposite = {one: other, other: one}
    under_way: deque[tuple[float, int, bytes]] = deque()
    while True:
        wait_s = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        for source in select.select([one, other, until_readable], [], [], wait_s)[0]:
            if source == until_readable:
                return
            packet = os.read(source, PACKET_BYTES_MAX)
            if len(under_way) < PACKETS_MAX:
                under_way.append((time.monotonic() + delay_s, opposite[source], packet))
        while under_way and under_way[0][0] <= time.monotonic():
            _, target, packet = under_way.popleft()
            with suppress(OSError):  # the device is down, so the packet is lost
                os.write(target, packet)


if __name__ == "__main__":
    relay(float(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]), sys.stdin.fileno())
