"""The Go module, installed by the commands of its README."""

import re
import shutil
from pathlib import Path

from tests.clients.languages import DRIVERS, Installed, readme_program
from tests.integration.example_programs import ROOT, go, run

README = ROOT / "client/go/README.md"


def install(home: Path) -> Installed:
    go(README.parent, "list")  # raises Missing
    (home / "main.go").write_text(readme_program(README, "go"))
    (home / "driver").mkdir()
    shutil.copy(DRIVERS / "driver.go", home / "driver")
    steps = ["go mod init readme", *re.findall(r"(?m)^\$ (.*)", README.read_text())]
    run("sh", "-ec", "\n".join(steps), cwd=home, environment={"CHECKOUT": str(ROOT)})
    go(home, "build", "-o", "bin/", "./...")
    return Installed([f"{home}/bin/driver"], [f"{home}/bin/readme"], "KIND_SNAPSHOT device/17/mode eco")
