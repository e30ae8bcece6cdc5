"""The checker of a site: each rule can fail, and a site at which too little happened is no pass."""

import pytest
from holdfast_chaos.checkers.services import site
from holdfast_chaos.history.record import Event, Type

pytestmark = pytest.mark.extended

FLEET = {"labels": {}, "priority": 0, "values": {"mode": "eco", "zone": 1}}
OSLO = {"labels": {"place": "oslo"}, "priority": 10, "values": {"zone": 2, "level": 9}}
RUNS = {"mode": "eco", "zone": 2, "level": 1}
FOUND = {"desired": RUNS, "reported": RUNS, "labels": {"place": "oslo"}, "is_heard": True}
BEGINNING = [
    ("groups", {"groups": [OSLO, FLEET]}),
    ("update", {"device": "a", "own": {"level": 1}, "labels": {"place": "oslo"}}),
    ("sync", {"device": "a", "reported": RUNS, "runs": RUNS}),
]
MOVE = ("update", {"device": "a", "own": {}, "labels": {"place": "bergen"}})
RESTORED = [("backup", {}), MOVE, ("restore", {"before": {}, "after": {}})]


def judged(*steps):
    values = [{"step": step, **facts} for step, facts in (*BEGINNING, *steps)]
    return site.check(Event(0, Type.NOTE, site.NOTE, at, value=value) for at, value in enumerate(values))


@pytest.mark.parametrize(
    ("steps", "rule"),
    [
        ([("sync", {"device": "a", "reported": None, "runs": RUNS | {"zone": 1}})], "wrong settings"),
        ([MOVE, ("sync", {"device": "a", "reported": None, "runs": RUNS})], "wrong settings"),
        (
            [("reset", {"device": "a", "name": "level"}), ("get", {"device": "a", "found": FOUND})],
            "wrong document",
        ),
        ([("get", {"device": "a", "found": None})], "wrong document"),
        ([("get", {"device": "a", "found": FOUND | {"is_heard": False}})], "wrong contact"),
        ([("find", {"path": "desired/level", "value": 1, "names": []})], "wrong query"),
        ([("count", {"path": "reported/mode", "counts": [["eco", 2]]})], "wrong query"),
        ([("differs", {"names": ["a"]})], "wrong differs"),
        ([MOVE, ("differs", {"names": []})], "wrong differs"),
        ([*RESTORED, ("differs", {"names": []})], "wrong differs"),
        ([("idle_sync", {"device": "a", "patch": {"zone": 2}, "versions": [3, 3]})], "busy idle sync"),
        ([("idle_sync", {"device": "a", "patch": None, "versions": [3, 4]})], "busy idle sync"),
        ([("invalid_update", {"device": "a", "own": {"level": 4}, "is_refused": False})], "schema"),
        ([("permanent_keys", {"written": 2, "lost": ["k"]})], "lost key"),
        ([("restore", {"before": {"eviction": "noevict"}, "after": {"eviction": "lru"}})], "lost setting"),
        ([("failure", {"text": "no answer"})], "failed"),
    ],
)
def test_each_rule_can_be_broken(steps, rule):
    assert [finding.rule for finding in judged(*steps).findings if finding.verdict == "invalid"] == [rule]


@pytest.mark.parametrize(("refusal", "verdict"), [("node 1 has no memory", "valid"), (None, "void")])
def test_a_site_counts_only_if_its_node_was_full(refusal, verdict):
    result = judged(
        *RESTORED,
        ("get", {"device": "a", "found": FOUND}),
        ("differs", {"names": ["a"]}),
        ("idle_sync", {"device": "a", "patch": None, "versions": [3, 3]}),
        ("invalid_update", {"device": "a", "own": {"level": 4}, "is_refused": True}),
        ("full", {"refusal": refusal}),
    )

    assert result.verdict == verdict
