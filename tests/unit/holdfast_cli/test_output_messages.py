"""holdfast_cli.output: any message becomes JSON by the same rules."""

from __future__ import annotations

from holdfast._shared.status.overview import word
from holdfast.v1 import placement_pb2 as pb
from holdfast_cli.output import json_fields

from tests.unit.holdfast_cli.console import Console, serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin


def test_only_a_marked_field_is_null_for_0():
    """The fields come in the order of the names."""
    assert list(json_fields(pb.Node(id=3), "weight pid? id?").items()) == [
        ("weight", 0),
        ("pid", None),
        ("id", 3),
    ]


def test_a_marked_optional_field_is_null_only_if_it_is_absent():
    """Level 0 is a level."""
    found = json_fields(pb.UpgradeNode(program_level=0), "program_level? stored_level?")

    assert found == {"program_level": 0, "stored_level": None}
    assert json_fields(pb.UpgradeNode(), "stored_level") == {"stored_level": 0}


def test_a_map_is_ordered_by_key():
    """Protobuf keeps no order, and the output must not change from run to run."""
    labels = dict.fromkeys("hgfedcba", "x")

    assert list(json_fields(pb.Node(labels=labels), "labels")["labels"]) == sorted(labels)


def test_a_value_that_only_a_newer_server_knows_stays_a_number():
    """A known value is a word without its prefix."""
    assert word(pb.Proposal(policy=pb.Planning.POLICY_SPLIT_BY_SIZE), "policy") == "split-by-size"
    assert word(pb.Proposal(policy=99), "policy") == "99"


def test_a_number_that_does_not_fit_into_its_field_is_wrong_usage():
    """Nothing is sent."""
    service = ScriptedAdmin()
    with serving(service) as address:
        result = Console().run("plan", "show", str(1 << 64), "--endpoints", address)

    assert (result.exit_code, "cannot be sent" in result.stderr, service.asked) == (2, True, [])
