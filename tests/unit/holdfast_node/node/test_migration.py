"""Raising a data directory to the floor. tests/release migrates whole clusters."""

from __future__ import annotations

import pytest
from holdfast._shared.atomic_files import TEMPORARY
from holdfast._shared.floor import LEVEL_MIN
from holdfast_node.access.table import AccessTable
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.node.access_sync import store_table, stored_table
from holdfast_node.node.data_directory import NODE, DataDirectory, DirectoryRefusedError
from holdfast_node.node.migration import store_floor


def opened(path, level=0):
    return DataDirectory.open(path, cluster_id="c", node=1, shape=[], init=True, level=level)


@pytest.mark.parametrize(
    ("level", "is_active", "table"),
    [(0, False, AccessTable()), (1, False, AccessTable()), (2, False, None), (0, True, None)],
)
def test_a_missing_access_table_counts_as_empty_only_if_there_can_be_none(tmp_path, level, is_active, table):
    """A cluster that was migrated without this node may have enabled access control since."""
    with opened(tmp_path, level) as directory:
        store_floor(directory, is_active=is_active)

    with opened(tmp_path) as directory:
        assert (directory.stored_level, stored_table(directory)) == (LEVEL_MIN, table)
        assert directory.active_level == (LEVEL_MIN if is_active else level)


def test_a_stored_access_table_stays(tmp_path):
    table = AccessTable(5, {"row": b"value"})
    with opened(tmp_path) as directory:
        store_table(directory, table)

        store_floor(directory)

        assert stored_table(directory) == table


def test_a_directory_whose_format_cannot_be_raised_is_refused(tmp_path):
    """An older release could otherwise open it after the log has new entries."""
    with opened(tmp_path, 7) as directory:
        (tmp_path / (NODE + TEMPORARY)).mkdir()

        with pytest.raises(DirectoryRefusedError, match="cannot be migrated"):
            store_floor(directory)


@pytest.mark.parametrize(
    ("level", "needed"), [(LEVEL_MIN - 1, LEVEL_MIN + 1), (LEVEL_MIN, LEVEL_MIN), (LEVEL_MAX, LEVEL_MAX)]
)
def test_the_previous_release_is_a_peer_only_at_the_floor(tmp_path, level, needed):
    with opened(tmp_path, level) as directory:
        store_floor(directory)

        assert directory.program_level_min == needed
