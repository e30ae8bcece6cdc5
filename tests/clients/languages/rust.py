"""A stub that tonic generates. The first build takes minutes, so .cache keeps the compiled libraries."""

import shutil
from pathlib import Path

from tests.clients.languages import DRIVERS, Installed
from tests.integration.example_programs import ROOT, need, run

TARGET = ROOT / ".cache/tonic"


def install(home: Path) -> Installed:
    need("cargo protobuf-compiler", shutil.which("cargo"), shutil.which("protoc"))
    shutil.copytree(DRIVERS / "rust", home, dirs_exist_ok=True)
    (home / "proto").symlink_to(ROOT / "proto")
    run("cargo", "build", "--quiet", "--target-dir", TARGET, cwd=home)
    return Installed([str(TARGET / "debug/driver")])
