"""The releases, and the program of a release or any other commit, from the history of this checkout.

The table is here and not in git tags, because a fetch or a mirror may leave tags out.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

COMMITS: Final = {
    "0.1.0": "5b9dee7",
    "0.2.0": "b4bf8ea",
    "0.3.0": "c641a31a",
    "0.4.0": "3c49c308",
    "0.5.0": "e16a5949",
}
"""Version -> commit, oldest first."""
LATEST: Final = list(COMMITS)[-1]

_GIT: Final = ("git", "-C", str(Path(__file__).parents[3]))
_FOLDERS: Final = ("client", "cli", "raft", "cachenode", "worker", "chaos")


def commit_of(release: str) -> str:
    """The commit of a version or of "latest". Any other name is left for git to resolve."""
    return COMMITS.get(LATEST if release == "latest" else release, release)


def exists(release: str) -> bool:
    """Whether the checkout has this version or commit."""
    command = (*_GIT, "cat-file", "-e", "--", f"{commit_of(release)}^{{commit}}")
    return (
        bool(shutil.which("git")) and not subprocess.run(command, check=False, capture_output=True).returncode
    )


def why_missing(release: str) -> str:
    """The message for a name that fails `exists`."""
    if (commit := commit_of(release)) != release:
        return f"this checkout does not have the commit {commit} of {release}: run `git fetch --unshallow`"
    return f"this checkout does not have the commit {release}; the releases are {', '.join(COMMITS)}"


def extract(release: str, folder: Path) -> dict[str, str]:
    """Writes the packages of a version or commit into a new folder. Returns variables that select them."""
    names = unpack(release, folder, _FOLDERS)
    return {"PYTHONPATH": os.pathsep.join(str(folder.absolute() / name) for name in names)}


def unpack(release: str, folder: Path, wanted: Sequence[str]) -> list[str]:
    """Writes top-level folders of a version or commit into a new folder. Returns those that it has."""
    commit = commit_of(release)
    folder.mkdir(parents=True)
    names = subprocess.check_output((*_GIT, "ls-tree", "--name-only", commit, *wanted), text=True).split()
    archive = subprocess.run((*_GIT, "archive", commit, *names), check=True, capture_output=True)
    tar = ("tar", "-x", "-C", str(folder))
    subprocess.run(tar, input=archive.stdout, check=True)
    return names
