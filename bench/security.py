"""What TLS and rights cost: `python -m bench.security [--rounds N]`.

One cluster for each side runs all the time. They get the load in short turns and in random order, so that
a change of the machine's speed meets all of them. Each side is compared with the one before it, round by
round.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import random
import statistics
import tempfile
import time
from pathlib import Path

import holdfast
import uvloop

from bench.tally import tallied
from tests.integration.process_cluster import running
from tests.integration.secured_cluster import secured

TURN_S = 0.3
VALUE = bytes(256)
KEYS = [b"bench/%05d" % number for number in range(10_000)]


async def turn(client, kind, callers):
    """Operations a second; for one caller the median latency in ms."""
    calls = {
        "put": lambda place: client.put(KEYS[place], VALUE),
        "get": lambda place: client.get(KEYS[place]),
    }
    began = time.perf_counter()
    tally = await tallied(calls[kind], itertools.cycle(range(len(KEYS))), TURN_S, callers=callers)
    assert not tally.reasons, tally.reasons
    if callers == 1:
        return 1000 * statistics.median(tally.samples)
    return len(tally.samples) / (time.perf_counter() - began)


def report(kind, callers, figures):
    unit, change = ("/s", "%") if callers > 1 else (" ms", "ms")
    for (base, first), (side, second) in itertools.pairwise(figures.items()):
        changes = [100 * (b / a - 1) if callers > 1 else b - a for a, b in zip(first, second, strict=True)]
        low, median, high = statistics.quantiles(changes)
        print(
            f"{kind}, {callers} callers: {base} {statistics.median(first):.6g}{unit}, {side} {median:+.3f}"
            f" {change} (quartiles {low:+.3f}, {high:+.3f})",
            flush=True,
        )


async def measure(sides, rounds):
    async with contextlib.AsyncExitStack() as stack:
        clients = {
            name: await stack.enter_async_context(holdfast.connect(**how)) for name, how in sides.items()
        }
        for client in clients.values():
            await client.put_many(dict.fromkeys(KEYS, VALUE))
        for callers, kind in itertools.product((1, 256), ("get", "put")):
            figures = {name: [] for name in clients}
            for number in range(rounds):
                for name in random.Random(number).sample(list(clients), len(clients)):
                    figures[name].append(await turn(clients[name], kind, callers))
            report(kind, callers, figures)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=30)
    given, sides = parser.parse_args(), {}
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        sides["plaintext"] = {"endpoints": stack.enter_context(running(home / "plain")).endpoints}
        tls, rights = (stack.enter_context(secured(home / name)) for name in ("tls", "rights"))
        tls.run("auth disable")
        sides["TLS"] = {"endpoints": tls.endpoints, "tls": tls.tls}
        token = rights.user("bench", "read write -n default --prefix {user}/")
        sides["rights"] = {"endpoints": rights.endpoints, "tls": rights.tls, "api_token": token}
        uvloop.run(measure(sides, given.rounds))


if __name__ == "__main__":
    main()
