"""Lists the releases, and extracts the code of a release or commit from the git history.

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
"""The commit of each released version, oldest first."""
LATEST: Final = list(COMMITS)[-1]

_GIT: Final = ("git", "-C", str(Path(__file__).parents[3]))
_FOLDERS: Final = ("client", "cli", "raft", "cachenode", "worker", "chaos")


def commit_of(release: str) -> str:
    """Returns the commit of a version or of "latest". Any other name is left for git to resolve."""
    return COMMITS.get(LATEST if release == "latest" else release, release)


def exists(release: str) -> bool:
    """Returns whether the checkout has this version or commit."""
    command = (*_GIT, "cat-file", "-e", "--", f"{commit_of(release)}^{{commit}}")
    return (
        bool(shutil.which("git")) and not subprocess.run(command, check=False, capture_output=True).returncode
    )


def why_missing(release: str) -> str:
    """Returns the error message for a version or commit that the checkout does not have."""
    if (commit := commit_of(release)) != release:
        return f"this checkout does not have the commit {commit} of {release}: run `git fetch --unshallow`"
    return f"this checkout does not have the commit {release}; the releases are {', '.join(COMMITS)}"


def extract(release: str, folder: Path) -> dict[str, str]:
    """Extracts the packages of a version or commit into a new folder.

    Returns the environment variables that make Python import them.
    """
    names = unpack(release, folder, _FOLDERS)
    return {"PYTHONPATH": os.pathsep.join(str(folder.absolute() / name) for name in names)}


def unpack(release: str, folder: Path, wanted: Sequence[str]) -> list[str]:
    """Extracts the `wanted` top-level folders of a version or commit into a new folder.

    Returns the names of the folders that exist in that commit.
    """
    commit = commit_of(release)
    folder.mkdir(parents=True)
    names = subprocess.check_output((*_GIT, "ls-tree", "--name-only", commit, *wanted), text=True).split()
    archive = subprocess.run((*_GIT, "archive", commit, *names), check=True, capture_output=True)
    tar = ("tar", "-x", "-C", str(folder))
    subprocess.run(tar, input=archive.stdout, check=True)
    return names
