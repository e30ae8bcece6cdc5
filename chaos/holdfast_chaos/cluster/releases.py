"""The program of an earlier commit, taken from the history of this checkout."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Final

_GIT: Final = ("git", "-C", str(Path(__file__).parents[3]))
_FOLDERS: Final = ("client", "cli", "raft", "cachenode", "worker", "chaos")


def exists(commit: str) -> bool:
    """Whether the checkout has this commit."""
    command = (*_GIT, "cat-file", "-e", "--", f"{commit}^{{commit}}")
    return (
        bool(shutil.which("git")) and not subprocess.run(command, check=False, capture_output=True).returncode
    )


def extract(commit: str, folder: Path) -> dict[str, str]:
    """Writes the packages of a commit into a new folder; returns the variables that select them."""
    folder.mkdir(parents=True)
    # An older commit lacks some of the folders.
    names = subprocess.check_output((*_GIT, "ls-tree", "--name-only", commit, *_FOLDERS), text=True).split()
    archive = subprocess.run((*_GIT, "archive", commit, *names), check=True, capture_output=True)
    unpack = ("tar", "-x", "-C", str(folder))
    subprocess.run(unpack, input=archive.stdout, check=True)
    return {"PYTHONPATH": os.pathsep.join(str(folder.absolute() / name) for name in names)}
