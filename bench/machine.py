"""Describes the machine, versions and commit of a measurement, without host names or paths."""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
from importlib import metadata
from pathlib import Path

from bench import go_driver, postgres_side
from bench.driving import ROOT

OURS = ("grpcio", "protobuf", "uvloop", "pysyncobj")


def asked(*command: str) -> str:
    """Returns the output of a command, or an empty string if it is not installed."""
    if shutil.which(command[0]) is None:
        return ""
    return subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT).stdout.strip()


def first_version(text: str) -> str:
    """Returns the first version number in a text, or an empty string if there is none."""
    match = re.search(r"\d+\.\d+(\.\d+)?", text)
    return match.group() if match else ""


def etcd_version() -> str:
    """Returns the version of etcd that go.mod names, which is known without a build."""
    requirements = (go_driver.SOURCES / "go.mod").read_text()
    return first_version(requirements.partition(f"{go_driver.ETCD_MODULE} v")[2])


def etcd() -> str:
    """Returns etcd's name and version, as a label for results."""
    return f"etcd {etcd_version()}"


def versions() -> dict[str, str]:
    """Returns the version of each program, or an empty string for one that is not installed."""
    return {
        # Two builds of one version can differ in speed by 20 %.
        "python": f"{platform.python_version()} (built {platform.python_build()[1]})",
        **{name: metadata.version(name) for name in OURS},
        "etcd": etcd_version(),
        "postgres": first_version(asked(postgres_side.program("postgres"), "--version")),
        "redis": first_version(asked("redis-server", "--version")),
        "go": first_version(asked("go", "version")),
    }


def processor() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()


def filesystem(folder: Path) -> str:
    """Returns the type of a folder's file system, which matters because fsync has no effect on tmpfs."""
    where, kind = "", ""
    for line in Path("/proc/mounts").read_text().splitlines():
        _, mount, fs, *_ = line.split()
        inside = mount == "/" or str(folder.resolve()).startswith(f"{mount}/") or str(folder) == mount
        if inside and len(mount) >= len(where):
            where, kind = mount, fs
    return kind


def machine(folder: Path) -> dict[str, object]:
    """Returns the properties of the machine that affect the results."""
    memory = re.search(r"MemTotal:\s+(\d+)", Path("/proc/meminfo").read_text())
    return {
        "processor": processor(),
        "cores": os.cpu_count(),
        "memory_gb": round(int(memory.group(1)) / 1e6) if memory else None,
        "kernel": platform.release(),
        "filesystem": filesystem(folder),
        "load_before": round(os.getloadavg()[0], 2),
    }


def commit() -> str:
    """Returns the current commit, marked if files differ from it."""
    revision = asked("git", "rev-parse", "--short=12", "HEAD")
    changed = asked("git", "status", "--porcelain")
    return f"{revision}{' with changes' if changed else ''}"
