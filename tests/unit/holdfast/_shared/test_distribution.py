"""The installed version, and the commands that install missing parts."""

from __future__ import annotations

import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import holdfast
import pytest
from holdfast._shared.distribution import NAME, conflict, install_command

from tests.repo.sources import ROOT


def test_the_version_is_that_of_the_installed_distribution() -> None:
    """The SDK and `holdfast --version` give the same one."""
    printed = subprocess.run(
        [sys.executable, "-m", "holdfast.cli", "--version"],
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    ).stdout

    assert holdfast.__version__ == metadata.version(NAME)
    assert printed == f"holdfast, version {holdfast.__version__}\n"


def test_messages_name_extras_of_this_distribution() -> None:
    """A shell passes the brackets on."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]

    assert project["name"] == NAME
    assert {"cli", "server"} <= set(project["optional-dependencies"])
    assert install_command("server") == "pip install 'holdfast-cache[server]'"


def test_an_older_distribution_with_the_same_files_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Uninstalling it would remove this one's files."""
    assert conflict() is None

    older = tmp_path / "holdfast-0.1.0.dist-info"
    older.mkdir()
    (older / "METADATA").write_text("Metadata-Version: 2.1\nName: holdfast\nVersion: 0.1.0\n")
    monkeypatch.syspath_prepend(str(tmp_path))

    assert "`pip uninstall holdfast holdfast-cache`" in (conflict() or "")
