"""Builds or finds the clients. Each function takes an empty folder and gives a command, or raises Missing."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from tests.conformance.clients import BufCurl, Driver, Grpcurl
from tests.integration import example_programs as examples
from tests.integration.example_programs import ROOT, Command, Missing

DRIVERS = Path(__file__).parent / "drivers"


def python(_: Path) -> Command:
    return [sys.executable, str(DRIVERS / "driver.py")]


def go(home: Path) -> Command:
    examples.go(DRIVERS, "build", "-o", home / "driver")
    return [str(home / "driver")]


def java(home: Path) -> Command:
    examples.need_java()
    shutil.copytree(DRIVERS, home, dirs_exist_ok=True)
    examples.run("mvn", "--batch-mode", "--quiet", "compile", cwd=home)
    return ["java", *examples.QUICK, "-cp", f"{home}/target/classes:{home}/target/dependency/*", "Driver"]


def node(home: Path) -> Command:
    examples.need("nodejs npm", shutil.which("node"), shutil.which("npm"))
    shutil.copytree(DRIVERS, home, dirs_exist_ok=True)
    examples.run("npm", "ci", "--no-audit", "--no-fund", "--prefer-offline", "--ignore-scripts", cwd=home)
    return ["node", str(home / "driver.js")]


def grpcurl(_: Path) -> Command:
    if not examples.GRPCURL:
        raise Missing("not installed: grpcurl, which conda-forge has")
    return [examples.GRPCURL]


def buf(_: Path) -> Command:
    """The program itself, because its starter in Node.js would outlive a kill."""
    done = subprocess.run([ROOT / ".ci/buf", "--version"], capture_output=True, text=True, check=False)
    found = sorted(ROOT.glob(".cache/buf/node_modules/@bufbuild/buf-*/bin/buf"))
    if not found:
        raise Missing(done.stderr.strip())
    return [str(found[0])]


CLIENTS = {
    "python": (Driver, python),
    "go": (Driver, go),
    "java": (Driver, java),
    "node": (Driver, node),
    "grpcurl": (Grpcurl, grpcurl),
    "buf": (BufCurl, buf),
}
