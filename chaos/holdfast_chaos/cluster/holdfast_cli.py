"""Runs the `holdfast` command line as an operator would."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from holdfast_cli.commands import EXIT_REFUSED

from holdfast_chaos.cluster.host_network import launcher

COMMAND_S_MAX: Final = 180.0


class CommandFailedError(Exception):
    """A command that must succeed has failed. The message includes its output."""


class CommandRefusedError(CommandFailedError):
    """The command has had no effect, so it may be run again."""


async def run_cli(*words: str) -> tuple[int, bytes]:
    """Runs a command; returns its exit status and its output, including stderr if it failed.

    It runs in a thread: uvloop would start it by fork, and gRPC's fork handlers may never return.
    """
    command = (sys.executable, "-m", "holdfast_cli", *words)
    ended = await asyncio.to_thread(subprocess.run, command, check=False, capture_output=True)
    return ended.returncode, ended.stdout if ended.returncode == 0 else ended.stdout + ended.stderr


async def checked_cli(
    *words: str,
    namespace: Path | None = None,
    environment: Mapping[str, str] | None = None,
    cwd: Path | None = None,
) -> subprocess.CompletedProcess[str]:
    """Runs a command that must succeed, in a network namespace if one is given. Raises CommandFailedError."""
    command = (*launcher(namespace), sys.executable, "-m", "holdfast_cli", *words)
    variables, shown = {**os.environ, **(environment or {})}, f"`holdfast {' '.join(words)}`"
    try:
        ended = await asyncio.to_thread(
            subprocess.run, command, check=False, capture_output=True, text=True, env=variables, cwd=cwd,
            stdin=subprocess.DEVNULL, timeout=COMMAND_S_MAX,
        )  # fmt: skip
    except subprocess.TimeoutExpired:
        raise CommandFailedError(f"{shown} did not end within {COMMAND_S_MAX:g} s") from None
    if ended.returncode:
        failure = CommandRefusedError if ended.returncode == EXIT_REFUSED else CommandFailedError
        raise failure(f"{shown} ended with {ended.returncode}: {ended.stdout}{ended.stderr}")
    return ended
