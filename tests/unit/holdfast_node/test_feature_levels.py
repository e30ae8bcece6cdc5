"""Feature levels as replicated state: of shards, of the placement group, and in the data directory."""

from __future__ import annotations

import json

import pytest
from holdfast._shared.floor import LEVEL_MIN
from holdfast.token import FIRST_INCARNATION
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.policy import Eviction
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.node.data_directory import DataDirectory, DirectoryRefusedError
from holdfast_node.placement import commands as placement
from holdfast_node.placement.cluster import Namespace
from holdfast_node.placement.state import PlacementState

from tests.entries import copy_of
from tests.placement_world import cluster, refusal
from tests.unit.holdfast_node.cores import SOURCE, Cores

SEAL = commands.encode_seal(1, Seal(1, True, (Target(9, b"", b"", (1,)),)))
RAISE = commands.encode_level(1, 1)


def state_after(*entries):
    state = State()
    for entry in entries:
        state.apply(entry)
    return state


def test_the_level_of_a_shard_is_in_its_snapshot_and_digest():
    """Replicas at different levels would apply entries differently, so they count as different."""
    raised = state_after(RAISE)

    assert copy_of(raised).level == 1
    assert raised.digest() != state_after(commands.encode_expire(1)).digest()


def test_a_level_never_falls_and_a_sealed_shard_keeps_its_own():
    """Targets that are made from it later must equal those made earlier."""
    assert state_after(RAISE, commands.encode_level(1, 0)).level == 1
    assert state_after(SEAL, RAISE).level == 0


def test_targets_start_at_the_highest_level_of_their_sources():
    """In a split, a move and a merge."""
    low, high = state_after(SEAL), state_after(RAISE, SEAL)

    assert high.cut(b"", b"m", 2).level == 1
    assert [State.joined(pair, [2, 3], low.policy).level for pair in ([low, high], [high, low])] == [1, 1]


def test_an_unknown_level_stops_the_replica():
    """It would otherwise apply later entries by old rules."""
    with pytest.raises(commands.UnknownEntryError, match="needs feature level"):
        state_after(commands.encode_level(1, LEVEL_MAX + 1))
    with pytest.raises(commands.UnknownEntryError, match="needs feature level"):
        placement.decode(placement.encode(placement.RaiseLevel(LEVEL_MAX + 1, (1,))))


def test_a_node_that_joins_during_finalization_prevents_it():
    """Its program may be old. After the finalization an old program cannot join."""
    state = cluster().state
    state.apply(placement.JoinNode("late:1", 44))

    assert "nodes 4 have joined" in refusal(state.apply(placement.RaiseLevel(1, (1, 2, 3)))).message
    assert state.level == 0

    state.apply(placement.RaiseLevel(1, (1, 2, 3, 4)))
    assert refusal(state.apply(placement.JoinNode("later:1", 55))).field == "program_level"


def test_the_placement_snapshot_keeps_level_incarnation_and_peer_ports():
    """An upgraded cluster keeps its first incarnation."""
    state = cluster().state
    state.apply(placement.RaiseLevel(1, (1, 2, 3)))
    state.apply(placement.JoinNode("new:1", 44, program_level=1, peer_port=7))
    builder = state.builder()
    for chunk in state.freeze().chunks():
        builder.feed(chunk)
    copy = PlacementState.restored(builder)

    assert (copy.level, copy.incarnation, copy.nodes[4].peer_port) == (1, FIRST_INCARNATION, 7)


@pytest.mark.parametrize(
    ("name", "eviction", "policy", "expected"),
    [
        ("default", Eviction.CLOCK, "", "expiring"),
        ("default", Eviction.CLOCK, "adaptive", "expiring"),
        ("default", Eviction.CLOCK, "lru", "lru"),
        ("default", Eviction.NOEVICT, "adaptive", "noevict"),
        ("pages", Eviction.CLOCK, "adaptive", "adaptive"),
    ],
)
def test_finalizing_protects_the_permanent_keys_of_default_unless_its_policy_was_chosen(
    name, eviction, policy, expected
):
    state = cluster().state
    state.namespaces[name] = before = Namespace(name, eviction=eviction, eviction_policy=policy)

    state.apply(placement.RaiseLevel(LEVEL_MIN, (1, 2, 3)))
    assert state.namespaces[name] == before

    state.apply(placement.RaiseLevel(LEVEL_MAX, (1, 2, 3)))
    assert state.namespaces[name].eviction_name == expected


def test_nodes_exchange_addresses_only_from_level_1():
    """Replicas of release 0.1.0 refuse the same entry."""
    state = cluster().state
    for address, incarnation in (("a:1", 44), ("b:1", 55)):
        state.apply(placement.JoinNode(address, incarnation, http=f"{address}0"))
    assert refusal(state.apply(placement.JoinNode("b:1", 44))).field == "address"

    state.apply(placement.RaiseLevel(1, (1, 2, 3, 4, 5)))
    state.apply(placement.JoinNode("b:1", 44, http="b:10"))

    assert [state.nodes[n].address for n in (4, 5)] == ["b:1", "a:1"]
    assert [state.nodes[n].http for n in (4, 5)] == ["b:10", "a:10"]


def test_shards_follow_the_level_of_the_cluster():
    """Also when their leader dies at that moment."""
    cores = Cores(placement=True, level=LEVEL_MIN)
    leader = cores.led()
    assert leader.shard(SOURCE).state.level == LEVEL_MIN

    cores.ask(placement.RaiseLevel(LEVEL_MAX, (1, 2, 3)))
    leader.restart()

    cores.until(lambda: all(node.shard(SOURCE).state.level == LEVEL_MAX for node in cores.on()))


def test_a_stored_level_raises_the_format_of_the_directory(tmp_path):
    """A program refuses a format above its own."""

    def opened():
        return DataDirectory.open(tmp_path, cluster_id="c", node=1, shape=[], init=True, level=0)

    with opened() as directory:
        directory.store_level(1)
        directory.record_cluster(0, FIRST_INCARNATION)
    assert json.loads((tmp_path / "node.json").read_text())["format"] == 2
    with opened() as directory:
        directory.store_level(LEVEL_MAX + 1)
    with pytest.raises(DirectoryRefusedError, match="start the version that wrote it"):
        opened()
