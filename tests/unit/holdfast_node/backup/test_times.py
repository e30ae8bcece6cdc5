"""What a node remembers of backups."""

from __future__ import annotations

from holdfast_node.backup.times import BackupTimes

from tests.unit.holdfast_node.node.identities import opened


def test_the_times_survive_a_restart_and_a_partial_backup_has_its_own(tmp_path):
    """A damaged file counts as no backup."""
    with opened(tmp_path, init=True) as directory:
        times = BackupTimes(directory)
        times.record(100, is_partial=False)
        times.record(200, is_partial=True)
    with opened(tmp_path) as directory:
        times = BackupTimes(directory)
        assert (times.whole, times.partial) == (100, 200)

        (tmp_path / "backup.times").write_bytes(b"\0")
        assert BackupTimes(directory).whole == 0
