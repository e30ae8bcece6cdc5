"""Bounds the age of the oldest change in a queue, without a time in each record.

It follows the confirmations of a consumer through the places. Once they have passed all queued keys, no
change from before that round is left. A key that is rewritten all the time stays old until it is confirmed.
"""

from __future__ import annotations

from typing import NamedTuple

from holdfast.keys import KeyRange

from holdfast_node.cache.keyspace.buckets import Buckets


class QueueAge(NamedTuple):
    """Times are stamps of the shard.

    Attributes:
        since_ms: no queued change is older.
        round_ms, round_revision: when the present round began.
        reached: before this place, all changes from before the round are confirmed.
    """

    since_ms: int = 0
    round_ms: int = 0
    round_revision: int = 0
    reached: bytes = b""

    def after(self, records: Buckets, span: KeyRange, page_revision: int, now: tuple[int, int]) -> QueueAge:
        """The age after a page was confirmed. records: those left. now: the shard's stamp and revision."""
        waiting = records.first_key(self.reached)
        if waiting is not None and waiting in span and page_revision >= self.round_revision:
            waiting = records.first_key(span.end) if span.end else None
        return QueueAge(self.round_ms, *now) if waiting is None else self._replace(reached=waiting)
