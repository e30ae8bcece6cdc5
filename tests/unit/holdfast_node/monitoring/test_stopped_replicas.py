"""When a stopped replica ends its node, and when it must not."""

from __future__ import annotations

import os
from types import SimpleNamespace

from holdfast_node.monitoring.stopped_replicas import MARK, StoppedReplicas


def group(number, stopped="", members=(1, 2, 3), has_quorum=True):
    return SimpleNamespace(id=number, stopped=stopped, members=members, has_quorum=lambda: has_quorum)


def watch(folder, *groups, node=1, down=()):
    return StoppedReplicas(node, {each.id: each for each in groups}, lambda peer: peer not in down, folder)


def ends(replicas):
    return next(filter(None, (replicas.check() for _ in range(100))), "")


def test_a_stopped_replica_ends_the_node_once_in_an_hour(tmp_path, caplog):
    """If the restart has not helped, further ones would only interrupt the other shards."""
    groups = group(2), group(3, "poison")
    assert not ends(watch(tmp_path, group(2)))
    assert "shard/3 has stopped: poison" in ends(watch(tmp_path, *groups))

    restarted = watch(tmp_path, *groups)
    assert not ends(restarted)
    assert caplog.text.count("node.replica_stays_stopped") == 1

    os.utime(tmp_path / MARK, (0, 0))
    assert not ends(restarted)
    assert ends(watch(tmp_path, *groups))


def test_a_node_that_cannot_record_its_restart_keeps_running(tmp_path):
    """It would restart for ever."""
    assert not ends(watch(tmp_path / "missing", group(3, "poison")))


def test_a_node_stays_while_another_shard_needs_it(tmp_path):
    """A shard that has no majority anyway, or only this replica, does not hold it."""
    assert not ends(watch(tmp_path, group(2), group(3, "poison"), down={2}))
    others = group(2, has_quorum=False), group(4, members=(1,))
    assert ends(watch(tmp_path, *others, group(3, "poison"), down={2}))


def test_an_entry_that_stops_all_replicas_restarts_their_nodes_in_turn(tmp_path):
    """Each node is down for twenty checks, and never are two."""
    down: dict[int, int] = {}  # until when
    waiting = {}
    for node in (1, 2, 3):
        (tmp_path / str(node)).mkdir()
        waiting[node] = watch(tmp_path / str(node), group(2), group(3, "poison"), node=node, down=down)

    for now in range(100):
        for node in [node for node, until in down.items() if until <= now]:
            del down[node]
        for node in [node for node, replicas in waiting.items() if replicas.check()]:
            del waiting[node]
            down[node] = now + 20
        assert len(down) <= 1
    assert not waiting
