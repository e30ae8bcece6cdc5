"""Describes the environment of a measurement: machine, versions, commit. Has no host name or path."""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
from importlib import metadata
from pathlib import Path

from bench import go_driver
from bench.driving import ROOT

OURS = ("grpcio", "protobuf", "uvloop", "pysyncobj")


def asked(*command: str) -> str:
    """The output of a command; empty if it is not installed."""
    if shutil.which(command[0]) is None:
        return ""
    return subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT).stdout.strip()


def first_version(text: str) -> str:
    """The first version number in a text; empty if there is none."""
    found = re.search(r"\d+\.\d+(\.\d+)?", text)
    return found.group() if found else ""


def etcd_version() -> str:
    """The version that go.mod names, so that it is known without a build."""
    requirements = (go_driver.SOURCES / "go.mod").read_text()
    return first_version(requirements.partition(f"{go_driver.ETCD_MODULE} v")[2])


def etcd() -> str:
    """Its name with its version, as it stands beside a figure."""
    return f"etcd {etcd_version()}"


def versions() -> dict[str, str]:
    """The versions of all programs; empty: not installed."""
    return {
        # Two builds of one version can differ in speed by 20 %.
        "python": f"{platform.python_version()} (built {platform.python_build()[1]})",
        **{name: metadata.version(name) for name in OURS},
        "etcd": etcd_version(),
        "redis": first_version(asked("redis-server", "--version")),
        "go": first_version(asked("go", "version")),
    }


def processor() -> str:
    """The name of the processor."""
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()


def filesystem(folder: Path) -> str:
    """The type of a folder's file system; fsync has no effect on tmpfs."""
    where, kind = "", ""
    for line in Path("/proc/mounts").read_text().splitlines():
        _, mount, fs, *_ = line.split()
        inside = mount == "/" or str(folder.resolve()).startswith(f"{mount}/") or str(folder) == mount
        if inside and len(mount) >= len(where):
            where, kind = mount, fs
    return kind


def machine(folder: Path) -> dict[str, object]:
    """The properties of the machine that affect the figures."""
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
    """The current commit, marked if files differ from it."""
    said = asked("git", "rev-parse", "--short=12", "HEAD")
    changed = asked("git", "status", "--porcelain")
    return f"{said}{' with changes' if changed else ''}"
