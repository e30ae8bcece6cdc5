"""The workflow for GitHub Actions, which no test can run."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from tests.repo.sources import ROOT

# .ci/tools installs it.
ACTIONLINT = shutil.which("actionlint", path=ROOT / ".cache/actionlint/bin") or shutil.which("actionlint")


@pytest.mark.slow
@pytest.mark.skipif(not ACTIONLINT, reason="actionlint is not installed")
def test_actionlint_accepts_the_workflow():
    """It checks keys, expressions and the inputs of known actions."""
    done = subprocess.run(
        [ACTIONLINT, ".github/workflows/ci.yaml"], cwd=ROOT, capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stdout + done.stderr
