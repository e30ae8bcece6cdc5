"""Runs a call in the loops of `holdfast bench`, and keeps every latency, as goload does for the peers."""

from __future__ import annotations

import math
from array import array
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator

import holdfast
from holdfast_cli.tools.bench.loops import Loops, clock

Call = Callable[[int], Awaitable[object]]
OPEN_S = 0.25
"""An open loop has a caller for each request of this period. Further requests wait, and the wait counts."""


class Tally:
    """The results of a load.

    Attributes:
        samples: The latency of each successful call, in seconds.
        dropped: The number of requests of an open loop that were never sent.
    """

    def __init__(self) -> None:
        self.samples: array[float] = array("d")
        self.reasons: Counter[str] = Counter()
        self.dropped = 0


async def tallied(
    call: Call, numbers: Iterator[int], seconds: float, *, callers: int = 1, rate: float | None = None
) -> Tally:
    """Calls `call` with each number in turn: from `callers` in a closed loop, or at `rate` per second."""
    tally = Tally()
    add_sample = tally.samples.append

    async def operate(counts_from: float, _is_counted: bool) -> None:
        try:
            await call(next(numbers))
        except holdfast.HoldfastError as error:
            tally.reasons[f"{error.reason.name} {error.outcome.name}"] += 1
        else:
            add_sample(clock() - counts_from)

    if rate:
        callers = math.ceil(rate * OPEN_S)
    tally.dropped = await Loops(operate, callers=callers, seconds=seconds, rate=rate).run(clock())
    return tally
