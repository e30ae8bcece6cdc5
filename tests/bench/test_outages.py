"""The judge of `make bench SUITE=outages` finds each broken promise, and nothing else."""

from __future__ import annotations

import pytest

from bench.outages.judge import Phase, Request, broken_promises, figures

pytestmark = pytest.mark.extended

PHASE = Phase("fault", began=10, back=20, ended=30)
KILLED = {7: 15.0, 8: 45.0}


def read(at, price=5, **fields):
    return Request(1, False, at, at + 0.1, **{"status": 200, "price": price, "worker": 1, **fields})


def write(at, status=202, worker=2):
    return Request(1, True, at, at + 0.1, status, price=5, worker=worker)


@pytest.mark.parametrize(
    ("requests", "broken"),
    [
        ([write(12), read(20.9, price=4), read(12, cache_s=0.5)], []),
        ([write(22), read(22.05, price=4)], []),
        ([write(12, status=500), read(22, price=4)], []),
        ([write(12), read(21.1, price=4)], ["1 old rows were served"]),
        ([write(2), read(22, price=4)], ["1 old rows were served"]),
        ([read(12, status=500), read(13, status=0)], ["2 reads failed"]),
        ([read(12, cache_s=0.51)], ["a read waited 0.51 s for the cache"]),
    ],
)
def test_broken_promises_are_found(requests, broken):
    """A row is old only after its write was answered, and that counts from a second after the return."""
    assert broken_promises(figures([*requests, read(29)], PHASE, KILLED)) == broken


@pytest.mark.parametrize(
    ("writes", "is_lost"),
    [
        ([write(12, worker=7)], True),
        ([write(12, worker=7), write(13)], False),
        ([write(2, worker=7)], False),
        ([write(12, worker=8)], False),
    ],
)
def test_only_a_worker_that_died_in_the_outage_excuses_an_old_row(writes, is_lost):
    """And only for what it wrote during the outage."""
    found = figures([*writes, read(22, price=4)], PHASE, KILLED)

    assert (found.lost_with_worker, found.old_rows) == (is_lost, not is_lost)


def test_a_cache_that_is_never_used_again_does_not_pass():
    """It would keep all other promises."""
    found = figures([read(12), read(25, loaded=True)], PHASE, KILLED)

    assert broken_promises(found) == ["no read was a hit after the cache was back"]
