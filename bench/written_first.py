"""Simulates keys that are written first and read later: `python -m bench.written_first [TRACE:ENTRIES...]`

It prints the hit ratios of the default policy and of exact LRU: for each load alone, and mixed with each
trace (see hit_ratio.py). A key of a load that is missed is lost, while a key of a trace is loaded again.
"""

from __future__ import annotations

import argparse
import heapq
import random
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path

from holdfast_node.eviction.policies import POLICIES

from bench.textbook import STEP

# READ_THROUGH stores the key after a miss. CHECK is a read that is expected to miss, and is not counted.
WRITE, READ, READ_THROUGH, CHECK, DELETE = range(5)
Call = tuple[int, bytes]
Life = Callable[[random.Random], list[tuple[float, int]]]
"""The calls for one key, each with its delay. The unit is the time in which new keys would fill the cache."""


def code(chance: random.Random) -> list[tuple[float, int]]:
    """Returns the calls for a one-time code. Most codes are entered once, and then deleted."""
    return [(0, WRITE), *([(chance.uniform(0.05, 0.5), READ), (0, DELETE)] if chance.random() < 0.7 else [])]


def session(chance: random.Random) -> list[tuple[float, int]]:
    """Returns the calls for a session.

    Half are never used, while the others are read a few times and sometimes written again.
    """
    calls = [(0.0, WRITE)]
    for _ in range(chance.randrange(1, 10) if chance.random() < 0.5 else 0):
        calls += [(chance.expovariate(8), READ), *([(0, WRITE)] if chance.random() < 0.2 else [])]
    return calls


def result(chance: random.Random) -> list[tuple[float, int]]:
    """Returns the calls for a stored result. Some results are fetched once, and none is deleted."""
    return [(0, WRITE), *([(chance.expovariate(4), READ)] if chance.random() < 0.6 else [])]


def checked(life: Life) -> Life:
    """Adds a lookup before the key exists, as Django makes for a new session."""
    return lambda chance: [(0, CHECK), *life(chance)]


LOADS: dict[str, Life] = {
    "codes": code,
    "sessions": session,
    "results": result,
    "checked sessions": checked(session),
    "polled results": checked(result),
}


def calls_of(life: Life, entries: int) -> Iterator[Call]:
    """Yields the calls for an endless series of keys, in the order of their times."""
    chance, number = random.Random(1), 0
    due: list[tuple[float, int, int, bytes]] = []
    while True:
        number += 1
        at = float(number)
        for order, (delay, kind) in enumerate(life(chance)):
            at += delay * entries
            heapq.heappush(due, (at, order, kind, b"new%07d" % number))
        while due and due[0][0] <= number:
            yield heapq.heappop(due)[2:]


def batches_of(life: Life, entries: int, trace: Sequence[bytes] = (), calls: int = 5) -> Iterator[list[Call]]:
    """Yields `calls` calls of the load after every `STEP` reads of the trace.

    Without a trace, it yields 40 calls for each entry of the cache.
    """
    load = calls_of(life, entries)
    for at in range(0, len(trace), STEP):
        yield [(READ_THROUGH, key) for key in trace[at : at + STEP]]
        yield from ([call] for call in islice(load, calls))
    if not trace:
        yield from ([call] for call in islice(load, 40 * entries))


class ExactLru:
    """The textbook's LRU, with the calls of a policy."""

    def __init__(self) -> None:
        self._keys: OrderedDict[bytes, int] = OrderedDict()

    def add(self, key: bytes, size: int) -> None:
        self._keys[key] = size

    def read(self, keys: Sequence[bytes]) -> None:
        for key in keys:
            self._keys.move_to_end(key)

    overwrite = read

    def miss(self, keys: Sequence[bytes]) -> None:
        """Does nothing, because LRU ignores misses."""

    def remove(self, key: bytes) -> None:
        del self._keys[key]

    def step(self) -> bytes | None:
        return self._keys.popitem(last=False)[0]


def hit_ratio(name: str | None, batches: Iterable[list[Call]], entries: int) -> float:
    """Simulates the named policy, or exact LRU for None, and returns its hit ratio in percent.

    All calls of a batch must be of one kind.
    """
    policy = POLICIES[name]() if name else ExactLru()
    held: set[bytes] = set()
    reads = misses = 0
    for batch in batches:
        kind, keys = batch[0][0], [key for _, key in batch]
        hits = [key for key in keys if key in held]
        missing = list(dict.fromkeys(key for key in keys if key not in held))
        if kind == DELETE:
            for key in hits:
                held.remove(key)
                policy.remove(key)
        elif kind == WRITE:
            policy.overwrite(hits)
        else:
            policy.miss(missing)
            policy.read(hits)
        if kind in (READ, READ_THROUGH):
            reads, misses = reads + len(keys), misses + len(missing)
        if kind in (WRITE, READ_THROUGH):
            while len(held) + len(missing) > entries:
                if (victim := policy.step()) is not None:
                    held.remove(victim)
            held.update(missing)
            for key in missing:
                policy.add(key, 100)
    return 100 * (1 - misses / reads)


def main() -> None:
    from bench.hit_ratio import read_trace

    parser = argparse.ArgumentParser(prog="python -m bench.written_first", description=__doc__)
    parser.add_argument("traces", nargs="*", metavar="TRACE:ENTRIES")
    parser.add_argument("--calls", type=int, default=5, help=f"of a load, after {STEP} reads of a trace")
    parser.add_argument("--length", type=int, default=100_000, help="reads of each trace")
    options = parser.parse_args()
    for path, _, size in (each.rpartition(":") for each in [":1000", *options.traces]):
        trace, entries, cells = read_trace(path, options.length) if path else [], int(size), []
        for name, life in LOADS.items():
            batches = list(batches_of(life, entries, trace, options.calls))
            ours, lru = (hit_ratio(policy, batches, entries) for policy in ("adaptive", None))
            cells.append(f"{name} {ours:.1f} ({lru:.1f})")
        print(f"{Path(path).name or 'alone'}: {', '.join(cells)}", flush=True)


if __name__ == "__main__":
    main()
