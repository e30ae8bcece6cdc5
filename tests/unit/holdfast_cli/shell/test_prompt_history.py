"""The history of the prompt."""

import stat

from holdfast_cli.shell import prompt
from holdfast_cli.shell.prompt import FileHistory


def test_the_history_is_private(tmp_path):
    """Only its user reads it, and a line that starts with a space is not in it."""
    file = tmp_path / "state" / "history"
    kept = FileHistory(file)

    kept.append_string("get a")
    kept.append_string(" put password secret")
    kept.append_string("get b")

    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert list(FileHistory(file).load_history_strings()) == ["get b", "get a"]


def test_a_long_history_is_cut(tmp_path, monkeypatch):
    """When a shell starts. The latest lines remain."""
    monkeypatch.setattr(prompt, "BYTES_MAX", 100)
    monkeypatch.setattr(prompt, "LINES_MAX", 3)
    file = tmp_path / "history"
    for number in range(20):
        FileHistory(file).store_string(f"get {number}")

    assert list(FileHistory(file).load_history_strings()) == ["get 19", "get 18", "get 17"]
    assert file.stat().st_size <= 100


def test_a_shell_without_a_writable_home_still_works(tmp_path, capsys):
    """Its history ends with it."""
    (tmp_path / "state").write_text("not a folder")

    kept = FileHistory(tmp_path / "state" / "history")
    kept.append_string("get a")

    assert kept.get_strings() == ["get a"]
    assert "history is not kept" in capsys.readouterr().err


def test_pasted_lines_are_kept_one_by_one(tmp_path):
    """Joined, they would come back as one command with the words of both."""
    FileHistory(tmp_path / "history").append_string("del a\n put password secret\ndel b")

    assert list(FileHistory(tmp_path / "history").load_history_strings()) == ["del b", "del a"]
