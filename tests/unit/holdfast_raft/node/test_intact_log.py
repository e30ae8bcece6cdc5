"""Which notes prove that a log has become shorter, and which can be left by a crash."""

from __future__ import annotations

import pytest
from holdfast_raft.node.intact_log import check_log
from holdfast_raft.wal.committed_index import CommittedEntry
from holdfast_raft.wal.records import Created, GroupState, LogShortened
from holdfast_raft.wal.replay import GroupReplay, Replay, Stored

from tests.sim.cluster import Cluster
from tests.sim.tape import Tape

REPLICA, RETIRED, COPY, UNKNOWN, OLDER_UNKNOWN = 5, 6, 7, 8, 4


def check(group: int, index: int, term: int, snapshots: tuple[int, ...] = ()) -> None:
    """Against a WAL in which the replica was created at 10, and has entry 11 of term 3."""
    logs = {
        number: GroupReplay(GroupState(Created(number, (1, 2, 3), 10, 2, 0))) for number in (REPLICA, RETIRED)
    }
    logs[REPLICA].entries[11] = Stored(b"", 3, 1, 1)
    logs[REPLICA].state.last = 11
    logs[RETIRED].state.retire()
    logs[COPY] = GroupReplay(GroupState(None, REPLICA))
    check_log(Replay(groups=logs), {group: CommittedEntry(index, term, 0)}, {REPLICA: list(snapshots)})


@pytest.mark.parametrize(
    "note",
    [
        pytest.param((REPLICA, 11, 3), id="an entry of the log"),
        pytest.param((REPLICA, 10, 2), id="the first position"),
        pytest.param((REPLICA, 50, 4, (50,)), id="a snapshot without its record yet"),
        pytest.param((RETIRED, 50, 4), id="a deleted group"),
        pytest.param((COPY, 50, 4), id="a copy without its creation record yet"),
        pytest.param((UNKNOWN, 50, 4), id="a target without its creation record yet"),
        pytest.param((OLDER_UNKNOWN, 1, 0), id="an empty group without its creation record yet"),
        pytest.param((OLDER_UNKNOWN, 2, 1), id="a rebuilt group without its creation record yet"),
        pytest.param((OLDER_UNKNOWN, 50, 4), id="a target whose source lacks its creation record too"),
    ],
)
def test_a_note_that_a_crash_can_leave_is_accepted(note):
    check(*note)


@pytest.mark.parametrize(
    "note",
    [
        pytest.param((REPLICA, 12, 3), id="beyond the log"),
        pytest.param((REPLICA, 11, 4), id="an entry that replaced the one in the log"),
        pytest.param((REPLICA, 51, 4, (50,)), id="beyond the snapshot"),
    ],
)
def test_a_note_of_an_entry_that_is_gone_is_refused(note):
    with pytest.raises(LogShortened, match=f"held entry {note[1]} "):
        check(*note)


@pytest.mark.parametrize(("noted", "is_lost"), [(10, False), (11, True)])
def test_a_replica_that_is_created_again_below_its_note_stops(noted, is_lost):
    """Its note outlasts restarts until then, and refuses the next one."""
    cluster = Cluster(nodes=1)
    node = cluster.nodes[1]
    node.driver.committed.record(9, noted, 2, 0)
    for _ in range(2):
        cluster.world.run_for(2)
        node.kill()
        node.start()

    group = node.driver.create_group(9, (1, 2, 3), Tape({}), base=(10, 2))
    node.driver.stop_if_shortened(group)

    assert bool(group.stopped) == is_lost
    cluster.world.run_for(2)
    node.kill()
    if is_lost:
        with pytest.raises(LogShortened):
            node.start()
    else:
        node.start()
