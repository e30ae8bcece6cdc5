"""Reads at a shard as a node does: gets try the short path first, and take the general one if it misses."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from holdfast.errors import HoldfastError
from holdfast.token import Token
from holdfast.types import Level
from holdfast_node.cache.op import GET, Op
from holdfast_node.cache.results import OpResult
from holdfast_node.shard.gets import Gets, How, count_served
from holdfast_node.shard.reads import EVERYTHING, ReadAnswer, Results
from holdfast_node.shard.shard import Shard

SHORT_SHARE = 0.5
"""Of the gets that could take the short path. The others show the general path more than its misses."""


class Paths:
    """Chooses the path of one client's reads. short: how many the short path has served."""

    def __init__(self, rng: random.Random) -> None:
        self.short = 0
        self._rng = rng

    def read(
        self, shard: Shard, how: How, ops: list[Op], deadline: float,
        done: Callable[[ReadAnswer | HoldfastError], None], after: Any,
    ) -> None:  # fmt: skip
        """See `Shard.read`. `how` has the session's token at every level."""
        began = shard.clock.monotonic()

        def read_generally() -> None:
            shard.read(how.level, how.bound_ms, how.or_linearizable, ops, how.token, deadline, done, after)

        def take(gets: Gets) -> None:
            if gets.take(EVERYTHING) is not None:
                read_generally()
                return
            count_served([gets], began, shard.clock.monotonic())
            self.short += 1
            done(ReadAnswer(_results(gets), gets.level, gets.applied_index, gets.age_ms))

        token: Token | None = how.token if how.level is Level.SESSION else None
        lacks_token = how.level is Level.SESSION and token is None
        is_plain = after is None and all(op.kind == GET for op in ops)
        if is_plain and not lacks_token and self._rng.random() < SHORT_SHARE:
            short = How(how.level, how.bound_ms, how.or_linearizable, token)
            Gets(shard, short, self, [op.key for op in ops], list(ops)).start(began, deadline, take)
        else:
            read_generally()


def _results(gets: Gets) -> Results:
    return [
        OpResult(revision=revision, value=value if revision else None, ttl_ms=ttl_ms)
        for revision, value, ttl_ms in gets.found
    ]
