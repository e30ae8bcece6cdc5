"""Which side is newer, beside a history in which that is known."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from holdfast.changes import Change
from holdfast.keys import KeyRange
from holdfast.types import EventKind
from holdfast_worker.write_behind import reach as reaches
from holdfast_worker.write_behind.copies.ages import Ages, Current
from holdfast_worker.write_behind.reach import Part, Reach

KEYS = [bytes([letter]) for letter in b"abcdefgh"]


def copied(key):
    return Change(EventKind.PUT, key, b"v", 2**50, copied=True)


@pytest.mark.slow
@pytest.mark.parametrize("parts_max", [3, 256])
def test_a_side_that_is_called_current_is_never_the_older_one(parts_max, monkeypatch):
    """Pages have any bounds, and some are stored only in part. The keys are of any moment."""
    monkeypatch.setattr(reaches, "PARTS_MAX", parts_max)
    verdicts = Counter()
    for seed in range(200):
        draw, reach = random.Random(seed), Reach()
        history, rows = [dict.fromkeys(KEYS, 0)], dict.fromkeys(KEYS, 0)
        for revision in range(1, 20):
            history.append(now := history[-1] | {draw.choice(KEYS): revision})
            start, end = sorted(draw.sample(range(len(KEYS) + 1), 2))
            span = KeyRange(KEYS[start], [*KEYS, b""][end])
            page = {key: now[key] for key in KEYS[start:end] if now[key] > rows[key]}
            reach = reach.offered(span, revision, max(page.values(), default=0))
            is_whole = draw.random() < 0.7
            rows |= {key: value for key, value in page.items() if is_whole or draw.random() < 0.5}
            reach = reach.stored(span, revision) if is_whole else reach
        moment = draw.randrange(len(history))
        ages = Ages(reach=reach, ranges=[(b"", moment)], is_whole=True)
        for key in KEYS:
            verdicts[found := ages.of_key(key, copied(key))] += 1
            assert Current.KEY not in found or history[moment][key] >= rows[key], seed
            assert Current.ROW not in found or history[moment][key] <= rows[key], seed
    assert len(verdicts) == 4


@pytest.mark.parametrize(
    ("lacks", "revision", "is_whole"),
    [((b"a",), 5, True), (None, 5, True), ((), 2**40, True), ((), 5, False)],
)
def test_revisions_do_not_decide_where_they_do_not_hold(lacks, revision, is_whole):
    """The key was refused, or may have been; the keys were renumbered; the table never had all keys."""
    ages = Ages(
        reach=Reach(parts=(Part(b"", 9, 9),), lacks=lacks), ranges=[(b"", revision)], is_whole=is_whole
    )
    assert ages.of_key(b"a", copied(b"a")) is Current.NEITHER
