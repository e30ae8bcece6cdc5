"""holdfast_cli.admin.node_reset: renames a data directory that no process uses."""

from __future__ import annotations

import fcntl

from holdfast_node.node.data_directory import check_new

from tests.unit.holdfast_cli.console import Console


def make_data(folder):
    (folder / "data").mkdir()
    (folder / "data" / "node.json").write_text("{}")
    (folder / "data" / "LOCK").touch()
    return folder / "data"


def test_reset_renames_the_directory_and_deletes_nothing(tmp_path):
    data = make_data(tmp_path)

    result = Console().run("node", "reset", "--data", str(data), "--yes")

    assert result.exit_code == 0
    assert not data.exists()
    assert [path.name for path in tmp_path.glob("data.reset-*/node.json")] == ["node.json"]


def test_reset_of_a_running_node_is_refused(tmp_path):
    data = make_data(tmp_path)
    with (data / "LOCK").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)

        result = Console().run("node", "reset", "--data", str(data), "--yes")

    assert (result.exit_code, "in use" in result.stderr, data.exists()) == (1, True, True)


def test_reset_asks_for_confirmation(tmp_path):
    """Without --yes, the answer no changes nothing."""
    data = make_data(tmp_path)

    assert Console().run("node", "reset", "--data", str(data), stdin="n\n").exit_code == 1
    assert data.exists()


def test_reset_of_another_directory_is_refused(tmp_path):
    assert Console().run("node", "reset", "--data", str(tmp_path), "--yes").exit_code == 1
    assert tmp_path.exists()


def test_a_dry_run_of_a_reset_renames_nothing(tmp_path):
    """It prints the new name and asks no question."""
    data = make_data(tmp_path)

    result = Console().run("node", "reset", "--data", str(data), "--dry-run")

    assert (result.exit_code, data.exists(), "nothing was changed" in result.stderr) == (0, True, True)


def test_a_linked_directory_stays_on_its_disk_and_can_become_a_new_node(tmp_path):
    """As a mount point does. It is reset even if it has lost its node.json."""
    data = make_data(tmp_path)
    (data / "node.json").rename(data / "members.json")
    (tmp_path / "link").symlink_to(data)

    result = Console().run("node", "reset", "--data", str(tmp_path / "link"), "--yes")

    assert result.exit_code == 0
    assert len(list(tmp_path.glob("link/reset-*/members.json"))) == 1
    check_new(tmp_path / "link")
