"""What .gitattributes promises: the same bytes in every checkout, and generated files that are marked."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.repo.sources import ROOT, is_generated, shown, text_files

pytestmark = pytest.mark.slow  # needs Git


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    """An empty repository with our attributes, and the line ends that Git for Windows sets by default."""
    git(tmp_path, "init", "--quiet")
    git(tmp_path, "config", "core.autocrlf", "true")
    shutil.copy(ROOT / ".gitattributes", tmp_path)
    return tmp_path


def git(repository: Path, *arguments: str) -> str:
    return subprocess.check_output(["git", "-C", repository, *arguments], text=True, timeout=60)


@pytest.mark.parametrize(
    ("name", "content"),
    [("script", b"#!/bin/sh\ntrue\n"), ("Makefile", b"all:\n\ttrue\n"), ("data.tar.xz", b"one\r\ntwo\n")],
)
def test_a_checkout_on_windows_has_the_committed_bytes(repository, name, content):
    file = repository / name
    file.write_bytes(content)
    git(repository, "add", name)
    file.unlink()

    git(repository, "checkout", "--", name)

    assert file.read_bytes() == content


def test_stubs_are_marked_as_generated_and_other_python_files_are_not(repository):
    files = [path for path in text_files() if path.suffix in {".py", ".pyi"}]

    report = git(repository, "check-attr", "linguist-generated", "--", *map(shown, files))

    marked = {line.partition(":")[0] for line in report.splitlines() if line.endswith(": set")}
    assert marked == {shown(path) for path in files if is_generated(path)}
