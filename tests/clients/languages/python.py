"""The SDK of this environment. tests/repo/test_wheel.py installs it."""

import sys
from pathlib import Path

from tests.clients.languages import DRIVERS, Installed


def install(_: Path) -> Installed:
    return Installed([sys.executable, str(DRIVERS / "driver.py")])
