"""Makes this process on Linux behave as it would on macOS. other_systems.py loads it at Python's start.

It hides Linux's own calls, /proc and /sys, and adds what macOS has or refuses. The numbers come from
Apple's headers. Compiled libraries, such as grpcio and uvloop, still see Linux.
"""

from __future__ import annotations

import errno
import fcntl
import os
import resource
import select
import socket
import struct
import sys
import time
from pathlib import Path

LINUX_ONLY = (
    (os, "fdatasync posix_fallocate posix_fadvise sched_getaffinity sched_setaffinity pidfd_open eventfd"),
    (os, "memfd_create pipe2 getxattr O_PATH O_TMPFILE O_DIRECT"),
    (time, "CLOCK_BOOTTIME"),
    (select, "epoll POLLRDHUP"),
    (socket, "TCP_USER_TIMEOUT TCP_KEEPIDLE TCP_QUICKACK TCP_CORK SO_PEERCRED MSG_MORE"),
)
F_PREALLOCATE, F_FULLFSYNC = 42, 51
OPEN_MAX, UNLIMITED = 10_240, 2**63 - 1
SOCKET_PATH_BYTES_MAX = 103
FULL_SYNCS = "full-syncs"
"""In the folder of the imitation: the path of each file that got F_FULLFSYNC, one in each line."""


def imitate(folder: str) -> None:
    socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
    _imitate_fcntl(Path(folder, FULL_SYNCS))
    _imitate_file_limit()
    os.process_cpu_count = os.cpu_count
    waitid = os.waitid
    os.waitid = lambda kind, child, options: waitid(kind, child, options | os.WSTOPPED)
    for module, names in LINUX_ONLY:
        for name in names.split():
            vars(module).pop(name, None)  # some builds of Python lack a few
    sys.addaudithook(_refuse_what_macos_lacks)


def _imitate_fcntl(full_syncs: Path) -> None:
    real, fallocate = fcntl.fcntl, os.posix_fallocate

    def control(descriptor, command, argument=0):
        if command == F_FULLFSYNC:
            with full_syncs.open("a") as record:
                print(Path(f"/proc/self/fd/{descriptor}").readlink(), file=record)
            return os.fsync(descriptor)
        if command == F_PREALLOCATE:
            flags, position, offset, length, _ = struct.unpack("Iiqqq", argument)
            assert (flags, position, offset) == (4, 3, 0), "all or nothing, from the end of the file"
            size = os.fstat(descriptor).st_size
            fallocate(descriptor, 0, length)
            return os.ftruncate(descriptor, size)  # it does not change the size
        return real(descriptor, command, argument)

    fcntl.fcntl = control


def _imitate_file_limit() -> None:
    """A process starts with 256 files. The hard limit is "unlimited", which the soft one must not be."""
    get, set_, files = resource.getrlimit, resource.setrlimit, resource.RLIMIT_NOFILE
    hard = get(files)[1]
    set_(files, (256, hard))

    def set_limit(kind, limits):
        if kind == files and not 0 <= limits[0] <= OPEN_MAX:
            raise ValueError("current limit exceeds maximum limit")
        set_(kind, (min(limits[0], hard), hard) if kind == files else limits)

    resource.getrlimit = lambda kind: (get(kind)[0], UNLIMITED) if kind == files else get(kind)
    resource.setrlimit = set_limit


def _refuse_what_macos_lacks(event: str, arguments: tuple) -> None:
    if event in ("open", "os.listdir", "os.scandir"):
        _check_path(arguments[0])
    elif event in ("socket.bind", "socket.connect"):
        own, address = arguments
        if own.family == socket.AF_UNIX:
            _check_path(address)
            if len(os.fsencode(address)) > SOCKET_PATH_BYTES_MAX:
                raise OSError("AF_UNIX path too long")
        elif address[0].startswith("127.") and address[0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, "Can't assign requested address")
    elif event == "fcntl.ioctl" and arguments[1] >> 8 == 0x89:  # Linux's requests for sockets
        raise OSError(errno.ENOTTY, "Inappropriate ioctl for device")


def _check_path(path) -> None:
    """A name that begins with a zero byte is an abstract socket."""
    if not isinstance(path, int | None) and os.fsdecode(path).startswith(("/proc/", "/sys/", "\0")):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", path)
