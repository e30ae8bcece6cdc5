"""`python -m holdfast_chaos.regions.relay SECONDS FD FD`: carries IP packets between two TUN devices, late.

Not every kernel has netem. The proxies of other runs would not do either: they answer TCP's handshake and
acknowledge data at once, and need addresses of their own. The relay is a process, so that the harness's
load does not add to the delay. It ends with its standard input.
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
"""Under way. Further ones are dropped, as by a router."""


def relay(delay_s: float, one: int, other: int, until_readable: int) -> None:
    """Writes each packet of a descriptor to the other one, after the delay and in their order."""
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
