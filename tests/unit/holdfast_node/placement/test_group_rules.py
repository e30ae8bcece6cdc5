"""The placement group stores the groups of devices, and its leader sends nodes what they lack."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from holdfast._shared.documents.groups import BYTES_MAX, GroupChange, GroupRule, Groups, State
from holdfast.errors import Reason
from holdfast_node.cache.policy import Eviction
from holdfast_node.placement import commands as c
from holdfast_node.placement import group_rules
from holdfast_node.placement.cluster import Namespace, Node, StoredShard
from holdfast_node.placement.group_spreading import REPEAT_S, GroupSpreading
from holdfast_node.placement.plan import Part
from holdfast_node.placement.state import PlacementState

WHOLE = (Part(b"", b"", (1,)),)


def cluster(level=9):
    state, shard = PlacementState(), StoredShard(2, "fleet", b"", b"", (1,), 1)
    state.apply(c.Bootstrap((Node(1, "a:1"),), (Namespace("fleet"),), (shard,), (1,), level))
    return state


def do(state, command):
    return state.apply_entry(c.encode(command))


def rule(name, size=1):
    return GroupRule(name, prefix=name, values=json.dumps({"text": "x" * size}))


def revisions(state):
    return {each.name: each.revision for each in state.groups_of("fleet").rules}


def test_an_edit_is_stored_only_if_all_its_rules_are_current_and_keeps_the_epoch():
    state = cluster()
    epoch = state.epoch
    assert do(state, c.EditGroups("fleet", (rule("a"), rule("b")))).changed
    a, b = state.groups_of("fleet").rules

    assert do(state, c.EditGroups("fleet", (replace(a, priority=1),))).changed
    assert not do(state, c.EditGroups("fleet", (replace(a, priority=2), rule("c")))).changed

    assert [each.priority for each in state.groups_of("fleet").rules] == [1, 0]
    assert state.groups_of("fleet").by_name["b"] is b
    assert state.epoch == epoch


def test_only_a_namespace_that_begins_empty_at_level_9_is_adopted():
    state = cluster(level=8)
    do(state, c.CreateNamespace(Namespace("old"), WHOLE))
    do(state, c.RaiseLevel(9, (1,)))
    assert (state.groups, state.groups_revision) == ({}, 0)

    do(state, c.CreateNamespace(Namespace("new"), WHOLE))
    do(state, c.CreateNamespace(Namespace("restored"), WHOLE, replace=True))

    assert [name for name in state.namespaces if state.groups_of(name).is_adopted] == ["new"]
    assert do(state, c.EditGroups("restored", (rule("a"),))).reason is Reason.CONDITION_FAILED


def test_groups_outlast_eviction_and_a_namesake_starts_without_them_at_a_higher_revision():
    state = cluster()
    do(state, c.EditGroups("fleet", (rule("a"),)))
    before = state.groups_of("fleet")
    for eviction in (Eviction.NOEVICT, Eviction.CLOCK):
        do(state, c.SetNamespace("fleet", eviction=eviction))
    assert state.groups_of("fleet") is before

    do(state, c.DeleteNamespace("fleet"))
    assert not state.groups
    do(state, c.CreateNamespace(Namespace("fleet"), WHOLE))

    assert state.groups_of("fleet") == Groups((), before.revision + 1, True)


def test_whole_groups_get_this_clusters_revisions_where_they_differ():
    state = cluster()
    foreign = Groups(tuple(replace(rule(name), revision=900) for name in "cab"), 900, True)
    do(state, c.SetGroups("fleet", foreign))
    assert revisions(state) == {"a": 2, "b": 2, "c": 2}
    assert not do(state, c.SetGroups("fleet", replace(foreign, revision=1))).changed

    fewer = Groups((rule("a"), rule("b", 2)), 0, True)
    assert not do(state, c.SetGroups("fleet", fewer, if_revision=1)).changed
    assert do(state, c.SetGroups("fleet", fewer, if_revision=2)).changed
    assert revisions(state) == {"a": 2, "b": 3}


@pytest.mark.parametrize(
    "rules",
    [
        (GroupRule("a", values="{"),),
        (GroupRule("a", values="[1]"),),
        (GroupRule("a", labels='{"site":[]}'),),
        (GroupRule("a", changes=(GroupChange(1, "r", "3", State.TRYING),)),),
        (rule("a"), rule("a", 2)),
        (rule("a", BYTES_MAX),),
    ],
    ids=["no JSON", "no object", "label", "patch", "twice", "large"],
)
def test_bad_rules_are_refused_and_change_nothing(rules):
    state = cluster()
    digest = state.digest()
    for command in (c.EditGroups("fleet", rules), c.SetGroups("fleet", Groups(rules))):
        assert do(state, command).reason is Reason.INVALID
    assert state.digest() == digest


def test_all_namespaces_share_a_limit_that_never_refuses_an_edit_which_shrinks(monkeypatch):
    state = cluster()
    do(state, c.CreateNamespace(Namespace("other"), WHOLE))
    do(state, c.EditGroups("other", (rule("a", 1000),)))
    monkeypatch.setattr(group_rules, "CLUSTER_BYTES_MAX", 500)

    assert "all namespaces" in do(state, c.EditGroups("fleet", (rule("a"),))).message
    (large,) = state.groups_of("other").rules
    assert do(state, c.EditGroups("other", (replace(large, values=rule("a", 900).values),))).changed


def test_a_snapshot_has_the_groups_in_small_chunks_and_the_digest_covers_them():
    state = cluster()
    digest = state.digest()
    do(state, c.EditGroups("fleet", tuple(rule(f"g{number}", 10_000) for number in range(100))))
    builder, chunks = state.builder(), list(state.freeze().chunks())
    for chunk in chunks:
        builder.feed(chunk)
    builder.finish()
    restored = PlacementState.restored(builder)

    assert (restored.groups, restored.groups_revision) == (state.groups, 2)
    assert restored.digest() == state.digest() != digest
    assert max(map(len, chunks)) < 270_000


def test_a_node_gets_each_edit_once_and_again_only_if_it_was_lost():
    state, sent = cluster(), []
    spreading = GroupSpreading(lambda _, message: sent.append(message.update))

    def names_sent(reported, now):
        sent.clear()
        spreading.catch_up(1, {"fleet": reported}, state.groups, now)
        return ["".join(each.name for each in update.changed.rules) for update in sent]

    assert names_sent(1, 0) == []
    for name in "ab":
        do(state, c.EditGroups("fleet", (rule(name),)))
        assert names_sent(1, 0) == [name]
    assert names_sent(1, REPEAT_S / 2) == []
    assert names_sent(1, REPEAT_S) == ["ab"]
    assert names_sent(3, 100) == []
