"""Splits a namespace so that the keys of a load are spread evenly over its shards."""

from __future__ import annotations

from bench.load import Load


def cuts(shards: int, load: Load) -> tuple[str, ...]:
    """Returns the split keys between the shards, in ascending order."""
    return tuple(load.key(number * load.keys // shards).decode() for number in range(1, shards))
