"""holdfast_node.node.outdated_copy: when an unknown node shows that the data directory is an older copy."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast_node.node import outdated_copy
from holdfast_raft.errors import NotLeader

from tests.unit.holdfast_node.node.identities import placement


def is_outdated(replica: Any, node: int) -> bool:
    told: list[bool] = []
    outdated_copy.check(replica, node, lambda: told.append(True))
    return bool(told)


def test_an_unassigned_node_id_proves_that_the_directory_is_outdated() -> None:
    """Another leader assigned it after this directory was copied."""
    assert is_outdated(placement(), 4)


def test_a_removed_node_proves_nothing() -> None:
    """Its id was assigned here, although the node is no longer known."""
    assert not is_outdated(placement(), 3)


@pytest.mark.parametrize(
    "replica",
    [None, placement(leads=False), placement(applied=8), placement(outcome=NotLeader(None))],
    ids=["no replica", "follows", "has not applied all", "no majority"],
)
def test_a_replica_that_may_lack_ids_decides_nothing(replica: Any) -> None:
    """The node may have joined while another replica led."""
    assert not is_outdated(replica, 4)
