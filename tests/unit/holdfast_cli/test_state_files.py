"""holdfast_cli.state_files: files that commands leave for the next one, or for one beside them."""

from __future__ import annotations

import pytest
from holdfast.testing import FakeClient
from holdfast_cli.commands import CommandError
from holdfast_cli.state_files import read_state, write_state

from tests.unit.holdfast_cli.console import Console


def test_a_file_that_cannot_be_written_later_is_refused_first(tmp_path):
    """Otherwise a write would take effect and then be reported as a failure."""
    console = Console()

    result = console.run("put", "k", "1", "--session", str(tmp_path / "none" / "session"))

    assert (result.exit_code, "there is no folder" in result.stderr, console.asked) == (1, True, [])
    assert console.run("put", "k", "1", "--session", "").exit_code == 2


def test_a_session_keeps_what_another_command_has_saved_meanwhile(tmp_path, monkeypatch):
    """Commands with the same --session may run at the same time."""
    file = tmp_path / "session"
    console = Console()
    console.run("put", "a", "1", "--session", str(file))
    first = file.read_bytes()
    merged: list[bytes] = []
    monkeypatch.setattr(FakeClient, "merge_token", lambda _, token: merged.append(token))

    console.run("put", "b", "1", "--session", str(file))

    assert merged == [first, first]  # when it connects, and before it saves


def test_a_failed_write_leaves_the_old_content(tmp_path):
    """No part of the new content remains either."""
    write_state(tmp_path / "state", b"old")
    (tmp_path / "folder").mkdir()

    with pytest.raises(CommandError, match="cannot write"):
        write_state(tmp_path / "folder", b"new")

    assert sorted(path.name for path in tmp_path.iterdir()) == ["folder", "state"]
    assert read_state(tmp_path / "state") == b"old"
