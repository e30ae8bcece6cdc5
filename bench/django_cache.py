"""Compares a hit of the Django backend with one of django-redis: `python -m bench.django_cache`.

The backends take turns, and each round gives one ratio. CPU time is that of this process, with all threads.
"""

from __future__ import annotations

import cProfile
import json
import pstats
import statistics
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from django.conf import settings
from django.core.cache import caches
from django.utils.connection import ConnectionProxy
from holdfast import Level
from holdfast.admin import connect_blocking

from bench.bench import Bench

ROUNDS, CALLS = 21, 500
VALUE = {"id": 17, "name": "lamp", "price": 1990, "text": "x" * 200}


def hit_us(get: Callable[[str], object], calls: int) -> tuple[float, float]:
    """Returns the wall time and the CPU time of a hit, in microseconds."""
    wall, cpu = time.perf_counter(), time.process_time()
    for _ in range(calls):
        assert get("product:17") is not None
    return (time.perf_counter() - wall) / calls * 1e6, (time.process_time() - cpu) / calls * 1e6


def calls_of_a_hit(cache) -> float:
    """Counts the Python and C function calls that a hit makes in this thread.

    Unlike a time, the count does not depend on the machine's load.
    """
    with cProfile.Profile() as profiled:
        for _ in range(CALLS):
            cache.get("product:17")
    return pstats.Stats(profiled).total_calls / CALLS


def compare(cache_of: Callable[[str], object]) -> None:
    def measured(alias: str) -> tuple[float, float]:
        cache = cache_of(alias)
        calls = CALLS * (10 if alias == "near" else 1)
        return hit_us(lambda key: cache.get(key), calls)  # noqa: PLW0108 - the proxy's lookup counts too

    rounds = [{alias: measured(alias) for alias in settings.CACHES} for _ in range(ROUNDS)]
    for alias in settings.CACHES:
        figures = []
        for kind, name in enumerate(("wall", "CPU")):
            us = statistics.median(each[alias][kind] for each in rounds)
            ratio = statistics.median(each[alias][kind] / each["django-redis"][kind] for each in rounds)
            figures.append(f"{name} {us:6.1f} us, x{ratio:.3f}")
        print(f"{alias:13}", "; ".join([*figures, f"{calls_of_a_hit(cache_of(alias)):.0f} calls"]))


def profile(cache) -> None:
    cache.client.put("product:17", json.dumps(VALUE))
    ways = {"backend": cache.get} | {
        level.name: partial(cache.client.get, level=level) for level in (Level.LINEARIZABLE, Level.ANY)
    }
    rounds = [[hit_us(get, CALLS) for get in ways.values()] for _ in range(ROUNDS)]
    for name, samples in zip(ways, zip(*rounds, strict=True), strict=True):
        wall, cpu = map(statistics.median, zip(*samples, strict=True))
        print(f"{name:13} wall {wall:6.1f} us; CPU {cpu:6.1f} us")


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as folder,
        (bench := Bench(Path(folder))).ours() as side,
        bench.redis() as redis,
    ):
        ours = {"BACKEND": "holdfast.django.HoldfastCache", "LOCATION": side.endpoints}
        with connect_blocking(side.endpoints) as admin:
            admin.create_namespace("leased", eviction="clock", leases=True)
        settings.configure(
            CACHES={
                "django-redis": {
                    "BACKEND": "django_redis.cache.RedisCache",
                    "LOCATION": f"redis://127.0.0.1:{redis.port}",
                },
                "holdfast": {**ours, "OPTIONS": {"CACHE_TIMEOUT": 5}},
                "leases": {**ours, "OPTIONS": {"CACHE_TIMEOUT": 5, "NAMESPACE": "leased"}},
                "near": {**ours, "OPTIONS": {"CACHE_TIMEOUT": 5, "NEAR_CACHE_MS": 1000}},
            }
        )
        for cache in caches.all():
            cache.set("product:17", VALUE, None)
        print("--- the backend object")
        compare(caches.__getitem__)
        print("--- through `django.core.cache.cache`, which looks the backend up for each call")
        compare(lambda alias: ConnectionProxy(caches, alias))
        print("--- the backend beside the SDK's own reads; only at level ANY, the node asks no other")
        profile(caches["holdfast"])
        print("--- the same with leases")
        profile(caches["leases"])
        leased = sum(caches["leases"].client.get("product:17").served.by_lease for _ in range(CALLS))
        print(f"a lease has served {leased} of {CALLS} further reads")


if __name__ == "__main__":
    main()
