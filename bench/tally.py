"""Runs a call in the loops of `holdfast bench`, and keeps every latency, as goload does for the peers."""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator

import holdfast
from holdfast_cli.tools.bench.loops import Loops, clock

Call = Callable[[int], Awaitable[object]]


class Tally:
    """The results of a load.

    Attributes:
        samples: The latency of each successful call, in seconds.
    """

    def __init__(self) -> None:
        self.samples: array[float] = array("d")
        self.reasons: Counter[str] = Counter()


async def tallied(call: Call, numbers: Iterator[int], seconds: float, *, callers: int) -> Tally:
    """Calls `call` with each number in turn, from `callers` in a closed loop."""
    tally = Tally()
    add_sample = tally.samples.append

    async def operate(counts_from: float, _is_counted: bool) -> None:
        try:
            await call(next(numbers))
        except holdfast.HoldfastError as error:
            tally.reasons[f"{error.reason.name} {error.outcome.name}"] += 1
        else:
            add_sample(clock() - counts_from)

    await Loops(operate, callers=callers, seconds=seconds, rate=None).run(clock())
    return tally
