"""Where a node cannot run, `dev` and `serve` refuse in a sentence, and everything else works.

The tests run processes of their own, in which parts of Python are missing as on other systems.
"""

from __future__ import annotations

import subprocess
import sys
import tomllib
from importlib import metadata

import pytest
from holdfast_cli.server.requirements import MODULES

from tests.repo.sources import ROOT

# What Python has on Unix only. The libraries are imported first: they have code of their own for each system.
ANOTHER_SYSTEM = """
import asyncio, http.server, multiprocessing, os, select, signal, socket, subprocess, sys, tempfile, time
import click, click.testing, grpc.aio, rich.console, rich.live, rich.progress, rich.table
system, *arguments = sys.argv[1:]
sys.platform = system
if system == "win32":
    for name in ("fcntl", "grp", "posix", "pty", "pwd", "readline", "resource", "syslog", "termios", "tty"):
        sys.modules[name] = None
    for module, names in (
        (os, "fork register_at_fork getuid geteuid getpgid killpg pread pwrite sched_getaffinity O_CLOEXEC"),
        (signal, "SIGKILL SIGHUP SIGUSR1 SIGALRM SIGPIPE setitimer"),
        (select, "poll epoll"),
        (socket, "AF_UNIX"),
        (time, "clock_gettime CLOCK_BOOTTIME CLOCK_MONOTONIC"),
    ):
        for name in names.split():
            delattr(module, name)
"""
COMMAND = ANOTHER_SYSTEM + "sys.argv = ['holdfast', *arguments]\nfrom holdfast_cli import main\nmain()"
IMPORTS = (
    ANOTHER_SYSTEM
    + """
import holdfast, importlib, pkgutil
for module in pkgutil.walk_packages(holdfast.__path__, "holdfast."):
    if module.name.rpartition(".")[2] != "__main__":
        vars(importlib.import_module(module.name))
        getattr(sys.modules[module.name], "x", None)  # runs a module that loads at its first use
"""
)


def python(code: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", code, *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)


@pytest.mark.parametrize("system", ["darwin", "win32"])
@pytest.mark.parametrize("command", [["dev"], ["serve", "--join", "127.0.0.1:1"]], ids=lambda words: words[0])
def test_nodes_refuse_other_systems_in_words(system: str, command: list[str]) -> None:
    """The sentence names the system that was found."""
    ended = python(COMMAND, system, *command)

    assert (ended.returncode, ended.stdout) == (1, "")
    assert ended.stderr == (
        f"Error: nodes run on Linux only, and this is {system}; the SDK and other commands work here\n"
    )


@pytest.mark.parametrize("system", ["darwin", "win32"])
def test_every_module_of_the_sdk_loads_on_other_systems(system: str) -> None:
    """So do those of the command line: one that does not would end every command."""
    ended = python(IMPORTS, system)

    assert (ended.stderr, ended.returncode) == ("", 0)


@pytest.mark.parametrize("missing", MODULES)
def test_a_missing_extra_is_named_with_the_command_that_installs_it(missing: str) -> None:
    """Whichever of its packages is missing."""
    ended = python(f"import sys; sys.modules[{missing!r}] = None" + COMMAND, "linux", "dev")

    assert ended.stderr == "Error: the server is not installed: pip install 'holdfast-cache[server]'\n"


def test_the_packages_of_the_extra_are_checked() -> None:
    """All but uvloop, without which a node runs too."""
    extra = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]["server"]
    named = {text.partition("=")[0].partition(">")[0] for text in extra}
    distributions = {metadata.packages_distributions()[name][0].lower().replace("_", "-") for name in MODULES}

    assert distributions == named - {"holdfast-cache[cli]", "uvloop"}
