"""Which backup of a place is the newest, and which ones retention deletes."""

from __future__ import annotations

import pytest
from holdfast_cli.backup import inventory
from holdfast_cli.backup.store import Folder
from holdfast_cli.commands import CommandError

from tests.unit.holdfast_cli.backup.backups import DAY_MS, START_MS, write


def newest(place, *namespaces):
    return inventory.newest(Folder(str(place)), namespaces)


def prune(place, latest, keep):
    return inventory.prune(Folder(str(place)), inventory.Backup(latest, latest.summary()), keep)


@pytest.mark.parametrize(
    ("first", "second", "cause"),
    [
        ({}, {"incarnation": 8}, "created again"),
        ({}, {"keys": {"default": 0}}, "empty or nearly so"),
        ({}, {"keys": {"default": 1}}, "empty or nearly so"),
        ({"rights": True}, {}, "access control off"),
        ({"index": 9}, {"index": 3}, "order is unknown"),
        ({"index": 3, "clock": 400}, {"index": 3}, "order is unknown"),
    ],
)
def test_a_guess_is_named_with_its_candidates_and_both_are_kept(tmp_path, first, second, cause):
    """Retention lets go of those with rights on: the operator has turned them off."""
    both = write(tmp_path, 1, **first), write(tmp_path, 2, **second)

    doubt = newest(tmp_path).ambiguity
    assert (cause in doubt, [each.shown in doubt for each in both]) == (True, [True, True])
    assert len(prune(tmp_path, both[1], 1).deleted) == (cause == "access control off")


def test_only_requested_namespaces_decide_whether_a_backup_is_empty(tmp_path):
    """A namespace of locks is often empty, and must not stop a whole restore."""
    write(tmp_path, 1, keys={"default": 20, "locks": 3})
    write(tmp_path, 2, keys={"default": 20, "locks": 0})

    assert (newest(tmp_path).ambiguity, "empty" in newest(tmp_path, "locks").ambiguity) == ("", True)


@pytest.mark.parametrize("clocks", [(400, 2, 3), (1, 2, -400), (1, 400, 3)])
def test_the_clock_of_the_machine_does_not_decide_the_order(tmp_path, clocks):
    """Neither for a restore nor for retention."""
    made = [write(tmp_path, day, clock=clock) for day, clock in enumerate(clocks, 1)]

    choice = newest(tmp_path)
    assert (choice.folder.name, choice.ambiguity, "clock" in choice.warnings[0]) == (made[2].name, "", True)
    assert prune(tmp_path, made[2], 2).deleted == [made[0].name]


def test_the_clock_of_the_shards_does_not_decide_the_order(tmp_path):
    """That of an idle shard goes back to its last write when its nodes restart."""
    first, second = write(tmp_path, 2, clock=2, index=4), write(tmp_path, 1, clock=3, index=5)

    choice = newest(tmp_path)
    assert (choice.folder.name, choice.ambiguity, choice.warnings) == (second.name, "", ())
    assert prune(tmp_path, second, 1).deleted == [first.name]


def test_a_clock_that_is_ahead_does_not_delete_a_backup_under_way(tmp_path):
    """A day must have passed by the cluster's clock too."""
    place = Folder(str(tmp_path))
    abandoned, _ = (place.new_backup("prod", START_MS + day * DAY_MS) for day in (1, 3))

    assert prune(tmp_path, write(tmp_path, 3, clock=400), 1).deleted == [abandoned.name]


def test_later_backups_that_do_not_count_are_named(tmp_path):
    """The operator may have meant one of them."""
    whole, partial = write(tmp_path, 1), write(tmp_path, 2, partial=True)

    choice = newest(tmp_path)
    assert (choice.folder.name, partial.shown in choice.warnings[0]) == (whole.name, True)


def test_a_place_with_only_partial_backups_names_the_folder_to_pass(tmp_path):
    _, latest = (write(tmp_path, day, partial=True) for day in (1, 2))

    with pytest.raises(CommandError, match="pass its own folder") as caught:
        newest(tmp_path)

    assert latest.shown in str(caught.value)


def test_a_damaged_backup_stops_the_choice_only_if_it_is_the_newest(tmp_path):
    """An older one is never taken in silence."""
    write(tmp_path, 1)
    (tmp_path / write(tmp_path, 2).name / "manifest.json").write_text("{")
    with pytest.raises(CommandError, match="the newest backup cannot be used"):
        newest(tmp_path)

    assert write(tmp_path, 3).name == newest(tmp_path).folder.name


def test_a_name_without_files_is_no_backup(tmp_path):
    """A bucket with versions may go on listing the name of a deleted backup."""
    only = write(tmp_path, 1)
    (tmp_path / "prod-20990101T000000.000Z").symlink_to("deleted")

    assert newest(tmp_path)[1:] == ("", ())
    assert [each.folder.name for each in inventory.survey(Folder(str(tmp_path)))] == [only.name]


def test_retention_goes_on_after_a_backup_that_cannot_be_deleted(tmp_path):
    """One locked backup must not let the place grow."""
    first, stuck, latest = (write(tmp_path, day) for day in (1, 2, 3))
    (tmp_path / stuck.name / "shard-9.gz").mkdir()

    done = prune(tmp_path, latest, 1)
    assert (done.deleted, [stuck.name in text for text in done.failures]) == ([first.name], [True])
