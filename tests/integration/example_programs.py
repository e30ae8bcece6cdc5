"""Runs the build tools of other languages, which fetch libraries into their own caches.

A language whose tools are missing is skipped, and the reason says what to install.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples"
# These programs run for seconds, so the JVM should not optimise them.
QUICK = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")

Command = list[str]

GRPCURL = shutil.which("grpcurl", path=ROOT / ".cache/grpcurl/bin") or shutil.which("grpcurl")


class Missing(Exception):
    """A language cannot be tried here. Says why."""


def run(*command: str | Path, cwd: Path, environment: dict[str, str] | None = None) -> str:
    """Runs a command that must succeed."""
    everything = {**os.environ, **(environment or {})}
    done = subprocess.run(command, cwd=cwd, env=everything, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


def need(packages: str, *found: str | bool | None) -> None:
    """Raises Missing unless all are there."""
    if not all(found):
        raise Missing(f"not installed: apt-get install {packages}")


def need_java() -> None:
    """Debian's packages are too old, so this does not name them."""
    if not all(map(shutil.which, ("javac", "javap", "mvn"))):
        raise Missing("not installed: JDK 25 and Maven 3.10")


def go(module: Path, verb: str, *arguments: str | Path) -> None:
    """Runs `go build` or `go list` in a module."""
    if not shutil.which("go"):
        raise Missing("not installed: Go, see https://go.dev/doc/install")
    done = subprocess.run(["go", "mod", "download"], cwd=module, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Missing(f"Go could not fetch what {module / 'go.mod'} needs: {done.stderr}")
    # With -trimpath the cache knows no folders, so a copy of a module needs only linking.
    run("go", verb, "-trimpath", *arguments, cwd=module)
