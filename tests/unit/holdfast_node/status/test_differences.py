"""A difference between replicas is reported until its keys are found equal."""

from __future__ import annotations

import pytest
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.node.hints import DIFFERENCES
from holdfast_node.status.differences import Differences

from tests.hashed_keys import hashed

EQUAL, ODD = {1: "a", 2: "a", 3: "a"}, {1: "a", 2: "b", 3: "a"}


def shard(group, start=b"", end=b"", namespace="default"):
    return Shard(namespace, KeyRange(start, end), group, 1, tuple(Replica(n, "") for n in EQUAL), 1)


@pytest.fixture
def directory(tmp_path):
    with DataDirectory.open(tmp_path, cluster_id="c", node=1, shape=[], init=True) as opened:
        yield opened


@pytest.mark.parametrize(
    ("digests", "words"),
    [
        (ODD, "on node 2 at index 9; the others agree"),
        ({1: "a", 2: "b", 3: "c"}, "on node 1 and node 2 and node 3 at index 9; no majority agrees"),
    ],
)
def test_a_difference_names_group_keys_index_and_nodes_and_is_logged_once(directory, caplog, digests, words):
    """Without a majority, no replica counts as right."""
    results = Differences(directory)
    for index in (9, 10):
        results.record(shard(2, b"a\n", b"m"), index, digests, 0)
    (problem,) = results.problems()
    assert f"shard 2 (default, keys from 'a\\n' to 'm') differs {words}" in problem
    start, end = hashed("a\n"), hashed("m")
    assert caplog.text.count(f"keys from {start} to {end}) differs {words}") == 1


def test_a_difference_outlasts_a_restart_and_a_split(directory):
    """It ends when both halves are equal. Other keys, and the placement group, do not inherit it."""
    Differences(directory).record(shard(2, b"", b"m"), 9, ODD, 0)
    results = Differences(directory)
    entries = shard(1, namespace=""), shard(3, b"m"), shard(4, b"", b"c"), shard(5, b"c", b"m")
    groups = {entry.group: entry for entry in entries}
    results.follow(groups)
    assert set(results.by_group) == {4, 5}
    results.record(groups[4], 12, EQUAL, 0)
    results.follow(groups)
    assert set(results.by_group) == {5}
    results.record(groups[5], 12, EQUAL, 0)
    assert results.problems() == Differences(directory).problems() == []


def test_an_unreadable_file_does_not_prevent_a_start(directory):
    """The next comparison finds the difference again."""
    directory.hints.write(DIFFERENCES, b"[[2, [")
    assert Differences(directory).problems() == []
