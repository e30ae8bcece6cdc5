"""Lists the releases, and extracts the code of a release or commit from the git history.

The table is here and not in git tags, because a fetch or a mirror may leave tags out.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

COMMITS: Final = {
    "0.1.0": "5b9dee7",
    "0.2.0": "b4bf8ea",
    "0.3.0": "c641a31a",
    "0.4.0": "3c49c308",
    "0.5.0": "e16a5949",
    "0.6.0": "cfe568b3",
    "0.7.0": "df7c69bd8",
}
"""The commit of each released version, oldest first."""
LATEST: Final = list(COMMITS)[-1]

PACKAGE_FOLDERS: Final = ("client", "cli", "raft", "cachenode", "worker", "chaos")

_CHECKOUT: Final = Path(__file__).parents[3]
_GIT: Final = ("git", "-C", str(_CHECKOUT))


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
    return f"this checkout does not have the commit {release}; the latest release is {LATEST}"


def obstacle(release: str) -> str:
    """Returns why a version or commit cannot run beside this checkout, or '' if it can."""
    if not exists(release):
        return why_missing(release)
    if _is_ancestor(release, LATEST) and not _is_ancestor(LATEST, release):
        return (
            f"{release} is older than {LATEST}, the oldest release that can run beside this checkout:"
            f" name {LATEST} or a later commit"
        )
    return ""


def _is_ancestor(release: str, other: str) -> bool:
    """Returns whether a version or commit is `other` itself, or is part of its history."""
    command = (*_GIT, "merge-base", "--is-ancestor", commit_of(release), commit_of(other))
    return not subprocess.run(command, check=False, capture_output=True).returncode


def environment(release: str) -> dict[str, str]:
    """Returns the environment variables that make Python import the packages of a version or commit.

    All runs share one copy of each commit in .cache/releases, so that Python compiles it only once.
    """
    command = (*_GIT, "rev-parse", "--verify", f"{commit_of(release)}^{{commit}}")
    commit = subprocess.check_output(command, text=True).strip()
    folder = _CHECKOUT / ".cache/releases" / commit
    if not folder.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as staging:
            copy = Path(staging, commit)
            unpack(commit, copy, PACKAGE_FOLDERS)
            try:
                copy.rename(folder)
            except OSError:
                if not folder.exists():  # otherwise another process was faster
                    raise
    return importing_from(folder)


def importing_from(folder: Path) -> dict[str, str]:
    """Returns the environment variables that make Python import the packages unpacked in a folder."""
    return {"PYTHONPATH": os.pathsep.join(map(str, sorted(folder.absolute().iterdir())))}


def unpack(release: str, folder: Path, wanted: Sequence[str]) -> None:
    """Extracts those of the `wanted` top-level folders that a version or commit has into a new folder."""
    commit = commit_of(release)
    folder.mkdir(parents=True)
    names = subprocess.check_output((*_GIT, "ls-tree", "--name-only", commit, *wanted), text=True).split()
    archive = subprocess.run((*_GIT, "archive", commit, *names), check=True, capture_output=True)
    tar = ("tar", "-x", "-C", str(folder))
    subprocess.run(tar, input=archive.stdout, check=True)
