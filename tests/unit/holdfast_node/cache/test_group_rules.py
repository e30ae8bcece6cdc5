"""A shard's state has a copy of its namespace's groups."""

from __future__ import annotations

import json
import random
from dataclasses import replace

from holdfast._shared.documents.groups import BYTES_MAX, NO_GROUPS, GroupChange, GroupRule, Groups
from holdfast._shared.documents.groups import State as ChangeState
from holdfast_node.cache.encoding.commands import encode_groups, encode_seal
from holdfast_node.cache.group_rules import Update
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State
from holdfast_raft.consensus.group import ENTRY_BYTES_MAX


def rule(name, size=1):
    return GroupRule(name, prefix=name, values=json.dumps({"text": "x" * size}))


def state_with(groups):
    state = State()
    state.apply(encode_groups(1, Update.between(NO_GROUPS, groups)))
    return state


def sealed(state):
    state.apply(encode_seal(1, Seal(1, True, (Target(9, b"", b"", (1,)),))))
    return state


def test_any_update_leaves_any_copy_as_it_is_or_makes_it_the_newer_one():
    dice, versions = random.Random(1), [NO_GROUPS]
    for revision in range(1, 25):
        rules = dict(versions[-1].by_name)
        rules.pop(dice.choice("abcde"), None)
        name = dice.choice("abcde")
        rules[name] = replace(rule(name, revision), revision=revision)
        versions.append(Groups(tuple(rules[each] for each in sorted(rules)), revision, True))

    for new in versions:
        for base in versions[: new.revision]:
            for update in (Update.since(base.revision, new), Update.between(base, new)):
                received = Update.of(update.message())
                assert received.applied_to(base) == new
                for copy in versions:
                    assert received.applied_to(copy) in (copy, versions[max(copy.revision, new.revision)])


def test_an_entry_has_only_the_changed_rule_and_the_others_stay_the_same_objects():
    first = NO_GROUPS.edited(rule(f"g{number}", 100) for number in range(1000))
    state = state_with(first)
    before = state.groups.rules

    second = first.edited([replace(first.by_name["g0"], priority=1)])
    state.apply(entry := encode_groups(2, Update.between(first, second)))

    assert len(entry) < 200
    assert state.groups == second
    assert [new.name for old, new in zip(before, state.groups.rules, strict=True) if old is not new] == ["g0"]


def test_the_largest_groups_fit_into_one_entry():
    most = 2**64 - 1
    change = GroupChange(most, "r" * 200, "p" * 200, ChangeState.UNDONE, -(2**31))
    one = GroupRule("n" * 64, "p" * 200, "l" * 200, -(2**31), "v" * 200, (change,), most, most)
    for rules in ((one,) * (BYTES_MAX // one.size), (GroupRule("n", values="v" * BYTES_MAX, revision=1),)):
        assert len(encode_groups(1, Update.since(0, Groups(rules, most, True)))) <= ENTRY_BYTES_MAX


def test_a_snapshot_and_the_digest_cover_the_groups():
    groups = NO_GROUPS.edited(rule(f"g{number}", 10_000) for number in range(60))
    state = state_with(groups)
    builder = state.builder()
    for chunk in state.freeze().chunks():
        builder.feed(chunk)
    restored = State.restored(builder)

    assert restored.groups == groups
    assert restored.digest() == state.digest()
    other = (*groups.rules[:-1], replace(groups.rules[-1], priority=1))
    assert state_with(replace(groups, rules=other)).digest() != state.digest()


def test_a_split_passes_the_groups_on_and_a_merge_takes_the_newer_ones():
    older = NO_GROUPS.edited([rule("a")])
    newer = older.edited([rule("b")])
    assert sealed(state_with(older)).cut(b"m", b"", 2).groups == older
    for sources in ((older, newer), (newer, older)):
        states = [sealed(state_with(each)) for each in sources]
        assert State.joined(states, [2, 3], Policy()).groups == newer
