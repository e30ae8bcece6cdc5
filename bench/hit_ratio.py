"""Replays traces on a cluster, beside textbook simulations: `python -m bench.hit_ratio TRACE:ENTRIES...`

A trace is a file of the Caffeine simulator: .xz with 32-bit big-endian numbers, or .gz with one number a
line. Each number is a read. A replay reads 20 keys at a time and then stores the missing ones, in a namespace
whose budget holds ENTRIES keys. With --advice, the predictions of `namespace advise` are compared with
further replays at their sizes.
"""

from __future__ import annotations

import argparse
import gzip
import lzma
import statistics
import struct
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import holdfast
from holdfast_node.limits import KEY_OVERHEAD_BYTES, MIB

from bench import textbook
from bench.bench import Bench
from tests.integration.command_line import Holdfast

KEY_BYTES = 10
TTL_MS = 86_400_000
"""It outlasts a replay, and lets the default policy evict the keys."""


def read_trace(path: str, length: int) -> list[bytes]:
    """Reads the first `length` keys of a trace."""
    if path.endswith(".xz"):
        with lzma.open(path) as packed:
            numbers = [number for (number,) in struct.iter_unpack(">I", packed.read(4 * length))]
    else:
        with gzip.open(path, "rt") as lines:
            numbers = [int(line) for line in lines if line.strip().isdigit()][:length]
    return [b"%0*d" % (KEY_BYTES, number) for number in numbers]


def replay(
    endpoints: str,
    policy: str,
    trace: Sequence[bytes],
    entries: int,
    *,
    followers: bool,
    disturbed: bool,
    permanent: int = 0,
) -> tuple[float, dict[float, float]]:
    """Replays a trace, and returns its hit ratio in percent and the predictions of `namespace advise`.

    Args:
        followers: Whether any replica may serve reads.
        disturbed: Whether to change the leader halfway, and then split the shard into two with half the
            budget each.
        permanent: How many keys without a TTL to store first, in additional room.
    """
    command, name = Holdfast(endpoints), f"trace{time.time_ns()}"
    size = max(1200, 2 * MIB // entries + 1)  # half the budget is still a valid one
    value, budget = b"v" * (size - KEY_BYTES - KEY_OVERHEAD_BYTES), (entries + permanent) * size
    # Hashed, so that a split divides the load as it divides the budget.
    command.json("namespace", "create", name, "--hashed", "--budget", str(budget), "--eviction", policy)
    [group] = [str(shard["group"]) for shard in command.json("shard", "list") if shard["namespace"] == name]
    level = holdfast.Level.SESSION if followers else holdfast.Level.LINEARIZABLE
    with holdfast.connect_blocking(endpoints, namespace=name, level=level, timeout_s=20) as client:
        for first in range(0, permanent, 500):
            numbers = range(first, min(first + 500, permanent))
            client.put_many({(b"p%d" % number).ljust(KEY_BYTES): value for number in numbers})

        def misses(part: Sequence[bytes]) -> int:
            return textbook.replay(
                part,
                lambda keys: [key for key, hit in zip(keys, client.get_many(keys), strict=True) if not hit],
                lambda keys: client.put_many(dict.fromkeys(keys, value), ttl_ms=TTL_MS),
            )

        half, later = len(trace) // 2, len(trace) * 6 // 10
        count = misses(trace[:half])
        if disturbed:
            command.json("shard", "transfer-leader", group)
        count += misses(trace[half:later])
        if disturbed:
            command.json("shard", "split", group, "--at-hash", "80")
            command.json("namespace", "set", name, "--budget", str(budget // 2))
        count += misses(trace[later:])
    predictions = command.json("namespace", "advise", name)["predictions"]
    command.json("namespace", "delete", name, "--confirm", name)
    return 100 * (1 - count / len(trace)), {row["factor"]: 100 * row["hit_ratio"] for row in predictions}


def print_advice(
    endpoints: str, policy: str, trace: Sequence[bytes], entries: int, advice: dict[float, float]
) -> None:
    """Prints each prediction beside a replay at its size."""
    for factor, predicted in advice.items():
        ratio, _ = replay(endpoints, policy, trace, int(factor * entries), followers=False, disturbed=False)
        print(f"  at {factor:g} times the size: advice {predicted:.1f}, replay {ratio:.1f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.hit_ratio", description=__doc__)
    parser.add_argument("traces", nargs="+", metavar="TRACE:ENTRIES")
    parser.add_argument("--eviction", action="append", metavar="POLICY", help="may be repeated")
    parser.add_argument("--followers", action="store_true", help="any replica answers reads")
    parser.add_argument("--disturbed", action="store_true", help="change the leader and split, in the middle")
    parser.add_argument(
        "--permanent", type=int, default=0, metavar="N", help="N keys without a TTL per entry"
    )
    parser.add_argument("--advice", action="store_true", help="check `namespace advise` by further replays")
    parser.add_argument("--length", type=int, default=100_000, help="reads of each trace")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Bench(Path(folder)).ours() as side:
        for policy in options.eviction or ["expiring"]:
            ratios, model = [], policy if policy in textbook.CACHES else "lru"
            for path, _, entries in (each.rpartition(":") for each in options.traces):
                trace = read_trace(path, options.length)
                ratio, advice = replay(
                    side.endpoints, policy, trace, int(entries), followers=options.followers,
                    disturbed=options.disturbed, permanent=options.permanent * int(entries),
                )  # fmt: skip
                ratios.append(ratio)
                expected = textbook.hit_ratio(model, trace, int(entries))
                print(
                    f"{Path(path).name} {entries}: {policy} {ratio:.1f}, textbook {model} {expected:.1f}",
                    flush=True,
                )
                if options.advice:
                    print_advice(side.endpoints, policy, trace, int(entries), advice)
            print(f"mean of {policy}: {statistics.mean(ratios):.1f}")


if __name__ == "__main__":
    main()
