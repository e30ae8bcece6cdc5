"""Runs a module with the code of a release: `python -m tests.release.released VERSION MODULE ...`.

The module imports the release's SDK, command line and node under today's names.
"""

from __future__ import annotations

import os
import pkgutil
import runpy
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest
from holdfast_chaos.cluster import releases

from tests.repo.sources import ROOT

EXTRACTED = "--extracted"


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
    command = [sys.executable, "-m", "tests.release.released", EXTRACTED, module, *arguments]
    return subprocess.check_output(command, cwd=ROOT, env=os.environ | environment(release), text=True)


def _rename_command_line() -> None:
    """Up to 0.2.0, `holdfast_cli` was `holdfast.cli`. Without this, today's would be imported."""
    if not Path(import_module("holdfast").__path__[0], "cli", "app.py").exists():
        return
    package = sys.modules["holdfast_cli"] = import_module("holdfast.cli")
    for module in pkgutil.walk_packages(package.__path__, "holdfast.cli."):
        if not module.name.endswith("__main__"):
            sys.modules[module.name.replace(".cli", "_cli", 1)] = import_module(module.name)


def main() -> None:
    release, module, *arguments = sys.argv[1:]
    if release == EXTRACTED:
        _rename_command_line()
        sys.argv[1:] = arguments
        runpy.run_module(module, run_name="__main__")
    else:
        sys.stdout.write(run(release, module, *arguments))


if __name__ == "__main__":
    main()
