"""Which node is asked."""

from holdfast._session.router import NEW_GROUP_S, READER_TURN_S, SUSPECT_S_MAX, SUSPECT_S_MIN, Router
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap

REPLICAS = tuple(Replica(n, f"n{n}:1") for n in (1, 2, 3))


def shard(group=2, start=b"", end=b"", epoch=1, leader=0, replicas=REPLICAS) -> Shard:
    return Shard("default", KeyRange(start, end), group, epoch, replicas, leader)


def router(*shards: Shard, ready=(1, 2, 3)) -> Router:
    made = Router()
    made.learn_map(ShardMap(1, shards or (shard(),)), 0.0)
    for node in ready:
        made.mark_ready(node)
    return made


def test_an_older_map_does_not_replace_a_newer_one():
    made = router()
    made.learn_map(ShardMap(5, [shard(group=9, epoch=5)]), 0.0)
    made.learn_map(ShardMap(4, [shard(group=8, epoch=4)]), 0.0)

    assert made.map.locate("default", b"k").group == 9


def test_entries_of_an_answer_replace_what_they_cover():
    """After a split the map has both halves without being fetched."""
    made = router(shard(2, b"", b"m"), shard(3, b"m", b""))

    assert made.learn_shards([shard(7, b"", b"f", epoch=2), shard(8, b"f", b"m", epoch=2)], 0.0)
    assert [made.map.locate("default", key).group for key in (b"a", b"g", b"z")] == [7, 8, 3]


def test_the_known_leader_is_asked():
    """The leader's own report counts. Other reports count only if no leader is known."""
    made, here = router(), shard()
    made.learn_leader(2, 2, reported_by=3)
    made.learn_leader(2, 1, reported_by=3)
    assert made.leader_of(here, 0.0) == 2

    made.learn_leader(2, 3, reported_by=3)
    assert made.leader_of(here, 0.0) == 3


def test_a_node_that_does_not_lead_is_not_asked_again():
    """After NOT_LEADER the hint is used, or else another replica."""
    made, here = router(shard(leader=1)), shard(leader=1)
    assert made.not_leader(here, 1, "n3:1", 0.0)
    assert made.leader_of(here, 0.0) == 3

    assert not made.not_leader(here, 3, "", 0.0)
    assert {made.leader_of(here, 0.0, tried=1 << 3) for _ in range(6)} == {1, 2}


def test_a_hint_at_a_node_that_just_failed_is_followed_only_through_another_node():
    """Followers name a dead leader for a while, but this client may also be the only one that is cut off."""
    made, here = router(shard(leader=1)), shard(leader=1)
    made.mark_lost(1, 10.0)

    assert made.not_leader(here, 2, "n1:1", 10.0)
    assert made.distant_leader(here, 10.0) == 1

    made.mark_lost(2, 10.0)
    made.mark_lost(3, 10.0)
    assert not made.not_leader(here, 2, "n1:1", 10.0)


def test_reads_are_spread_over_ready_replicas():
    """Each replica with a stream serves for some time."""
    made = router(ready=(1, 3))

    assert sorted(made.reader_of(shard(), 2 * READER_TURN_S * n) for n in range(10)) == [1] * 5 + [3] * 5


def test_a_replica_serves_reads_for_a_while():
    """Reads at the same time share frames, however many they are."""
    made = router()

    served = [made.reader_of(shard(), READER_TURN_S * n / 1000) for n in range(4500)]

    changes = [at for at in range(1, 4500) if served[at] != served[at - 1]]
    assert 2 <= len(changes) <= 8
    assert set(served) == {1, 2, 3}


def test_refusing_a_read_ends_a_replicas_turn():
    """Further refusals of the same replica do not end the turn of the next one."""
    made = router()
    refusing = made.reader_of(shard(), 0.0)
    for _ in range(9):
        made.refused_read(shard(), refusing, 0.0)

    assert made.reader_of(shard(), 0.0) == refusing % 3 + 1


def test_only_time_and_refusals_end_a_replicas_turn():
    """Watches, retries and shards without a leader use other replicas, but reads stay."""
    made, served = router(), set()
    for _ in range(10):
        made.next_replica(shard(), 0.0)
        served.add(made.reader_of(shard(), 0.0))
        made.leader_of(shard(), 0.0)
        served.add(made.reader_of(shard(), 0.0))
        made.reader_of(shard(), 0.0, tried=0b10)
        served.add(made.reader_of(shard(), 0.0))

    assert len(served) == 1


def test_each_watch_goes_to_another_replica():
    """A watch stays where it starts, so they must be spread then."""
    made = router()

    assert sorted(made.next_replica(shard(), 0.0) for _ in range(6)) == [1, 1, 2, 2, 3, 3]

    made.mark_lost(2, 0.0)
    assert sorted(made.next_replica(shard(), 0.0) for _ in range(6)) == [1, 1, 1, 3, 3, 3]


def test_clients_do_not_stay_at_the_same_replica():
    """With turns of equal length they would."""
    made = [Router(turn) for turn in range(30)]
    for one in made:
        one.learn_map(ShardMap(1, (shard(),)), 0.0)
        for node in (1, 2, 3):
            one.mark_ready(node)
    together = [one for one in made if one.reader_of(shard(), 0.0) == made[0].reader_of(shard(), 0.0)]
    for turn in range(40):
        later = {one.reader_of(shard(), READER_TURN_S * turn / 2) for one in together}

    assert len(together) > 3
    assert later == {1, 2, 3}


def test_reports_that_name_an_unresponsive_node_as_leader_are_ignored():
    """Others name it until they have a new leader. It leads again once it accepts a stream."""
    made = router()
    here = shard()
    made.learn_leader(here.group, 1, 1)
    made.mark_lost(1, 10.0, was_unresponsive=True)

    assert not made.not_leader(here, 2, here.address_of(1), 10.4)
    assert made.leader_of(here, 10.4) != 1

    made.mark_ready(1)
    assert made.not_leader(here, 2, here.address_of(1), 10.4)
    assert made.leader_of(here, 10.4) == 1


def test_clients_start_with_different_replicas():
    """Clients that read rarely spread over the replicas too."""
    begun = [Router(turn) for turn in (0, 1, 2)]
    for made in begun:
        made.learn_map(ShardMap(1, (shard(),)), 0.0)
        for node in (1, 2, 3):
            made.mark_ready(node)

    assert {made.reader_of(shard(), 0.0) for made in begun} == {1, 2, 3}


def test_a_read_that_failed_goes_to_an_untried_replica():
    """Replicas that failed it are avoided while there are others."""
    made = router()

    assert {made.reader_of(shard(), 0.0, tried=1 << 1 | 1 << 2) for _ in range(4)} == {3}
    assert not made.has_untried(shard(), 0.0, 0b1110)
    assert made.has_untried(shard(), 0.0, 0b0110)


def test_a_failed_node_is_avoided_longer_each_time():
    """The time doubles with each failure up to a limit. An answer ends it."""
    made = router()
    made.mark_lost(1, 0.0)
    assert made.is_suspect(1, SUSPECT_S_MIN * 0.9)
    assert not made.is_suspect(1, SUSPECT_S_MIN * 1.1)

    for _ in range(10):
        made.mark_lost(1, 0.0)
    assert made.is_suspect(1, SUSPECT_S_MAX * 0.9)
    assert not made.is_suspect(1, SUSPECT_S_MAX * 1.1)

    made.mark_healthy(1)
    assert made.failures_in_a_row(1) == 0


def test_a_suspect_node_is_asked_if_all_are_suspect():
    """No node is excluded for good."""
    made = router()
    for node in (1, 2, 3):
        made.mark_lost(node, 0.0)

    assert made.leader_of(shard(), 0.0) in {1, 2, 3}
    assert made.reader_of(shard(), 0.0) in {1, 2, 3}


def test_a_lost_leader_is_forgotten():
    """When the leader's stream ends, another replica is asked."""
    made, here = router(shard(leader=1)), shard(leader=1)
    made.mark_lost(1, 0.0)

    assert made.leader_of(here, 0.0) != 1


def test_half_of_a_split_leaves_no_gap():
    """If an answer names one of two new shards, the other half stays with the source."""
    made = router()

    assert made.learn_shards([shard(7, b"", b"m")], 0.0)
    assert [made.map.locate("default", key).group for key in (b"a", b"z")] == [7, 2]
    assert made.learn_shards([shard(7, b"", b"m"), shard(8, b"m", b"")], 0.0)
    assert [made.map.locate("default", key).group for key in (b"a", b"z")] == [7, 8]
    assert not made.learn_shards([shard(7, b"", b"m"), shard(8, b"m", b"")], 0.0)


def test_an_older_map_does_not_remove_newer_groups():
    """Group ids only grow over the life of a key, so known groups replace those of the map, whatever its
    epoch.
    """
    made = router(shard(2, b"", b"m"), shard(3, b"m", b""))
    made.learn_shards([shard(9, b"", b"")], 0.0)
    made.learn_map(ShardMap(1, [shard(2, b"", b"m"), shard(3, b"m", b"")]), 0.0)
    made.learn_map(ShardMap(4, [shard(2, b"", b"m", epoch=4), shard(8, b"m", b"", epoch=4)]), 0.0)
    assert [made.map.locate("default", key).group for key in (b"a", b"z")] == [9, 9]

    made.learn_map(ShardMap(5, [shard(10, b"", b"m", epoch=5), shard(9, b"m", b"", epoch=5)]), 0.0)
    assert [made.map.locate("default", key).group for key in (b"a", b"z")] == [10, 9]


def test_an_outdated_entry_changes_nothing():
    """It comes from a node that lags."""
    made = router(shard(7))

    assert not made.learn_shards([shard(2, b"", b"m"), shard(3, b"m", b"")], 0.0)
    assert made.map.locate("default", b"a").group == 7


def test_a_deleted_namespace_is_removed():
    made = router(shard(2), Shard("other", KeyRange(b"", b""), 9, 1, REPLICAS, 0))
    made.learn_map(ShardMap(2, [shard(2, epoch=2)]), 0.0)

    assert made.map.locate("other", b"k") is None


def test_a_group_that_replaced_another_is_new_for_a_while():
    """It may have no leader yet. The groups of the first map do not count as new."""
    made = router()
    assert not made.is_new_group(made.map.locate("default", b"k"), 0.0)

    made.learn_shards([shard(7)], 10.0)
    assert made.is_new_group(shard(7), 10.1)
    assert not made.is_new_group(shard(7), 10.0 + NEW_GROUP_S)


def test_the_replica_named_first_is_asked_first():
    """A new group without a known leader is expected to be led by its first replica."""
    made = router()
    fresh = made.learn_shards([shard(7, replicas=REPLICAS[1:])], 0.0)

    assert [s.group for s in fresh] == [7]
    assert {made.leader_of(shard(7), 0.0) for _ in range(4)} == {2}


def test_leaders_of_ended_groups_are_dropped():
    made = router()
    for group in range(3, 60):
        made.learn_shards([shard(group)], 0.0)

    assert len(made._leaders) == len(made._new_until) == 1


def test_an_unresponsive_node_ranks_last():
    """A suspended process accepts connections but never answers, so a call there would miss the election."""
    made, here = router(), shard()
    made.mark_lost(1, 0.0, was_unresponsive=True)

    assert {made.leader_of(here, 0.1, tried=1 << 2 | 1 << 3) for _ in range(6)} == {2, 3}
    assert not made.has_untried(here, 0.1, 1 << 2 | 1 << 3)
    assert made.has_untried(here, 0.1, 1 << 2)


def test_a_node_with_a_new_stream_is_asked_again():
    """However often it failed before. Without a stream it is tried again after its suspect time."""
    made, here = router(), shard()
    made.mark_lost(1, 0.0, was_unresponsive=True)
    assert made.leader_of(here, SUSPECT_S_MAX, tried=1 << 2 | 1 << 3) == 1

    made.mark_ready(1)
    assert made.leader_of(here, 0.1, tried=1 << 2 | 1 << 3) == 1
    assert made.has_untried(here, 0.1, 1 << 2 | 1 << 3)
