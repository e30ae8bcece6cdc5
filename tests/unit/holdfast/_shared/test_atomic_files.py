"""holdfast._shared.atomic_files: the old contents or the new ones, and nothing else in the folder."""

from __future__ import annotations

import os

import pytest
from holdfast._shared.atomic_files import replacing


@pytest.mark.parametrize("is_only_writer", [False, True])
def test_a_failed_write_leaves_only_the_old_file(tmp_path, is_only_writer):
    def no_room(_):
        raise OSError(28, "No space left on device")

    file = tmp_path / "a"
    file.write_bytes(b"old")
    with (
        pytest.raises(OSError, match="No space"),
        replacing(file, sync=no_room, is_only_writer=is_only_writer) as new,
    ):
        new.write(b"new")

    assert (list(tmp_path.iterdir()), file.read_bytes()) == ([file], b"old")


def test_all_data_is_synced_before_the_rename(tmp_path):
    file, seen = tmp_path / "a", []
    with replacing(file, sync=lambda handle: seen.append((os.fstat(handle).st_size, file.exists()))) as new:
        new.write(b"new")

    assert (seen, file.read_bytes()) == ([(3, False)], b"new")


@pytest.mark.parametrize(
    ("mode", "during", "after"), [(0o600, 0o600, 0o600), (0o644, 0o600, 0o644), (None, 0o640, 0o640)]
)
def test_a_given_mode_overrides_the_umask(tmp_path, mode, during, after):
    """Until then the file is private, so that its writer can set the group first."""
    umask = os.umask(0o027)
    try:
        with replacing(tmp_path / "a", mode=mode) as new:
            assert os.fstat(new.fileno()).st_mode & 0o777 == during
    finally:
        os.umask(umask)

    assert (tmp_path / "a").stat().st_mode & 0o777 == after


def test_two_writers_do_not_mix_their_data(tmp_path):
    file = tmp_path / "a"
    with replacing(file) as first, replacing(file) as second:
        first.write(b"1")
        second.write(b"22")

    assert file.read_bytes() == b"1"
