"""holdfast_node.node.removal: which refusals prove to a node that it was removed."""

from __future__ import annotations

from pathlib import Path

import pytest
from holdfast.token import FIRST_INCARNATION
from holdfast_node.node import removal
from holdfast_node.node.data_directory import DataDirectory
from holdfast_raft.transport.handshake_codec import Hello

from tests.unit.holdfast_node.node.identities import metadata

USUAL = {"peer": 1, "met": 33, "epoch": 9, "members": (1, 2), "name": "prod", "ours": 700, "theirs": 700}
CASES = {
    "a peer that has met it": ({}, True),
    "that peer after a recovery": ({"theirs": 800}, True),
    "a later node that has never met it": ({"peer": 4, "met": 0}, True),
    "a peer that lists it": ({"members": (1, 2, 3)}, False),
    "a peer with the list from before it joined": ({"epoch": 4}, False),
    "an outdated copy that has run ahead": ({"met": 0}, False),
    "a peer that knows another disk under its id": ({"peer": 4, "met": 34}, False),
    "a cluster of another name": ({"name": "test"}, False),
    "a cluster that was founded again": ({"peer": 4, "met": 0, "theirs": 800}, False),
    "another cluster from level 0": (
        {"peer": 4, "met": 0, "ours": FIRST_INCARNATION, "theirs": FIRST_INCARNATION},
        False,
    ),
}


@pytest.mark.parametrize(("changes", "is_removed"), CASES.values(), ids=CASES)
def test_only_a_later_list_of_its_own_cluster_removes_a_node(changes, is_removed, tmp_path: Path) -> None:
    """Node 3 was a member at epoch 5. A wrong verdict would end a member for good."""
    case = USUAL | changes
    hello = Hello("prod", 3, 33, "", "", 1, "", cluster_incarnation=case["ours"])
    with DataDirectory.open(
        tmp_path, cluster_id=case["name"], node=case["peer"], shape=[], init=True
    ) as peer:
        if case["met"]:
            peer.admit(3, case["met"])
        epoch = removal.epoch_without(hello, metadata(case["epoch"], case["members"], case["theirs"]), peer)

    assert removal.is_proven(3, metadata(5, (1, 2, 3), case["ours"]), epoch) is is_removed
