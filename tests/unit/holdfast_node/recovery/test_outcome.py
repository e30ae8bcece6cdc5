"""What a recovery decides from the surveys, and the placement state that follows from it."""

from __future__ import annotations

import itertools

import pytest
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents.groups import GroupRule, Groups
from holdfast._shared.protocol.shard_messages import shard_message
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.units import Units
from holdfast_node.access.table import AccessTable
from holdfast_node.cache.encoding.commands import policy_message
from holdfast_node.cache.policy import Consumer, Eviction, Mirror, Policy, Role
from holdfast_node.cache.seal import Sealed, Target
from holdfast_node.namespace_limits import Limits
from holdfast_node.placement import node_messages
from holdfast_node.placement.cluster import Namespace, Node, StoredShard
from holdfast_node.placement.commands import Bootstrap
from holdfast_node.placement.node_messages import ClusterMetadata, NodeMetadata
from holdfast_node.placement.state import PlacementState
from holdfast_node.queues.queues import must_resume
from holdfast_node.recovery.new_cluster import JUMP, new_cluster
from holdfast_node.recovery.outcome import decide
from holdfast_node.v1 import recovery_pb2 as pb
from hypothesis import given
from hypothesis import strategies as st

NODES = (1, 2, 3, 4, 5)
ATTEMPT = pb.RecoveryAttempt(plan="p", incarnation=10**15, lost=[3, 4, 5])


def shard(group, members=(1, 2, 3), start=b"", end=b"", namespace="default", units=None):
    replicas = tuple(Replica(node, f"h:{node}") for node in members)
    return Shard(namespace, KeyRange(start, end), group, 1, replicas, 0, units)


def held(entry, log=(1, 9), **facts):
    facts.setdefault("policy", policy_message(Policy()))
    return pb.SurvivingReplica(shard=shard_message(entry), last_term=log[0], last_index=log[1], **facts)


def survey(node, *replicas, shards=(shard(2),), epoch=1, members=NODES, budget=1000, **fields):  # noqa: B008
    nodes = tuple(NodeMetadata(number, f"h:{number}", "", "") for number in members)
    spaces = (Namespace("default", budget, replicas=0, unit_separator=b"", limits=Limits(keys=budget)),)
    metadata = ClusterMetadata(ShardMap(epoch, shards), nodes, (1, 2, 3), spaces, 1, 3, 7)
    return pb.RecoverySurvey(
        node={"id": node, "address": f"h:{node}", "weight": 100},
        metadata=node_messages.encode(metadata),
        replicas=replicas,
        **{"access_version": 1, **fields},
    )


def outcome_of(*surveys):
    return decide({each.node.id: each for each in surveys})


def sources(outcome):
    return [(*each.entry.range, each.source and each.source.entry.group) for each in outcome.rebuilt]


def placement_replica(**changes):
    """At epoch 1: shard 2 has all keys."""
    state, row = PlacementState(), StoredShard(2, "default", b"", b"", (1, 2, 3), 1)
    nodes = tuple(Node(number, f"h:{number}") for number in NODES)
    state.apply(Bootstrap(nodes, (Namespace("default", replicas=5),), (row,), (1, 4, 5), 3, 7))
    vars(state).update(changes)
    return held(shard(1, (1, 4, 5), namespace=""), chunks=state.freeze().chunks())


def test_the_halves_of_a_split_are_kept_although_the_placement_replica_has_not_seen_it():
    """Its map would name a group that has ended, and its counters ids that are in use."""
    halves = shard(3, end=b"m"), shard(4, start=b"m")
    source = held(shard(2), targets=[{"group": 3, "replicas": [1, 2, 3]}])
    outcome = outcome_of(
        survey(1, placement_replica(), source, *map(held, halves)), survey(2, *map(held, halves))
    )
    assert (outcome.kept, outcome.rebuilt, outcome.to_close()) == (list(halves), [], {1, 2})
    state = new_cluster(outcome, ATTEMPT, 1).state
    assert sorted(state.shards) == [3, 4]
    assert all(row.plan for row in state.shards.values()), "or missing replicas would be created empty"
    assert min(state.epoch, state.next_plan, state.placement.group) >= 4 + JUMP
    assert {node.id: node.gone for node in state.nodes.values()} == {1: False, 2: False, 3: True}
    assert state.next_node > 100


@pytest.mark.parametrize(
    "other",
    [
        pytest.param([held(shard(2, (1, 2, 4)), targets=[{"group": 3, "replicas": [1, 2, 4]}])], id="a Seal"),
        pytest.param([held(shard(2, (1, 2, 4)), stopped="a defect")], id="stopped"),
        pytest.param([], id="a surviving member without the replica"),
    ],
)
def test_a_shard_with_a_majority_that_needs_a_plan_is_rebuilt_without_loss(other):
    """No plan outlasts a recovery."""
    own = held(shard(2, (1, 2, 4)))
    outcome = outcome_of(survey(1, own), survey(2, own), survey(4, *other))
    assert [each.has_majority for each in outcome.rebuilt] == [True]


def test_a_sealed_source_stands_in_for_a_target_on_the_lost_nodes_and_may_lack_its_writes():
    """The other half of its split is kept."""
    moved = [
        {"group": 3, "end": b"m", "replicas": [1, 2, 3]},
        {"group": 4, "start": b"m", "replicas": [3, 4, 5]},
    ]
    replicas = held(shard(2), targets=moved), held(shard(3, end=b"m"))
    outcome = outcome_of(survey(1, *replicas), survey(2, *replicas))
    assert [entry.group for entry in outcome.kept] == [3]
    assert (sources(outcome), outcome.rebuilt[0].has_majority) == ([(b"m", b"", 2)], False)


def test_the_log_with_the_later_term_wins_over_a_longer_one_and_over_a_stopped_replica():
    """As in an election."""
    entry = shard(2, (1, 2, 3, 4, 5, 6, 7))
    logs = held(entry, (2, 5)), held(entry, (1, 9)), held(entry, (3, 9), stopped="a defect")
    outcome = outcome_of(*(survey(node, replica) for node, replica in enumerate(logs, 1)))
    assert outcome.rebuilt[0].source.node == 1


def test_replicas_of_a_deleted_namespace_do_not_return_and_those_of_a_new_one_do_not_evict():
    """The id of the group tells them apart."""
    known = (shard(5),)
    deleted, recreated = shard(3, namespace="old"), shard(4, units=Units(1, b"/", hashed=True))
    new = held(shard(6, (1, 2, 9), namespace="new"), policy=policy_message(Policy(budget_bytes=77)))
    outcome = outcome_of(survey(1, held(deleted), held(recreated), new, shards=known))
    assert [(each.entry.namespace, bool(each.source)) for each in outcome.rebuilt] == [
        ("default", False), ("new", True)
    ]  # fmt: skip
    assert 9 in outcome.lost
    space = new_cluster(outcome, ATTEMPT, 1).state.namespaces["new"]
    assert (space.budget_bytes, space.eviction) == (77, Eviction.NOEVICT)


def test_the_newest_rights_members_and_settings_count_whoever_has_them():
    """A node that was removed takes no part."""
    lagging = placement_replica(access=AccessTable(2, {"user/revoked": b"x"}))
    newer = survey(2, epoch=2, members=(1, 2, 3), budget=5, access_version=3, access={"enabled": b"1"})
    outcome = outcome_of(survey(1, lagging, held(shard(2))), newer, survey(4, held(shard(2), (9, 9))))
    assert (set(outcome.surveys), outcome.lost) == ({1, 2}, {3})
    state = new_cluster(outcome, ATTEMPT, 1).state
    assert (sorted(state.access.rows), state.access.version > JUMP) == (["enabled", "recovered"], True)
    assert (state.namespaces["default"].budget_bytes, state.namespaces["default"].replicas) == (5, 5)
    assert state.namespaces["default"].limits == Limits(keys=5)


def test_a_recovered_mirror_stays_one_but_takes_no_more_pages():
    """It may have lost changes that it has confirmed. Here only a replica knows its role."""
    mirror = Mirror(Role.FOLLOWING, "eu", 1, 2)
    replica = held(shard(9, namespace="new"), policy=policy_message(Policy(epoch=3, mirror=mirror)))
    outcome = outcome_of(survey(1, held(shard(2)), replica))
    assert new_cluster(outcome, ATTEMPT, 1).state.namespaces["new"].mirror == mirror._replace(is_broken=True)


@pytest.mark.parametrize("epoch", [4, 6])
def test_a_recovery_keeps_settings_that_only_a_shard_has_learned(epoch):
    """The survivor's metadata, of epoch 5, would evict keys and drop a queue. An older policy is ignored."""
    consumers = (Consumer(3, "db"),)
    policy = Policy(9000, Eviction.NOEVICT, epoch=epoch, consumers=consumers)
    outcome = outcome_of(survey(1, held(shard(2), policy=policy_message(policy)), epoch=5))
    space = new_cluster(outcome, ATTEMPT, 1).state.namespaces["default"]

    expected = (9000, Eviction.NOEVICT, 0, consumers) if epoch > 5 else (1000, Eviction.CLOCK, 1000, ())
    assert (space.budget_bytes, space.eviction, space.limits.keys, space.consumers) == expected


def test_consumers_of_a_rebuilt_range_have_a_gap_until_they_ask_for_a_copy():
    """Jobs notice it themselves, and a consumer that starts over needs nothing but its new copy."""
    own = Consumer(3, "search")
    others = (Consumer(4, "write-behind.users", stores=True), Consumer(5, "index", starts_over=True))
    policy = policy_message(Policy(epoch=6, consumers=(own, *others)))
    outcome = outcome_of(survey(1, held(shard(2), policy=policy), epoch=5))
    table = new_cluster(outcome, ATTEMPT, 1).state.access

    assert must_resume(table, own)
    assert not any(
        must_resume(table, each) for each in (*others, own._replace(copy_number=1), own._replace(id=9))
    )


@pytest.mark.parametrize("name", ["default", "new"])
def test_a_recovery_keeps_rules_for_devices_that_only_a_shard_has_learned(name):
    """The metadata has older rules, or lacks the namespace. Either way they have to be adopted again."""
    rules = DeviceRules('{"type":"object"}', keeps_versions=True)
    policy = policy_message(Policy(epoch=6, device_rules=rules._replace(is_adopted=True)))
    outcome = outcome_of(survey(1, held(shard(9, namespace=name), policy=policy), epoch=5))
    assert new_cluster(outcome, ATTEMPT, 1).state.namespaces[name].device_rules == rules


def test_new_revisions_are_above_all_old_ones_if_the_clock_is_behind():
    """An earlier restore has counted from a later time."""
    outcome = outcome_of(survey(1, held(shard(2), revision=10**17)))
    assert new_cluster(outcome, ATTEMPT, 1).revision > 10**17


def test_a_plan_changes_with_what_it_would_lose_but_not_while_it_is_applied():
    """So an old plan is refused, and an interrupted one continues."""

    def plan(*surveys):
        return outcome_of(*surveys).plan_id()

    first = plan(survey(1, held(shard(2), age_ms=5)))
    assert plan(survey(1, held(shard(2), age_ms=9000))) == first
    assert plan(survey(1, held(shard(2), (2, 11)))) != first
    assert plan(survey(1, held(shard(2))), survey(4)) != first
    begun = {"plan": first, "incarnation": 9, "lost": [2, 3, 4, 5]}
    returned = survey(2, held(shard(2)))
    assert plan(survey(1, held(shard(JUMP, (1,))), attempt=begun), returned) == first
    assert plan(survey(1, attempt=begun | {"lost": [2, 3, 4]})) not in ("", first)


BOUNDS = (b"", b"c", b"g", b"m", b"t")


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(
            st.sampled_from(list(itertools.combinations(range(6), 2))),
            st.sets(st.sampled_from((1, 2)), min_size=1),
        )
    )
)
def test_every_key_is_served_once_by_the_greatest_group_that_has_it(groups):
    """Whichever replicas have survived."""
    bounds, on = (*BOUNDS, b""), {1: [], 2: []}
    for group, ((low, high), nodes) in enumerate(groups, 2):
        for node in nodes:
            on[node].append(shard(group, start=bounds[low], end=bounds[high]))
    outcome = outcome_of(*(survey(node, *map(held, entries)) for node, entries in on.items()))
    state, new_groups, _ = new_cluster(outcome, ATTEMPT, 1)
    origin = dict(zip(new_groups, (group for _, _, group in sources(outcome)), strict=True))
    for key in BOUNDS:
        serving = state.shard_map().at("default", key).group  # the map refuses gaps and overlaps
        greatest = max((entry.group for entry in on[1] + on[2] if key in entry.range), default=None)
        assert origin.get(serving, serving) == greatest


def test_a_placement_group_that_has_moved_to_the_lost_nodes_is_lost_although_its_source_has_a_majority():
    """A sealed group decides nothing."""
    sealed = Sealed(1, True, 9, 1, (Target(3, b"", b"", (2, 3, 5)),), ())
    kept = held(shard(2, (1, 3, 4)))

    def plan(**changes):
        return outcome_of(*(survey(node, placement_replica(**changes), kept) for node in (1, 4))).plan_id()

    assert (plan(), bool(plan(sealed=sealed))) == ("", True)


def test_a_closed_group_loses_nothing_only_if_it_ran_until_this_attempt():
    """An earlier attempt may have rebuilt it on a node that took writes and is lost now."""
    surveys = {node: survey(node, held(shard(2), closed=True)) for node in (1, 2)}
    assert [decide(surveys, running).rebuilt[0].has_majority for running in ((), (2,))] == [False, True]


def test_nodes_that_were_replaced_at_their_addresses_count_as_lost():
    """They are no members any more, but their shards still wait for them."""
    outcome = outcome_of(survey(1, held(shard(2)), members=(1, 6)), survey(6, members=(1, 6)))
    assert (outcome.lost, bool(outcome.plan_id())) == ({2, 3}, True)


def test_a_running_group_of_a_namespace_that_was_created_again_is_no_survivor():
    """Its keys were deleted, however fresh it can prove them."""
    outcome = outcome_of(survey(1, held(shard(2, (1,))), shards=(shard(5, (3,)),)))
    assert (outcome.kept, sources(outcome)) == ([], [(b"", b"", None)])


def test_groups_come_from_whoever_has_the_newest_and_supersede_every_copy():
    """A shard may be ahead of the only placement replica."""
    outcome = outcome_of(
        survey(
            1, placement_replica(level=9, groups_revision=4), held(shard(2)), groups_revisions={"default": 4}
        ),
        survey(2, held(shard(2)), groups_revisions={"default": 3 * JUMP, "deleted": 1}),
        survey(3, held(shard(2)), groups_revisions={"default": 5}),
    )
    newest = Groups((GroupRule("g", values='{"a":1}', number=1, revision=2),), 3 * JUMP, is_adopted=True)

    assert outcome.holders_of_groups() == {"default": 2, "deleted": 2}
    ((name, groups),) = new_cluster(
        outcome, ATTEMPT, 1, {"default": newest, "deleted": newest}
    ).state.groups.items()
    assert (name, groups.is_adopted, groups.by_name["g"].present_values) == ("default", True, {"a": 1})
    assert groups.revision == groups.rules[0].revision > 4 * JUMP
