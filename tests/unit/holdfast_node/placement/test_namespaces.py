"""How namespaces are created, changed and deleted."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast_node.cache.policy import Eviction
from holdfast_node.placement import commands as c
from holdfast_node.placement.cluster import Namespace
from holdfast_node.placement.content import Answer
from holdfast_node.placement.plan import Part

from tests.placement_world import cluster, move, refusal

JOBS = Namespace("jobs")
ALL = (1, 2, 3)


def create(state, namespace=JOBS, *cuts, replicas=ALL):
    ends = (*cuts, b"")
    parts = tuple(Part(a, b, replicas) for a, b in zip((b"", *cuts), ends, strict=True))
    return state.apply(c.CreateNamespace(namespace, parts))


def test_the_first_shards_cover_the_whole_namespace():
    """Each gets a new group id, and the epoch increases."""
    state = cluster(3).state
    done = create(state, JOBS, b"m")

    assert (done.epoch, done.namespace) == (2, JOBS)
    assert [(s.group, s.epoch) for s in state.shard_map().shards if s.namespace == "jobs"] == [(4, 2), (5, 2)]
    assert [row.kept for row in state.shards_of("jobs")] == [False, True]


@pytest.mark.parametrize(
    ("namespace", "field"),
    [
        (Namespace("Jobs"), "namespace.name"),
        (Namespace("default"), "namespace.name"),
        (Namespace("jobs", budget_bytes=5), "namespace.budget_bytes"),
        (Namespace("jobs", replicas=8), "namespace.replicas"),
        (Namespace("jobs", replicas=0), "namespace.replicas"),
        (Namespace("jobs", unit_parts=17), "namespace.unit_parts"),
        (Namespace("jobs", unit_separator=b"::"), "namespace.unit_separator"),
    ],
)
def test_invalid_settings_are_refused_with_their_field(namespace, field):
    """Every setting is checked when the command is applied."""
    assert refusal(create(cluster(3).state, namespace)).field == field


@pytest.mark.parametrize(
    "cuts", [(b"m", b"a"), (b"m", b"m"), (b"",), (b"x" * 1025,)], ids=["order", "twice", "empty", "long"]
)
def test_cuts_must_ascend(cuts):
    """Unordered, duplicate, empty and long cuts are refused."""
    state = cluster(3).state

    assert refusal(create(state, JOBS, *cuts)).field == "cuts"
    assert (state.epoch, "jobs" in state.namespaces) == (1, False)


def test_cuts_of_a_hashed_namespace_have_at_most_8_bytes():
    """They are positions in the hash space."""
    hashed = JOBS._replace(hashed=True)

    assert refusal(create(cluster(3).state, hashed, b"x" * 9)).field == "cuts"
    assert isinstance(create(cluster(3).state, hashed, b"x" * 8), Answer)


@pytest.mark.parametrize("replicas", [(), (1, 1), (1, 9)])
def test_the_first_replicas_must_be_different_members(replicas):
    """No node, duplicates and unknown nodes are refused."""
    assert refusal(create(cluster(3).state, replicas=replicas)).field == "shards"


def test_settings_of_a_namespace_change_one_by_one():
    """Other settings stay. Repeating a change does nothing."""
    state = cluster(3).state
    change = c.SetNamespace("default", eviction=Eviction.NOEVICT, replicas=5)
    done, again = state.apply(change), state.apply(change)

    assert (done.namespace.eviction, done.namespace.replicas, done.epoch) == (Eviction.NOEVICT, 5, 2)
    assert (again.changed, again.epoch) == (False, 2)
    assert refusal(state.apply(c.SetNamespace("default", budget_bytes=1))).field == "namespace.budget_bytes"


def test_the_error_for_an_unknown_namespace_lists_the_others():
    """For changes and deletions."""
    state = cluster(3).state
    for command in (c.SetNamespace("jobs"), c.DeleteNamespace("jobs")):
        refused = refusal(state.apply(command))
        assert refused.reason is Reason.UNKNOWN_NAMESPACE
        assert "the namespaces are: default" in refused.message


def test_a_deleted_namespace_leaves_a_valid_map():
    """Its shards leave the map immediately. A new namespace with the same name gets new groups."""
    state = cluster(3).state
    create(state)
    state.apply(c.DeleteNamespace("jobs"))
    assert (state.shard_map().namespaces(), state.epoch) == (("default",), 3)
    create(state)

    assert [row.group for row in state.shards_of("jobs")] == [5]


def test_a_namespace_with_an_open_plan_cannot_be_deleted():
    world = cluster(4)
    world.state.apply(move(world, 2, 1, 2, 4))
    refused = refusal(world.state.apply(c.DeleteNamespace("default")))

    assert (refused.reason, "plan 1" in refused.message) == (Reason.BUSY, True)


def test_the_number_of_shards_is_limited():
    """A namespace that would exceed 1024 shards is refused."""
    cuts = [i.to_bytes(2, "big") for i in range(1, 1023)]

    assert refusal(create(cluster(3).state, JOBS, *cuts)).field == "shards"
