"""Copies under load, with snapshots, and with sources that fail in the meantime."""

from __future__ import annotations

import pytest
from holdfast_raft.consensus.log import LogLimits
from holdfast_raft.consensus.proposals import Applied
from holdfast_raft.transport.messages import CopyChunk, CopyEntries, PeerMessage, RaftMessage
from holdfast_raft.wal.wal import WalOptions

from tests.sim.copying_acts import OFTEN, fails_at_first, items, pulls, write
from tests.sim.moves import COPIES, SOURCE, SOURCE_NODES, TARGET, TARGET_NODES, Moves, Source

# ---- the ordinary way -------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("limits", [None, OFTEN])
def test_a_copy_under_load_catches_up_and_becomes_an_equal_replica(
    seed: int, limits: LogLimits | None
) -> None:
    """It has what was written before, during and after the copying, and the target continues from there."""
    cluster = Moves(seed, limits)
    write(cluster, 30)
    cluster.order()
    write(cluster, 40, first=30)
    cluster.run_until_caught_up()
    write(cluster, 5, first=70)

    assert cluster.finish() == [*items(75), b"moved"]
    write(cluster, 5, first=200, group=TARGET)
    assert cluster.agree() == [*items(75), b"moved", *items(5, 200)]
    assert cluster.elect(TARGET).number == TARGET_NODES[0]


def test_a_copy_knows_how_far_it_is_behind_and_how_much_of_it_is_durable() -> None:
    """This decides when a source may be sealed."""
    cluster = Moves(1)
    write(cluster, 30)
    cluster.order(4)
    copy = cluster.copies[4]
    assert (copy.index, copy.durable_index, copy.heard_at) == (0, 0, float("-inf"))

    cluster.run_until_caught_up(4)
    cluster.world.run_for(0.1)
    commit = cluster.elect(SOURCE).group(SOURCE).commit_index
    assert (copy.index, copy.durable_index, copy.commit_index) == (commit, commit, commit)
    assert copy.behind_bytes() == 0
    assert copy.heard_at > cluster.world.now - 0.2
    assert copy.bytes_copied > 30 * 8
    assert (copy.stall_reason, copy.failed, copy.ended) == ("", False, False)

    for number in SOURCE_NODES:
        cluster.network.cut(4, number)
    write(cluster, 10, first=30)
    cluster.world.run_for(2.0)
    assert copy.heard_at < cluster.world.now - 1.0
    assert "none of the nodes" in copy.stall_reason


def test_a_source_reports_how_many_bytes_are_missing() -> None:
    """In the snapshot that is being sent, and in the entries after it."""
    cluster = Moves(2, LogLimits(snapshot_after_bytes=1 << 30, trailing_bytes=0))
    write(cluster, 50)
    for number in SOURCE_NODES:
        cluster.nodes[number].group(SOURCE).want_snapshot()
    cluster.world.run_for(0.5)
    write(cluster, 20, first=50)
    reported: list[int] = []

    def listen(source: int, target: int, message: PeerMessage) -> PeerMessage:
        if isinstance(message, RaftMessage) and isinstance(message.body, CopyChunk | CopyEntries):
            reported.append(message.body.behind_bytes)
        return message

    cluster.network.tamper = listen
    cluster.order(4)
    cluster.run_until_caught_up(4)

    assert reported[0] > 50 * 12 * 3 // 4 + 20 * 9
    assert sorted(reported, reverse=True) == reported
    assert reported[-1] == 0
    assert 20 * 9 in reported


def test_new_entries_reach_a_copy_without_a_polling_delay() -> None:
    """An answer is held until there are new entries, so a copy lags by one message, not by 50 ms."""
    cluster = Moves(3)
    write(cluster, 5)
    cluster.order()
    cluster.run_until_caught_up()
    for n in range(20):
        write(cluster, 1, first=100 + n)
        assert cluster.world.run_until(
            lambda: cluster.copies[4].commit_index == cluster.copies[4].index, 0.03
        )
        assert cluster.world.run_until(cluster.caught_up, 0.03)
        cluster.world.run_for(0.003 * n)


def test_an_idle_copy_asks_twenty_times_a_second() -> None:
    """Not more often, because the answer to each request is held."""
    cluster = Moves(4)
    write(cluster, 5)
    cluster.order(4)
    cluster.run_until_caught_up(4)
    asked = pulls(cluster)
    cluster.world.run_for(2.0)

    assert 20 <= len(asked) <= 45


@pytest.mark.slow
@pytest.mark.parametrize("rate", [1000, 4000])
def test_a_copy_respects_its_rate_limit(rate: int) -> None:
    """It applies to snapshots and entries, because the source's clients have priority."""
    cluster = Moves(5, bytes_per_s=rate)
    write(cluster, 100)
    began = cluster.world.now
    last: list[int] = []

    def listen(source: int, target: int, message: PeerMessage) -> PeerMessage:
        if (
            isinstance(message, RaftMessage)
            and isinstance(message.body, CopyEntries)
            and message.body.entries
        ):
            last.append(sum(len(data) for _, data in message.body.entries))
        return message

    cluster.network.tamper = listen
    cluster.order(4)
    write(cluster, 400, first=100)
    cluster.run_until_caught_up(4, within=60)

    seconds = cluster.world.now - began
    paid = cluster.copies[4].bytes_copied - last[-1]  # the last answer is counted after it has arrived
    assert paid / rate - 0.1 < seconds < paid / rate + 2.0


def test_two_copies_of_one_source_on_one_node_are_independent() -> None:
    """A copy is identified by its target group, and has its own state and files."""
    cluster = Moves(6)
    write(cluster, 20)
    cluster.order(4)
    driver = cluster.nodes[4].driver
    second = driver.start_copy(10, SOURCE, Source(cluster.agreed[SOURCE]), SOURCE_NODES, 2000)
    write(cluster, 20, first=20)
    cluster.run_until_caught_up(4)
    assert cluster.world.run_until(lambda: second.index == cluster.copies[4].index, 5)

    assert second.machine.items == items(40)
    assert repr(second) == f"<Copy of group 2 as 10 at {second.index} of {second.index}: copying>"


# ---- sources that go away ---------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("how", ["killed", "stalled", "stopped", "retired"])
@pytest.mark.parametrize("seed", range(3))
def test_a_copy_continues_elsewhere_when_its_source_fails(how: str, seed: int) -> None:
    """In the middle of the snapshot or after it. Nothing is lost or applied twice."""
    cluster = Moves(seed, bytes_per_s=4000)
    write(cluster, 60)
    cluster.order(4)
    asked = pulls(cluster)
    assert cluster.world.run_until(lambda: len(asked) > 2 + 5 * seed, 10)
    serving = cluster.nodes[asked[-1][1]]
    if how == "killed":
        serving.kill()
    elif how == "stalled":
        cluster.network.keepalive_seconds = (60.0, 60.0)  # so that the copy detects the failure first
        cluster.network.stall(serving.number, 4)
    elif how == "stopped":
        serving.group(SOURCE).stop("stopped by the test")
    else:
        serving.driver.retire_group(SOURCE)
    others = [node for node in SOURCE_NODES if node != serving.number]

    assert cluster.world.run_until(lambda: asked[-1][1] in others, 2 if how == "stalled" else 0.6)
    write(cluster, 5, first=60)
    assert cluster.world.run_until(lambda: cluster.copies[4].machine.items == items(65), 30)


def test_a_copy_continues_with_the_same_snapshot_on_another_node() -> None:
    """If that node has exactly the same bytes. Otherwise it starts with the first chunk of that node's
    snapshot.
    """
    cluster = Moves(7, LogLimits(snapshot_after_bytes=1 << 30, trailing_bytes=0))
    write(cluster, 60)
    cluster.world.run_for(0.5)
    for number in SOURCE_NODES:
        cluster.nodes[number].group(SOURCE).want_snapshot()
    cluster.world.run_for(0.5)
    cluster.bytes_per_s = 2000
    cluster.order(4)
    asked = pulls(cluster)
    assert cluster.world.run_until(lambda: bool(asked) and asked[-1][2].number > 6, 10)
    cluster.nodes[asked[-1][1]].kill()
    cluster.run_until_caught_up(4)

    numbers = [pull.number for _, _, pull in asked if pull.number]
    assert numbers == sorted(numbers)
    assert len(numbers) == max(numbers) + 1  # one chunk was requested from two nodes


def test_a_copy_soon_leaves_a_source_that_is_cut_off_from_its_leader() -> None:
    """Such a source answers that there is nothing new, so the copy would believe to be up to date."""
    cluster = Moves(8)
    write(cluster, 10)
    leader = cluster.elect(SOURCE)
    cluster.order(4)
    cluster.run_until_caught_up(4)
    asked = pulls(cluster)
    cluster.world.run_for(0.2)
    serving = cluster.nodes[asked[-1][1]]
    if serving is leader:
        for peer in SOURCE_NODES:
            if peer != serving.number:
                cluster.network.cut(serving.number, peer)
    else:
        cluster.network.cut(serving.number, leader.number)
        for peer in SOURCE_NODES:
            if peer not in (serving.number, leader.number):
                cluster.network.cut(serving.number, peer)
    cluster.world.run_for(2.0)
    write(cluster, 10, first=10)

    assert cluster.world.run_until(lambda: cluster.copies[4].machine.items == items(20), 5)


def test_a_copy_never_receives_uncommitted_entries() -> None:
    """A leader that is cut off sends none of its uncommitted entries."""
    cluster = Moves(9)
    write(cluster, 10)
    leader = cluster.elect(SOURCE)
    for peer in SOURCE_NODES:
        if peer != leader.number:
            cluster.network.cut(leader.number, peer)
    cluster.propose(leader, b"never committed", SOURCE)
    for peer in SOURCE_NODES:
        if peer != leader.number:
            cluster.network.cut(4, peer)
    cluster.order(4)
    cluster.world.run_for(3.0)

    assert cluster.copies[4].machine.items == items(10)
    assert cluster.copies[4].index < leader.group(SOURCE).journal.last_index


def test_a_copy_waits_while_no_node_has_the_source() -> None:
    """It never gives up by itself."""
    cluster = Moves(10)
    write(cluster, 10)
    for number in SOURCE_NODES:
        cluster.nodes[number].kill()
    cluster.order(4)
    cluster.world.run_for(20.0)
    assert not cluster.copies[4].failed
    for number in SOURCE_NODES:
        cluster.boot(cluster.nodes[number])

    cluster.elect(SOURCE)
    cluster.run_until_caught_up(4)


# ---- snapshots --------------------------------------------------------------------------------------------


def test_a_copy_that_falls_behind_the_log_takes_another_snapshot() -> None:
    """Its own log restarts there, and the older snapshot is removed. A failing disk only delays it."""
    cluster = Moves(11, LogLimits(snapshot_after_bytes=1 << 30, trailing_bytes=0, copied_bytes=0))
    write(cluster, 20)
    cluster.order(4)
    cluster.run_until_caught_up(4)
    for number in SOURCE_NODES:
        cluster.network.cut(4, number)
    write(cluster, 30, first=20)
    for number in SOURCE_NODES:
        cluster.nodes[number].group(SOURCE).want_snapshot()
    cluster.world.run_for(0.5)
    write(cluster, 3, first=50)
    cluster.nodes[4].disk.fail = fails_at_first("rename", "snapshots/9")
    for number in SOURCE_NODES:
        cluster.network.heal(4, number)
    cluster.run_until_caught_up(4)

    assert cluster.copies[4].machine.items == items(53)
    cluster.world.run_for(0.1)
    assert len(cluster.nodes[4].disk.names("snapshots/9")) == 1
    assert cluster.copies[4].journal.base_index > 40
    cluster.order(5)
    assert cluster.finish() == [*items(53), b"moved"]


def test_a_copy_does_not_continue_from_a_state_whose_file_could_not_be_stored() -> None:
    """The machine has the state, but the log is still at the old position, so entries would be
    applied twice.
    """
    cluster = Moves(31, LogLimits(snapshot_after_bytes=1 << 30, trailing_bytes=0, copied_bytes=0))
    write(cluster, 20)
    cluster.order(4)
    cluster.run_until_caught_up(4)
    for number in SOURCE_NODES:
        cluster.network.cut(4, number)
    cluster.world.run_for(0.1)
    write(cluster, 30, first=20)
    cluster.nodes[1].group(SOURCE).want_snapshot()  # the other two still have the entries
    cluster.world.run_for(0.5)
    cluster.nodes[4].disk.fail = fails_at_first("rename", "snapshots/9")
    cluster.network.heal(4, 1)
    assert cluster.world.run_until(lambda: "could not be stored" in cluster.copies[4].stall_reason, 5)
    cluster.network.cut(4, 1)
    for number in (2, 3):
        cluster.network.heal(4, number)
    cluster.run_until_caught_up(4)

    assert cluster.copies[4].machine.items == items(50)


@pytest.mark.slow
def test_the_log_stays_in_memory_during_a_copy() -> None:
    """Otherwise a copy would need one snapshot after the other, if the log grows faster than a snapshot is
    sent.
    """
    cluster = Moves(12, LogLimits(snapshot_after_bytes=100, trailing_bytes=0), bytes_per_s=2000)
    write(cluster, 60)
    cluster.world.run_for(1.0)
    cluster.order(4)
    asked = pulls(cluster)
    for n in range(60):
        write(cluster, 1, first=60 + n)
        cluster.world.run_for(0.02)
    cluster.run_until_caught_up(4)
    firsts = [pull for _, _, pull in asked if pull.number == 1]
    assert len(firsts) == 1
    serving = cluster.nodes[asked[-1][1]].group(SOURCE)

    cluster.nodes[4].driver.drop_copy(TARGET)
    cluster.world.run_for(12.0)
    write(cluster, 20, first=200)
    cluster.world.run_for(1.0)

    assert serving.journal.held_bytes < 400


def test_a_source_without_a_snapshot_takes_one_for_a_copy() -> None:
    """Even if it has applied nothing since its start, so that no snapshot was needed before."""
    cluster = Moves(13)
    write(cluster, 10)
    assert all(cluster.nodes[n].driver.store.latest(SOURCE) is None for n in SOURCE_NODES)
    cluster.order(4)

    cluster.run_until_caught_up(4)


def test_a_damaged_snapshot_is_replaced_and_not_copied() -> None:
    """The copy asks another node in the meantime."""
    cluster = Moves(14, LogLimits(snapshot_after_bytes=1 << 30, trailing_bytes=0))
    write(cluster, 40)
    cluster.world.run_for(0.5)
    for number in SOURCE_NODES:
        cluster.nodes[number].group(SOURCE).want_snapshot()
    cluster.world.run_for(0.5)
    for number in SOURCE_NODES:
        cluster.nodes[number].disk.damage(".snap", 200)
    cluster.order(4)

    cluster.run_until_caught_up(4)

    assert cluster.copies[4].machine.items == items(40)


def test_an_inconsistent_snapshot_is_refused() -> None:
    """The builder refuses it, and the copy asks the next node."""
    cluster = Moves(15)
    write(cluster, 40)
    spoiled: list[int] = []

    def spoil(source: int, target: int, message: PeerMessage) -> PeerMessage:
        is_chunk = isinstance(message, RaftMessage) and isinstance(message.body, CopyChunk)
        if is_chunk and message.body.last and not spoiled:
            spoiled.append(source)
            return message._replace(body=message.body._replace(data=b"end7"))
        return message

    cluster.network.tamper = spoil
    cluster.order(4)
    assert cluster.world.run_until(lambda: "refused" in cluster.copies[4].stall_reason, 5)

    cluster.run_until_caught_up(4)

    assert cluster.copies[4].machine.items == items(40)


def test_a_copy_without_room_for_its_snapshot_continues_when_there_is_room() -> None:
    """The restored state does not count until its file is durable."""
    cluster = Moves(16)
    write(cluster, 40)
    cluster.nodes[4].disk.fail = fails_at_first("rename", "snapshots/9", times=3)
    cluster.order(4)
    assert cluster.world.run_until(lambda: "could not be stored" in cluster.copies[4].stall_reason, 5)
    write(cluster, 10, first=40)

    cluster.run_until_caught_up(4)

    assert cluster.copies[4].machine.items == items(50)


@pytest.mark.slow
def test_a_copy_keeps_its_own_log_short() -> None:
    """It takes snapshots of its own state, after enough entries or when the WAL asks. The replica continues
    from them.
    """
    options = WalOptions(segment_bytes=8 << 10, segments_max=3)
    cluster = Moves(17, LogLimits(10_000, 1000), options)
    write(cluster, 3)
    cluster.order()
    cluster.run_until_caught_up()
    for n in range(150):
        assert isinstance(cluster.write(b"value%03d" % n + b"." * 500, SOURCE), Applied)
        cluster.world.run_for(0.05)
    cluster.world.run_for(5)

    for number in COPIES:
        assert len(cluster.nodes[number].disk.names("wal")) <= 8
        assert cluster.copies[number].journal.base_index > 100
        assert cluster.copies[number].journal.held_bytes < 20_000
        assert len(cluster.nodes[number].disk.names("snapshots/9")) == 1
    tape = cluster.finish()
    assert len(tape) == 154
    for node in cluster.nodes.values():
        node.lose_power()
    for node in cluster.nodes.values():
        cluster.boot(node)
    assert cluster.agree() == tape


@pytest.mark.slow
def test_a_copy_takes_a_snapshot_after_enough_entries() -> None:
    """Like a group, so its log stays short in memory and at the next start."""
    cluster = Moves(28, LogLimits(snapshot_after_bytes=500, trailing_bytes=0))
    write(cluster, 3)
    cluster.order(4)
    cluster.run_until_caught_up(4)
    for n in range(300):
        write(cluster, 1, first=n)
    cluster.world.run_for(1.0)

    assert cluster.copies[4].journal.held_bytes < 1500


def test_a_copy_that_restarts_removes_the_files_of_the_last_one() -> None:
    """Before its first request, so none of them can be taken for a newer one."""
    cluster = Moves(29)
    write(cluster, 10)
    cluster.order(4)
    cluster.run_until_caught_up(4)
    node = cluster.nodes[4]
    node.lose_power()
    asked = pulls(cluster)
    cluster.boot(node)
    assert node.disk.names("snapshots/9") != []
    assert cluster.world.run_until(lambda: bool(asked), 1)

    assert node.disk.names("snapshots/9") == []
