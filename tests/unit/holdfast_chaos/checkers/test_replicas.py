"""The checker of replicas: state, entries, leaders, and what their disks hold."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast_chaos.checkers import replicas
from holdfast_chaos.verdict import Verdict

from tests.unit.holdfast_chaos.records import Script, rules

pytestmark = pytest.mark.extended


def digest(script: Script, node: int, index: int, text: str, **more: Any) -> Script:
    return script.note("digest", {"digest": text, **more}, at=1, node=node, group=1, applied_index=index)


def test_replicas_at_the_same_index_have_the_same_state():
    """Digests are compared only for the same group and index."""
    same = digest(digest(digest(Script(), 1, 5, "x"), 2, 5, "x"), 3, 6, "y")
    differing = digest(digest(Script(), 1, 5, "x"), 2, 5, "y")

    assert replicas.check(same.notes).verdict is Verdict.VALID
    assert rules(replicas.check(differing.notes)) == ["digest"]


def test_a_term_has_one_leader():
    """In each group."""
    script = digest(digest(Script(), 1, 5, "x"), 2, 5, "x")
    script.note("leader", {"term": 3}, at=1, node=1, group=1).note(
        "leader", {"term": 3}, at=2, node=1, group=1
    )
    assert rules(replicas.check(script.notes)) == []
    script.note("leader", {"term": 3}, at=3, node=2, group=2)
    assert rules(replicas.check(script.notes)) == []
    script.note("leader", {"term": 3}, at=4, node=2, group=1)
    assert rules(replicas.check(script.notes)) == ["leader"]


def test_an_index_has_the_same_entry_everywhere():
    """Up to the commit index the logs have the same terms and contents."""
    script = Script()
    for node, crc in ((1, 7), (2, 7), (3, 8)):
        script.note("entry", {"index": 4, "term": 1, "crc": crc}, at=1, node=node, group=1)

    assert rules(replicas.check(script.notes)) == ["entry"]


def test_a_leader_has_its_term_on_its_disk():
    """Or a later one. Groups without a replica on the node are ignored."""
    script = digest(digest(Script(), 1, 5, "x"), 2, 5, "x")
    script.note("leader", {"term": 3}, at=1, node=1, group=1).note(
        "leader", {"term": 4}, at=2, node=2, group=1
    )
    script.note("leader", {"term": 9}, at=3, node=2, group=7)
    script.note("durable", {"term": 5}, at=4, node=2, group=1)
    assert rules(replicas.check(script.notes)) == []
    script.note("durable", {"term": 2}, at=5, node=1, group=1)

    assert rules(replicas.check(script.notes)) == ["durable"]


FIRST: dict[str, Any] = {
    "term": 3,
    "last": 9,
    "terms": [[5, 1], [8, 3]],
    "born": [1, 4],
    "base": 4,
    "retired": False,
}


def frozen(*logs: dict[str, Any], term: int = 3, commit: int = 9, members: int = 3) -> list[str]:
    """The broken rules if the disks of nodes 1, 2, 3 differ from FIRST in this way."""
    script = digest(digest(Script(), 1, 5, "x"), 2, 5, "x")
    reported = {"7": {"members": [*range(1, members + 1)], "term": term, "commit": commit}}
    script.note("frozen", {"number": 0, "groups": reported}, at=1)
    script.note("frozen", {"number": 1, "groups": {"7": {**reported["7"], "commit": 99}}}, at=1)  # no disks
    held = {str(node): {"7": FIRST | log} for node, log in enumerate(logs, 1)}
    script.note("disks", {"number": 0, "disks": held}, at=2)
    return rules(replicas.check(script.notes))


def test_the_votes_for_a_leader_are_on_disk():
    """Otherwise a voter could vote again in the same term."""
    assert frozen({}, {}, {"term": 2}) == frozen({}, {"term": 4}, {"term": 2}) == []
    assert frozen({}, {"term": 2}, {"term": 2}) == ["elected"]
    assert frozen({}) == ["elected", "committed"]


def test_committed_entries_are_on_a_majority_of_disks():
    """Whichever node reported the commit index."""
    assert frozen({"last": 8}, {}, {"last": 12}) == []
    assert frozen({}, {"last": 8}, {"last": 0}) == ["committed"]
    assert frozen({}, {}, members=4) == ["elected", "committed"]  # half of them


def test_an_entry_of_another_term_does_not_count():
    """It will be replaced. Entries covered by a snapshot, or missing in the dump, do count."""
    old = {"terms": [[5, 1]], "last": 12}
    assert (
        frozen({}, {}, old)
        == frozen({}, old, {"base": 9, "terms": []})
        == frozen({}, old, {"terms": []})
        == []
    )
    assert frozen({}, old, {"last": 8}) == frozen({}, old, {"terms": [[5, 2]]}) == ["committed"]
    assert frozen({}, old, {"last": 8}, commit=7) == []  # before the logs differ


def test_new_and_removed_replicas_are_not_checked():
    """The initial state and term were committed before, and a removed replica holds nothing."""
    new = {"term": 0, "last": 0, "born": [0, 0], "base": 0}
    assert frozen({"term": 1, "last": 4}, new, new, term=1, commit=4) == []
    assert frozen({"term": 1, "last": 5}, new, new, term=1, commit=5) == ["committed"]
    assert frozen({}, {"retired": True, "term": 0, "last": 0}, {"retired": True, "term": 0, "last": 0}) == []


def test_all_replicas_catch_up_after_healing():
    """They reach the same index."""
    script = digest(digest(Script(), 1, 5, "x", final=True), 2, 5, "x", final=True)
    assert rules(replicas.check(script.notes)) == []
    digest(script, 3, 4, "w", final=True)

    assert rules(replicas.check(script.notes)) == ["behind"]


def test_a_run_without_comparisons_is_void():
    """One node alone always agrees with itself."""
    assert replicas.check(digest(Script(), 1, 5, "x").notes).verdict is Verdict.VOID
