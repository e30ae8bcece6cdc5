"""The installed version, and the commands that install missing parts."""

from __future__ import annotations

import subprocess
import sys
import tomllib
from importlib import metadata

import holdfast
from holdfast._shared.distribution import NAME, install_command

from tests.repo.sources import ROOT


def test_the_version_is_that_of_the_installed_distribution() -> None:
    """The SDK and `holdfast --version` give the same one."""
    printed = subprocess.run(
        [sys.executable, "-m", "holdfast_cli", "--version"],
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
