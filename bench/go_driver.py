"""Builds goload, the compiled client for unary calls, peers and devices, and runs it.

Go fetches the modules that goload/go.mod names, and its cache makes later builds quick. The program is in
`.cache/`.
"""

from __future__ import annotations

import functools
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from bench import driving
from bench.driving import ROOT, Driver
from bench.load import KEYS, VALUE_BYTES

SOURCES = Path(__file__).with_name("goload")
PROGRAM = ROOT / ".cache" / "goload"
PACKAGES = "apt-get install etcd-server redis-server redis-tools"


class PeerAbsentError(RuntimeError):
    """A peer or Go is not installed. The rows that need it are skipped."""


class Asked(NamedTuple):
    """A load of goload.

    Attributes:
        conns: the connections to each server that is called.
        to_all: calls go to all servers in turn; otherwise only to the leader.
        deadline_s: of each call; 0: none.
        flags: further ones, by name.
    """

    load: str
    callers: int
    conns: int
    to_all: bool
    batch: int = 1
    deadline_s: float = 0.0
    flags: tuple[tuple[str, object], ...] = ()


@functools.cache
def built() -> Path:
    """Builds the program if it has changed; returns its path. Raises PeerAbsentError."""
    try:
        # With -trimpath, as in the tests, all Go programs of all checkouts share their compiled packages.
        subprocess.run(["go", "build", "-trimpath", "-o", str(PROGRAM), "."], cwd=SOURCES, check=True)
    except FileNotFoundError:
        raise PeerAbsentError("Go is not installed: see https://go.dev/doc/install") from None
    except subprocess.CalledProcessError as problem:
        raise PeerAbsentError(f"goload does not build: {problem}") from None
    return PROGRAM


def command(load: str, addresses: Sequence[str], **flags: object) -> list[str]:
    """The command that starts goload. flags: see its -help."""
    flags = {"load": load, "endpoints": ",".join(addresses), **flags}
    return [str(built()), *(f"-{name.replace('_', '-')}={value}" for name, value in flags.items())]


def driven(
    asked: Asked, addresses: Sequence[str], pids: Mapping[str, int], **flags: object
) -> AbstractContextManager[Driver]:
    """Starts goload. pids: the servers. flags: further ones, such as warmup and fill."""
    words = command(
        asked.load,
        addresses,
        callers=asked.callers,
        conns=min(asked.conns, asked.callers),
        batch=asked.batch,
        deadline=asked.deadline_s,
        keys=KEYS,
        value=VALUE_BYTES,
        **dict(asked.flags),
        **flags,
    )
    return driving.driven(lambda _, samples: [*words, f"-samples={samples}"], 1, pids)
