"""Builds peerload, the compiled client for the peers, and creates its command line.

This needs no network: Debian's golang-etcd-server-dev installs etcd's client where Go's GOPATH mode finds it.
Folders in the variable GOPATH are searched first, so unpacked packages work too.
The program is rebuilt when a source file is newer. The build cache and the program are in `.cache/`.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

from bench.driving import ROOT

SOURCES = Path(__file__).with_name("peerload")
PROGRAM = ROOT / ".cache" / "peerload"
GOCODE = "/usr/share/gocode"
PACKAGES = "apt-get install etcd-server redis-server redis-tools golang-go golang-etcd-server-dev"


class PeerAbsentError(RuntimeError):
    """A program that a peer needs is not installed. The rows with this peer are skipped."""


def built() -> Path:
    """Builds the program if necessary; returns its path. Raises PeerAbsentError."""
    newest = max(source.stat().st_mtime for source in SOURCES.glob("*.go"))
    if PROGRAM.exists() and PROGRAM.stat().st_mtime >= newest:
        return PROGRAM
    roots = [*filter(None, os.environ.get("GOPATH", "").split(os.pathsep)), GOCODE]
    if not any(Path(root, "src/go.etcd.io/etcd/clientv3").is_dir() for root in roots):
        raise PeerAbsentError(f"etcd's Go client is not installed: {PACKAGES}")
    cache = ROOT / ".cache" / "go"
    cache.mkdir(parents=True, exist_ok=True)
    environment = {
        **os.environ,
        "GO111MODULE": "off",
        "GOPATH": os.pathsep.join([str(cache), *roots]),
        "GOCACHE": str(cache / "build"),
        "GOFLAGS": "",
    }
    try:
        subprocess.run(["go", "build", "-o", str(PROGRAM), "."], cwd=SOURCES, env=environment, check=True)
    except FileNotFoundError:
        raise PeerAbsentError(f"Go is not installed: {PACKAGES}") from None
    except subprocess.CalledProcessError as problem:
        raise PeerAbsentError(f"peerload does not build: {problem}") from None
    return PROGRAM


def commands(
    load: str,
    endpoints: str,
    *,
    callers: int,
    conns: int,
    seconds: float,
    warmup: float,
    keys: int,
    value_bytes: int,
    fill: bool,
    batch: int = 1,
) -> Callable[[int, str], list[str]]:
    """The commands that start peerload, for `driving.drive`."""
    program = str(built())

    def command(_number: int, samples: str) -> list[str]:
        flags = {
            "load": load,
            "endpoints": endpoints,
            "callers": callers,
            "conns": conns,
            "seconds": seconds,
            "warmup": warmup,
            "keys": keys,
            "value": value_bytes,
            "batch": batch,
            "fill": str(fill).lower(),
            "samples": samples,
        }
        return [program, *(f"-{name}={value}" for name, value in flags.items())]

    return command
