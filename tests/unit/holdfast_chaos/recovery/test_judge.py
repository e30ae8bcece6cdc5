"""Each rule of a recovery is broken by what it forbids, and not by the loss that the plan announced."""

from __future__ import annotations

from dataclasses import replace

import pytest
from holdfast_chaos.recovery.judge import WRITES_MIN, Miss, Observed, Token, Write, result, summary

pytestmark = pytest.mark.extended

KILLED, UNTIL = 10_000, 9_000


def rebuilt(start, end, *, node=1, until=UNTIL, has_majority=False):
    return {
        "start": start,
        "end": end,
        "on_node": node,
        "complete_until_ms": until,
        "has_majority": has_majority,
    }


WRITES = {f"k{n}": Write("v", 0, 1) for n in range(WRITES_MIN)}
STORED = dict.fromkeys(WRITES, "v")
# Keys before "b" are rebuilt, those of "b" are empty, those of "c" have a majority, and the rest is kept.
RANGES = [rebuilt("", "b"), rebuilt("b", "c", node=None, until=None), rebuilt("c", "d", has_majority=True)]
GOOD = Observed(killed_ms=KILLED, ranges=RANGES, serves_s=5, writes=WRITES, stored=STORED)


def gone(key, *times):
    return {"writes": WRITES | {key: Write("v", *times)}}


def fenced(lock, at_ms, *later):
    return {"grants": [Token(lock, 5, 100), *later], "passes": [Token(lock, 5, at_ms)]}


@pytest.mark.parametrize(
    ("rule", "changes"),
    [
        ("run", {"failures": ["node 2 did not end"]}),
        ("slow", {"serves_s": 61}),
        ("gap", {"ranges": [rebuilt("", "b", until=KILLED - 2001)]}),
        ("gap", {"ranges": [rebuilt("", "b", until=None)]}),
        (None, {"ranges": [rebuilt("", "b", until=1)], "lagging": 1}),
        ("missing", gone("a", 0, UNTIL - 1)),
        (None, gone("a", 0, UNTIL + 1)),
        (None, gone("a", KILLED - 1, KILLED + 1)),
        ("missing", gone("a", KILLED + 1, KILLED + 2)),
        (None, gone("b", 0, 1)),
        ("missing", gone("c", 0, KILLED)),
        ("missing", gone("d", 0, KILLED)),
        (None, gone("d", 0)),
        ("invented", {"stored": STORED | {"a": "v"}}),
        ("invented", {"stored": STORED | {"k0": "other"}}),
        ("invented", {"writes": WRITES | {"k0": Write("v", 0, is_refused=True)}}),
        ("session", gone("b", 5, 6) | {"misses": [Miss("client", "b", 4)]}),
        (None, gone("b", 5, 6) | {"misses": [Miss("client", "b", KILLED)]}),
        ("token", {"grants": [Token("a", 5, 1), Token("a", 5, 2)]}),
        (None, {"grants": [Token("a", 5, 1), Token("b", 4, 2)]}),
        ("fence", fenced("k", 300, Token("k", 6, 200))),
        (None, fenced("k", 150, Token("k", 6, 200))),
        ("fence", fenced("a", KILLED + 1)),
        (None, fenced("k", KILLED + 1)),
        ("lease", {"held": {Token("a", 5, 1)}}),
        (None, {"held": {Token("k", 5, 1), Token("a", 6, KILLED + 1)}}),
        ("copy", {"copies": {"watch": ({"a": "v"}, {})}}),
        ("copy", {"copies": {"watch": ({}, {"a": "v"})}}),
        (None, {"copies": {"watch": ({"a": "v"}, {})}, "ended": {"watch": "COMPACTED"}}),
        (None, {"copies": {"lamp": ({"a": 1, "c": 3}, {"c": 3})}, "earlier_fields": {"lamp": {"a"}}}),
        ("copy", {"copies": {"lamp": ({"a": 1}, {"c": 3})}, "earlier_fields": {"lamp": {"a"}}}),
        ("copy", {"copies": {"lamp": ({"a": 1, "b": 2}, {"a": 1})}, "earlier_fields": {"lamp": {"a", "b"}}}),
    ],
)
def test_an_observation_breaks_exactly_its_rule(rule, changes):
    """None: the plan or the client's warning permits it."""
    line = result(replace(GOOD, **changes))
    verdict = "slow" if rule in ("slow", "gap") else "invalid"
    assert (line["verdict"], list(line["broken"])) == ((verdict, [rule]) if rule else ("valid", []))


@pytest.mark.parametrize("changes", [{"serves_s": None}, {"writes": {}, "stored": {}}])
def test_a_run_without_a_recovery_or_without_load_is_void(changes):
    """Too little is not a pass."""
    assert result(replace(GOOD, **changes))["verdict"] == "void"


def test_the_summary_adds_up_the_seeds_and_names_those_that_are_not_valid():
    """It also works before the first result."""
    runs = (GOOD, replace(GOOD, **gone("b", 0, 1)), replace(GOOD, serves_s=70))
    text = summary([{"seed": seed, "commit": "abc", **result(seen)} for seed, seen in enumerate(runs)])
    for part in (
        "median 5 s, maximum 70 s",
        "6 rebuilt",
        "3 empty",
        "1 of them lost",
        "2 at abc: slow: slow",
    ):
        assert part in text
    assert summary([]).startswith("0 seeds")
