"""Imitates the Python of macOS and Windows, in a process and in those that it starts."""

from __future__ import annotations

import shutil
from pathlib import Path

# Takes away what Python has on Unix only. The libraries come first: they have their own code for each system.
_SITECUSTOMIZE = """
import asyncio, http.server, multiprocessing, os, select, signal, socket, subprocess, sys, sysconfig, time
import click, click.testing, grpc.aio, paho.mqtt.client, prompt_toolkit
import rich.console, rich.live, rich.progress, rich.table
sysconfig.get_config_vars()
asyncio.new_event_loop().close()
sys.platform = {system!r}
if sys.platform == "win32":
    for name in "fcntl grp posix pty pwd readline resource syslog termios tty uvloop".split():
        sys.modules[name] = None
    for module, names in (
        (os, "fork register_at_fork getuid geteuid getpgid killpg pread pwrite sched_getaffinity O_CLOEXEC"),
        (os, "chown fchmod fchown fdatasync statvfs uname O_DIRECTORY O_NOFOLLOW O_NONBLOCK"),
        (signal, "SIGKILL SIGHUP SIGUSR1 SIGALRM SIGPIPE SIGWINCH setitimer"),
        (select, "poll epoll"),
        (time, "clock_gettime CLOCK_BOOTTIME CLOCK_MONOTONIC CLOCK_MONOTONIC_RAW"),
    ):
        for name in names.split():
            delattr(module, name)
    for name in ("add_signal_handler", "remove_signal_handler"):
        setattr(asyncio.SelectorEventLoop, name, getattr(asyncio.AbstractEventLoop, name))

    def connect_read_pipe(loop, protocol, pipe):
        assert pipe.fileno() != 0, "only overlapped pipes can be waited for, and stdin is none"
        return asyncio.BaseEventLoop.connect_read_pipe(loop, protocol, pipe)

    asyncio.SelectorEventLoop.connect_read_pipe = connect_read_pipe
else:
    import macos
    macos.imitate({folder!r})
"""


def imitation(system: str, folder: Path) -> dict[str, str]:
    """The environment variables for "darwin" or "win32". Writes files into the folder."""
    shutil.copy(Path(__file__).with_name("macos.py"), folder)
    (folder / "sitecustomize.py").write_text(_SITECUSTOMIZE.format(system=system, folder=str(folder)))
    return {"PYTHONPATH": str(folder)}
