"""Runs modules and nodes with the code of a release."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from holdfast_chaos.cluster import releases

from tests.repo.sources import ROOT


def require(release: str) -> None:
    """Skips the test in a checkout without history."""
    if not releases.exists(release):
        pytest.skip(releases.why_missing(release))


def environment(release: str) -> dict[str, str]:
    """The variables with which Python imports the product of a release."""
    variables = releases.environment(release)
    # The helpers of the tests need today's harness.
    paths = [path for path in variables["PYTHONPATH"].split(os.pathsep) if Path(path).name != "chaos"]
    return {"PYTHONPATH": os.pathsep.join(paths)}


def run(release: str, module: str, *arguments: str) -> str:
    """Runs a module in a process that imports the release. Returns its stdout."""
    command = [sys.executable, "-m", module, *arguments]
    return subprocess.check_output(command, cwd=ROOT, env=os.environ | environment(release), text=True)
