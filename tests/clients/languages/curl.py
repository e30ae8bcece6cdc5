"""curl, as a bare client."""

import shutil
import sys
from pathlib import Path

from tests.clients.languages import DRIVERS, Installed
from tests.integration.example_programs import need


def install(_: Path) -> Installed:
    need("curl", shutil.which("curl"))
    return Installed([sys.executable, str(DRIVERS / "curl.py")])
