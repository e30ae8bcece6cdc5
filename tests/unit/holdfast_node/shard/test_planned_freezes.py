"""holdfast_node.shard.planned_freezes: images of a state at an index that is chosen ahead."""

from __future__ import annotations

from typing import Any

from holdfast_node.cache.encoding.snapshot import Image
from holdfast_raft.errors import Stopped

from tests.unit.holdfast_node.scripted import Replica1


def digest_of(image: Image) -> str:
    *_, digest = image.digest_steps()
    image.release()
    return digest


def planned(replica: Replica1, index: int) -> list[Any]:
    """What the shard hands over for an index."""
    taken: list[Any] = []
    replica.shard.freezes.plan(replica.group, index, 0.0, taken.append)
    return taken


def test_replicas_are_frozen_at_the_same_index_during_writes() -> None:
    """One replica applies several entries in a turn, the other one has only the first of them."""
    busy, idle = Replica1(), Replica1()
    for replica in (busy, idle):
        replica.put(b"a")
    at = busy.group.applied_index + 1
    images = [planned(replica, at) for replica in (busy, idle)]
    for replica, writes in ((busy, 3), (idle, 1)):
        waits, replica.group.waits = replica.group.waits, []  # answered at the end of the turn
        for number in range(writes):
            replica.put(b"k%d" % number)
        for _, _, reached in waits:
            reached(None)

    ((busy_index, busy_image),), ((idle_index, idle_image),) = images
    assert busy_index == idle_index == at
    assert digest_of(busy_image) == digest_of(idle_image) != busy.shard.digest()


def test_an_index_that_has_passed_gives_the_present_one() -> None:
    """The caller sees from the index that it cannot compare this replica with the others."""
    replica = Replica1()
    for number in range(3):
        replica.put(b"k%d" % number)

    ((index, image),) = planned(replica, 1)

    assert (index, digest_of(image)) == (replica.group.applied_index, replica.shard.digest())


def test_a_snapshot_from_the_leader_ends_the_wait_without_an_image() -> None:
    """It may skip the index, so a later state must not be taken for the state at that index."""
    replica, leader = Replica1(), Replica1()
    taken = planned(replica, replica.group.applied_index + 5)
    builder = replica.shard.builder()
    for chunk in leader.shard.freeze().chunks():
        builder.feed(chunk)
    builder.finish()
    replica.shard.install(builder)

    assert taken == [None]


def test_a_replica_that_has_stopped_gives_no_image() -> None:
    """A removed one is being emptied, and would seem to differ from the others at its last index."""
    replica = Replica1()
    replica.put(b"a")
    waiting = planned(replica, replica.group.applied_index + 1)
    replica.group.stopped = "retired"
    for _, _, reached in replica.group.waits:
        reached(Stopped("retired"))

    assert (waiting, planned(replica, 0)) == ([None], [None])
