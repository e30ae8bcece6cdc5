"""The encoding of the placement group's commands."""

from __future__ import annotations

import hashlib

import pytest
from holdfast._shared.documents.groups import GroupRule, Groups
from holdfast_node.cache.encoding.commands import UnknownEntryError
from holdfast_node.cache.policy import Eviction
from holdfast_node.cache.seal import Abort, Seal, Target
from holdfast_node.placement import commands as c
from holdfast_node.placement.cluster import Namespace, Node, PlannerRule, Planning, StoredShard
from holdfast_node.placement.plan import Kind, Part, Phase, Shape
from hypothesis import given
from hypothesis import strategies as st

LABELS = (("disk", "nvme"), ("rack", "r1"))
NODE = Node(3, "10.0.0.3:7400", "10.0.0.3:7500", "z1", LABELS, 50, 99, 12, True, True, True)
NAMESPACE = Namespace("jobs", 1 << 30, Eviction.NOEVICT, True, 5, 2, b":", True)
PARTS = (Part(b"", b"m", (1, 2, 3)), Part(b"m", b"", (3, 2, 1)))
COMMANDS = (
    c.Bootstrap((NODE,), (NAMESPACE,), (StoredShard(2, "jobs", b"a", b"b", (3,), 4, 5, 6, True),), (3,)),
    c.JoinNode("10.0.0.3:7400", 99, 3, "10.0.0.3:7500", "z1", LABELS, 50),
    c.AddNode("10.0.0.3:7400", "z1", LABELS, 50),
    c.SetNode(3),
    c.SetNode(3, 0, False, 0, "", LABELS, ("old",)),
    c.RemoveNode(3),
    c.CreateNamespace(NAMESPACE, PARTS),
    c.SetNamespace("jobs"),
    c.SetNamespace("jobs", 1 << 30, Eviction.NOEVICT, False, 5),
    c.DeleteNamespace("jobs"),
    c.StartPlan(Shape(Kind.SPLIT, (2,), PARTS, 7), "why", 8, True),
    c.Advance(9, Phase.SEAL, Phase.CANCELLING, 10, "why"),
    c.CancelPlan(9, "why", 10),
    c.SetPlanning(
        (PlannerRule.MERGE,),
        (PlannerRule.BALANCE, PlannerRule.DRAIN),
        Planning(frozenset(), 1, 2, 3, 4, 5, 6, 7, 8),
    ),
    Seal(9, True, (Target(4, b"", b"", (3, 4)),)),
    Abort(9),
)

OF_LATER_LEVELS = {
    c.RaiseLevel(1, (1, 2)): "0f01080112020102",
    c.JoinNode("", 0, program_level=1, peer_port=9): "020240014809",
    c.Bootstrap((), (), (), (), level=1, incarnation=5): "010228013005",
    c.ChangeAccess(3, (("a", b"b"),)): "1001080312060a0161120162",
    c.Bootstrap((), (), (), (), level=2, incarnation=5, awaits_restore=True): "0103280230053801",
    c.EditGroups("n", (GroupRule("g"),)): "110a0a016e120b0a01671a027b7d2a027b7d",
    c.QueueMerge(2, 3, "why", 4): "130a080210031a037768792004",
    c.SetGroups(
        "n", Groups((GroupRule("g"),), 0, True), 0
    ): "120a0a016e120f0a0b0a01671a027b7d2a027b7d18011800",
}


@pytest.mark.parametrize("command", [*COMMANDS, *OF_LATER_LEVELS], ids=lambda command: type(command).__name__)
def test_a_command_is_decoded_as_it_was_encoded(command):
    """With all fields. An absent field differs from zero."""
    assert c.decode(c.encode(command)) == command


def test_every_kind_of_command_has_an_example_here():
    """So these tests cover all of them."""
    assert {type(command) for command in (*COMMANDS, *OF_LATER_LEVELS)} == set(c._KINDS)


def test_the_bytes_of_commands_never_change():
    """Later versions read old logs. Other bytes need another version number."""
    first, later = COMMANDS[:14], COMMANDS[14:]

    assert hashlib.sha256(b"".join(map(c.encode, first))).hexdigest()[:16] == "2670c1034c70e4f9"
    assert b"".join(map(c.encode, later)).hex() == "0d010a0c080910011a060804220203040e010809"
    assert {command: c.encode(command).hex() for command in OF_LATER_LEVELS} == OF_LATER_LEVELS


@pytest.mark.parametrize("data", [b"", b"\x01", b"\x00\x01", b"\x63\x01", b"\x01\x02", b"\x09\x01\x08\x63"])
def test_an_entry_of_unknown_kind_or_version_is_refused(data):
    """The replica stops instead of guessing."""
    with pytest.raises(UnknownEntryError):
        c.decode(data)


@given(st.binary(max_size=60), st.integers(0, 15))
def test_any_bytes_decode_or_raise_one_error(payload, kind):
    """A command or UnknownEntryError."""
    try:
        found = c.decode(bytes((kind, 1)) + payload)
    except UnknownEntryError:
        return
    assert c.decode(c.encode(found)) == found
