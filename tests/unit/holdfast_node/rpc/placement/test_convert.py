"""Conversion between the types of placement and protobuf."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast._shared.floor import LEVEL_MIN
from holdfast.errors import HoldfastError, Reason
from holdfast.units import Units
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.cache.policy import Eviction
from holdfast_node.cache.seal import Target
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.cluster import (
    PLANNING_BOUNDS,
    Namespace,
    PlannerRule,
    Planning,
    Refusal,
    StoredShard,
)
from holdfast_node.placement.plan import Kind, Part, Phase, Plan, Shape, Source
from holdfast_node.placement.policies.projection import Proposal
from holdfast_node.placement.policies.reported_loads import Loads, ShardLoad
from holdfast_node.placement.state import PlacementState
from holdfast_node.rpc.placement import convert

from tests.unit.holdfast_node.placement.replicas import FIRST

HERE = (1, 2, 3)


def state() -> PlacementState:
    made = PlacementState()
    made.apply(FIRST)
    return made


def refusal(act: Any) -> HoldfastError:
    with pytest.raises(HoldfastError) as caught:
        act()
    return caught.value


def test_a_refusal_keeps_its_reason_and_field() -> None:
    """The client receives the reason and message of the placement group."""
    error = convert.refusal(Refusal(Reason.BUSY, "a plan is under way", "group"))

    assert (error.reason, error.message, error.field) == (Reason.BUSY, "a plan is under way", "group")


@pytest.mark.parametrize(
    ("request_", "field"),
    [
        (pb.SplitShardRequest(group=2), "where"),
        (pb.SplitShardRequest(group=2, middle=False), "where"),
        (pb.MoveShardRequest(group=2), "nodes"),
        (pb.MoveShardRequest(group=2, from_node=1), "nodes"),
        (pb.MoveShardRequest(group=2, nodes=[1], from_node=1), "nodes"),
    ],
)
def test_missing_and_conflicting_fields_are_refused(request_: Any, field: str) -> None:
    """They are refused before the state is read."""
    desk = AdminPlanner(state(), Loads(), 0)

    assert refusal(lambda: convert.requested_shape(desk, request_)).field == field


def test_a_split_at_a_key_becomes_a_shape() -> None:
    """Refusals of the planner become errors."""
    desk = AdminPlanner(state(), Loads(), 0)
    shape = convert.requested_shape(desk, pb.SplitShardRequest(group=2, key=b"m"))

    assert (shape.kind, shape.sources, [part.start for part in shape.targets]) == (
        Kind.SPLIT,
        (2,),
        [b"", b"m"],
    )
    assert (
        refusal(lambda: convert.requested_shape(desk, pb.SplitShardRequest(group=9, key=b"m"))).field
        == "group"
    )


def test_a_plan_contains_addresses() -> None:
    """Sources and targets are shards. The reason of a cancellation comes before the progress."""
    plan = Plan(
        7, Kind.MOVE, "default", (Source(2, b"", b"", HERE),), (Target(3, b"", b"", (9, 1)),),
        Phase.CANCELLING, "by hand", 5, 0, "taken back",
    )  # fmt: skip

    message = convert.plan_message(state(), plan, "copies")

    assert (message.kind, message.phase, message.progress) == (
        pb.Plan.KIND_MOVE,
        pb.Plan.PHASE_CANCELLING,
        "taken back",
    )
    assert [(r.node, r.address) for r in message.targets[0].replicas] == [(9, ""), (1, "127.0.0.1:7401")]
    assert (message.sources[0].epoch, message.targets[0].epoch) == (1, 0)
    assert convert.plan_message(state(), plan._replace(why_cancelled=""), "copies").progress == "copies"


@pytest.mark.parametrize(
    ("enum", "known"), [(pb.Plan.Kind, Kind), (pb.Plan.Phase, Phase), (pb.Planning.Policy, PlannerRule)]
)
def test_enum_numbers_match_the_public_protocol(enum: Any, known: Any) -> None:
    """An unknown number would be shown without a name."""
    assert {value for _, value in enum.items() if value} == {int(member) for member in known}


def test_a_proposal_becomes_a_plan_or_a_transfer() -> None:
    """It has no ids, because it has not started."""
    shape = Shape(Kind.SPLIT, (2,), (Part(b"", b"m", HERE), Part(b"m", b"", HERE)), 1)
    told = convert.proposal_message(state(), Proposal(PlannerRule.SPLIT_BY_SIZE, "too large", shape), 0)
    moved = convert.proposal_message(
        state(), Proposal(PlannerRule.BALANCE, "spread", transfer_group=2, transfer_to=3), 0
    )

    assert (told.why, told.plan.id, len(told.plan.targets)) == ("too large", 0, 2)
    assert (moved.transfer_group, moved.transfer_to, moved.HasField("plan")) == (2, 3, False)


def test_a_cordon_has_an_end() -> None:
    """Absent keeps the present value, 0 ends the cordon, and a duration over the limit is refused."""
    assert convert.cordon_until(pb.SetNodeRequest(), 1000) is None
    assert convert.cordon_until(pb.SetNodeRequest(cordon_ms=0), 1000) == 0
    assert convert.cordon_until(pb.SetNodeRequest(cordon_ms=500), 1000) == 1500
    too_long = pb.SetNodeRequest(cordon_ms=convert.CORDON_MS_MAX + 1)
    assert refusal(lambda: convert.cordon_until(too_long, 0)).field == "cordon_ms"


def test_a_new_namespace_has_defaults() -> None:
    """Given values replace them."""
    usual = Namespace("jobs", eviction=Eviction.EXPIRING, eviction_policy="adaptive")
    assert convert.requested_namespace(pb.Namespace(name="jobs"), LEVEL_MAX) == usual
    assert convert.requested_namespace(pb.Namespace(name="jobs"), LEVEL_MIN) == Namespace("jobs")
    asked = convert.requested_namespace(
        pb.Namespace(name="jobs", budget_bytes=5 << 20, eviction=2, strict_ttl=True, replicas=1, unit_parts=2,
                     unit_separator=b":", hashed=True),
        LEVEL_MAX,
    )  # fmt: skip
    assert (asked.budget_bytes, asked.eviction, asked.strict_ttl) == (5 << 20, Eviction.NOEVICT, True)
    assert (asked.replicas, asked.units) == (1, Units(2, b":", hashed=True))
    shards = [StoredShard(group, "jobs", b"", b"", (1,), 1) for group in (5, 6)]
    message = convert.namespace_message(asked, shards, {5: ShardLoad(1, 3, 4)})
    assert (message.name, message.keys, message.bytes, message.shards) == ("jobs", 3, 4, 2)
    assert message.uncounted_shards == 1
    assert convert.requested_namespace(message, LEVEL_MAX) == asked


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"unit_separator": b"::"}, "namespace.unit_separator"),
        ({"eviction": 9}, "namespace.eviction"),
    ],
)
def test_an_invalid_namespace_is_refused(fields: dict[str, Any], field: str) -> None:
    """The error names the field, and nothing is proposed."""
    error = refusal(lambda: convert.requested_namespace(pb.Namespace(name="jobs", **fields), LEVEL_MAX))

    assert (error.reason, error.field) == (Reason.INVALID, field)


def test_a_new_namespace_has_as_many_shards_as_its_cuts_make() -> None:
    """A number of shards without cuts is allowed too. If both are given, they must match."""
    assert convert.first_shards(pb.CreateNamespaceRequest()) == 1
    assert convert.first_shards(pb.CreateNamespaceRequest(shards=4)) == 4
    assert convert.first_shards(pb.CreateNamespaceRequest(cuts=[b"m"], shards=2)) == 2
    disagree = pb.CreateNamespaceRequest(cuts=[b"m"], shards=3)
    assert refusal(lambda: convert.first_shards(disagree)).field == "shards"
    long = pb.CreateNamespaceRequest(cuts=[b"m" * 1025])
    assert refusal(lambda: convert.first_shards(long)).field == "cuts"


def test_planning_is_converted_in_both_directions() -> None:
    """Every limit has a field. An absent field keeps the present value."""
    planning = Planning(frozenset((PlannerRule.MERGE, PlannerRule.SPLIT_BY_SIZE)))
    message = convert.planning_message(planning)

    assert list(message.paused) == [int(PlannerRule.SPLIT_BY_SIZE), int(PlannerRule.MERGE)]
    assert convert.requested_limits(message) == planning._replace(paused=frozenset())
    assert set(PLANNING_BOUNDS) == {field.name for field in pb.Planning.DESCRIPTOR.fields} - {"paused"}
    assert convert.policies((1, 3), "pause") == (PlannerRule.SPLIT_BY_SIZE, PlannerRule.MERGE)
    assert refusal(lambda: convert.policies((99,), "pause")).field == "pause"


def test_a_proposal_for_the_placement_group_is_shown_like_others() -> None:
    """It has no namespace and no range."""
    content = state()
    shape = Shape(Kind.MOVE, (1,), (Part(b"", b"", (1, 2)),), content.epoch)

    plan = convert.proposal_message(content, Proposal(PlannerRule.REPLACE, "why", shape), 7).plan

    assert [(s.group, s.namespace, s.start, s.end) for s in plan.sources] == [(1, "", b"", b"")]
    assert [replica.address for replica in plan.targets[0].replicas] == ["127.0.0.1:7401", "127.0.0.1:7402"]


def test_keys_can_be_given_as_text() -> None:
    """Text and bytes exclude each other."""
    split = pb.SplitShardRequest(group=2, key_text="ä")
    create = pb.CreateNamespaceRequest(cuts_text=["g", "ö"])
    both = pb.CreateNamespaceRequest(cuts=[b"a"], cuts_text=["g"])

    convert.convert_text(split)
    convert.convert_text(create)

    assert split == pb.SplitShardRequest(group=2, key="ä".encode())
    assert create == pb.CreateNamespaceRequest(cuts=[b"g", "ö".encode()])
    assert refusal(lambda: convert.convert_text(both)).field == "cuts_text"


def test_the_default_policy_is_stored_by_its_name_and_clock_by_none() -> None:
    """The error for an unknown name lists the known."""

    def stored(name: str) -> str:
        return convert.requested_namespace(
            pb.Namespace(name="jobs", eviction_policy=name), LEVEL_MAX
        ).eviction_policy

    assert [stored(name) for name in ("default", "clock", "", "lru")] == ["adaptive", "", "adaptive", "lru"]
    assert "adaptive, lru, lfu" in refusal(lambda: stored("arc")).message
