"""The SDK of this environment. tests/repo/test_wheel.py installs it."""

import sys
from pathlib import Path

from holdfast._near import entries

from tests.clients.languages import DRIVERS, Installed, mutated


def install(_: Path) -> Installed:
    return Installed([sys.executable, str(DRIVERS / "driver.py")])


def plant(installed: Installed, home: Path) -> list[str]:
    source = mutated(Path(entries.__file__), "max(entry.read_ms, part.proven_ms)", "now")
    lines = (
        "import runpy, sys",
        f"sys.path.insert(0, {str(DRIVERS)!r})",  # unlike a script, run_path does not add its folder
        "from holdfast._near.entries import Entries",
        f"exec({source!r}, planted := {{}})",
        "Entries.hit = planted['Entries'].hit",
        f"runpy.run_path({installed.driver[-1]!r}, run_name='__main__')",
    )
    (home / "driver.py").write_text("\n".join(lines))
    return [sys.executable, str(home / "driver.py")]


def build_service(_: Installed, home: Path) -> list[str]:
    return [sys.executable, str(home / "service.py")]
