"""Checks what a node needs before `dev` or `serve` starts one: the system, and the extra `server`."""

from __future__ import annotations

import importlib.util
from typing import Final

from holdfast._shared.distribution import install_command
from holdfast_raft.platform import operating_system

from holdfast_cli.commands import CommandError

MODULES: Final = (
    "pysyncobj",
    "sortedcontainers",
    "xxhash",
    "zstandard",
    "prometheus_client",
    "grpc_health",
    "grpc_reflection",
    "ngh2",
    "h11",
    "jsonschema_rs",
)
"""The packages of the extra `server` without which a node cannot start."""


def check() -> None:
    """Raises CommandError if no node can run here."""
    check_system()
    if any(importlib.util.find_spec(name) is None for name in MODULES):
        raise CommandError(f"the server is not installed: {install_command('server')}")


def check_system() -> None:
    """Raises CommandError unless this is Linux or macOS."""
    if not (operating_system.IS_LINUX or operating_system.IS_MACOS):
        raise CommandError(
            f"nodes do not run on {operating_system.NAME}: use Linux, WSL or a container. The SDK and other"
            " commands work here"
        )


def check_for_production() -> None:
    """Checks that a production node can run here, which unlike `check` rules out macOS."""
    if operating_system.IS_MACOS:
        raise CommandError("on macOS, nodes run only for development: use `holdfast dev`, or a Linux host")
    check()
