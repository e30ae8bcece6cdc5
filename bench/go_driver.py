"""Builds goload, the compiled client for unary calls, peers and devices, and runs it.

This needs no network: Debian's golang-google-grpc-dev installs gRPC where Go's GOPATH mode finds it.
Folders in the variable GOPATH are searched first, so unpacked packages work too.
The program is rebuilt when a source file is newer. It is in `.cache/`.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from bench.driving import ROOT, Run, drive
from bench.load import KEYS, VALUE_BYTES

SOURCES = Path(__file__).with_name("goload")
PROGRAM = ROOT / ".cache" / "goload"
GOCODE = "/usr/share/gocode"
PACKAGES = "apt-get install etcd-server redis-server redis-tools golang-go golang-google-grpc-dev"


class PeerAbsentError(RuntimeError):
    """A peer or Go is not installed. The rows that need it are skipped."""


class Asked(NamedTuple):
    """A closed loop of goload.

    Attributes:
        conns: the connections to each server that is called.
        to_all: calls go to all servers in turn; otherwise only to the leader.
        deadline_s: of each call; 0: none.
    """

    load: str
    callers: int
    conns: int
    to_all: bool
    batch: int = 1
    deadline_s: float = 0.0


def built() -> Path:
    """Builds the program if necessary; returns its path. Raises PeerAbsentError."""
    newest = max(source.stat().st_mtime for source in SOURCES.glob("*.go"))
    if PROGRAM.exists() and PROGRAM.stat().st_mtime >= newest:
        return PROGRAM
    roots = [*filter(None, os.environ.get("GOPATH", "").split(os.pathsep)), GOCODE]
    if not any(Path(root, "src/google.golang.org/grpc").is_dir() for root in roots):
        raise PeerAbsentError(f"gRPC for Go is not installed: {PACKAGES}")
    environment = {**os.environ, "GO111MODULE": "off", "GOPATH": os.pathsep.join(roots), "GOFLAGS": ""}
    try:
        subprocess.run(["go", "build", "-o", str(PROGRAM), "."], cwd=SOURCES, env=environment, check=True)
    except FileNotFoundError:
        raise PeerAbsentError(f"Go is not installed: {PACKAGES}") from None
    except subprocess.CalledProcessError as problem:
        raise PeerAbsentError(f"goload does not build: {problem}") from None
    return PROGRAM


def command(load: str, addresses: Sequence[str], **flags: object) -> list[str]:
    """The command that starts goload. flags: see its -help."""
    flags = {"load": load, "endpoints": ",".join(addresses), **flags}
    return [str(built()), *(f"-{name.replace('_', '-')}={value}" for name, value in flags.items())]


def run(asked: Asked, addresses: Sequence[str], pids: Mapping[str, int], **flags: object) -> Run:
    """One measurement. pids: the servers. flags: further ones, such as seconds, warmup and fill."""
    words = command(
        asked.load,
        addresses,
        callers=asked.callers,
        conns=min(asked.conns, asked.callers),
        batch=asked.batch,
        deadline=asked.deadline_s,
        keys=KEYS,
        value=VALUE_BYTES,
        **flags,
    )
    return drive(lambda _, samples: [*words, f"-samples={samples}"], 1, pids)
