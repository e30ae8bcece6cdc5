"""Turns the requests to one service into figures for each fault, and checks the promises.

A read has got an *old row* if a write of a higher price had been answered before the read began. That write
has then committed, and its attempt to invalidate has ended.

Only a living process can repeat an invalidation. So an old row is counted apart, as *lost with a worker*, if
all the writes that it lacks were made during the outage by a worker that was killed before its end.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

WAIT_S_MAX = 0.5
GRACE_S = 1.0


class Request(NamedTuple):
    """One request to a service, with times from `time.monotonic`.

    The fields from `worker` to `cache_s` come from the response.
    """

    product: int
    is_write: bool
    began: float
    ended: float
    status: int  # the HTTP status, or 0 without a response
    price: int = 0
    worker: int = 0
    loaded: bool = False
    cache_s: float = 0.0
    sent_late_s: float = 0.0


class Phase(NamedTuple):
    """A fault, and the time until the next one."""

    name: str
    began: float
    back: float
    ended: float


class Figures(NamedTuple):
    """The statistics of the requests that ended in one phase."""

    fault: str
    back_after_s: float
    reads: int
    failed_reads: int
    cache_wait_s: float
    slowest_read_s: float
    old_before: int  # until GRACE_S after the cache was back
    old_rows: int
    lost_with_worker: int
    writes: int
    failed_writes: int
    unconfirmed: int
    slowest_write_s: float
    hit_ratio: float
    late_hits: int  # from GRACE_S after the cache was back
    sent_late_s: float  # how long the machine has kept the driver itself waiting


def figures(requests: Sequence[Request], phase: Phase, killed: Mapping[int, float]) -> Figures:
    """Computes the statistics of a phase. The mapping `killed` says when each worker was killed."""
    dead = {worker for worker, at in killed.items() if phase.began <= at < phase.back}
    saved: dict[int, list[Request]] = defaultdict(list)
    for each in requests:
        if each.is_write and each.status in (200, 202):
            saved[each.product].append(each)
    own = [each for each in requests if phase.began <= each.ended < phase.ended]
    reads, writes = [each for each in own if not each.is_write], [each for each in own if each.is_write]
    answered = [each for each in reads if each.status == 200]
    old_before = old_rows = lost = 0
    for read in answered:
        lacks = [each for each in saved[read.product] if each.ended < read.began and each.price > read.price]
        if not lacks:
            continue
        if read.began <= phase.back + GRACE_S:
            old_before += 1
        elif all(each.worker in dead and each.ended > phase.began for each in lacks):
            lost += 1
        else:
            old_rows += 1
    hits = [each for each in answered if not each.loaded]
    return Figures(
        fault=phase.name,
        back_after_s=phase.back - phase.began,
        reads=len(reads),
        failed_reads=len(reads) - len(answered),
        cache_wait_s=max((each.cache_s for each in reads), default=0.0),
        slowest_read_s=max((each.ended - each.began for each in reads), default=0.0),
        old_before=old_before,
        old_rows=old_rows,
        lost_with_worker=lost,
        writes=len(writes),
        failed_writes=sum(each.status not in (200, 202) for each in writes),
        unconfirmed=sum(each.status == 202 for each in writes),
        slowest_write_s=max((each.ended - each.began for each in writes), default=0.0),
        hit_ratio=len(hits) / max(1, len(answered)),
        late_hits=sum(each.began > phase.back + GRACE_S for each in hits),
        sent_late_s=max((each.sent_late_s for each in own), default=0.0),
    )


def broken_promises(stats: Figures) -> list[str]:
    """Returns a message for each broken promise.

    The last check keeps a cache that is never used again from passing.
    """
    checks = {
        f"{stats.failed_reads} reads failed": stats.failed_reads,
        f"a read waited {stats.cache_wait_s:.2f} s for the cache": stats.cache_wait_s > WAIT_S_MAX,
        f"{stats.old_rows} old rows were served": stats.old_rows,
        "no read was a hit after the cache was back": not stats.late_hits,
    }
    return [text for text, is_broken in checks.items() if is_broken]
