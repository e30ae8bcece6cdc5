"""Values that compress well, and dictionaries that were trained on them."""

from __future__ import annotations

import random

from holdfast_node.cache.keyspace.dictionary import train


def settings(rng):
    return b'{"mode":"eco","timezone":"Europe/Berlin","brightness":%d,"owner":%d}' % (
        rng.randrange(99),
        rng.randrange(10**6),
    )


def trained(seed):
    rng = random.Random(seed)
    return train([settings(rng) for _ in range(500)])
