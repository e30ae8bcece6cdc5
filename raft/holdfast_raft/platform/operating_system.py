"""The system calls of nodes and commands that differ between Linux and macOS.

Production is Linux. macOS runs development clusters, whose nodes talk over loopback, so options that only
help across a network are left out there. The command line loads this module on Windows too, for `sync` and
`allow_many_files`. Statistics from /proc are simply unknown outside Linux.

Sources for macOS: fcntl(2), fsync(2) and setrlimit(2); <sys/fcntl.h>, <sys/socket.h> and <sys/un.h>.
"""

from __future__ import annotations

import contextlib
import errno
import os
import select
import socket
import struct
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

if sys.platform != "win32":
    import fcntl
    import resource
    import termios

NAME: Final[str] = sys.platform
IS_LINUX: Final = NAME == "linux"
IS_MACOS: Final = NAME == "darwin"

# Linux. The attributes are those that lsattr shows. C ("no copy on write") can be set only on an empty file.
_GET_FLAGS, _SET_FLAGS, _NO_COPY_ON_WRITE = 0x80086601, 0x40086602, 0x00800000
_SIOCOUTQNSD: Final = 0x894B
_CREDENTIALS: Final = struct.Struct("iII")  # process, user, group

# macOS.
_F_PREALLOCATE, _F_FULLFSYNC = 42, 51
_F_ALLOCATEALL, _F_PEOFPOSMODE = 4, 3
_FSTORE: Final = struct.Struct("Iiqqq")  # flags, kind of position, offset, length, bytes allocated
_SO_NWRITE: Final = 0x1024
_OPEN_MAX: Final = 10_240
_NOT_ON_THIS_FILE_SYSTEM: Final = (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL)  # such as SMB or exFAT


# ---- files ----


def sync(descriptor: int) -> None:
    """Makes a file or a folder survive a power loss. Raises OSError.

    On macOS, fsync leaves the data in the drive's cache. It is used only where F_FULLFSYNC does not exist.
    """
    if not (IS_MACOS and _try_fcntl(descriptor, _F_FULLFSYNC, 0)):
        os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Makes a file's data survive a power loss, but not necessarily its timestamps."""
    if IS_LINUX:
        os.fdatasync(descriptor)
    else:
        sync(descriptor)


def allocate(descriptor: int, size: int) -> None:
    """Gives an empty file its size, and reserves the space. Raises OSError."""
    if IS_LINUX:
        _disable_copy_on_write(descriptor)
        os.posix_fallocate(descriptor, 0, size)
    else:
        _try_fcntl(descriptor, _F_PREALLOCATE, _FSTORE.pack(_F_ALLOCATEALL, _F_PEOFPOSMODE, 0, size, 0))
        os.ftruncate(descriptor, size)


def _try_fcntl(descriptor: int, command: int, argument: int | bytes) -> bool:
    """Runs an fcntl command, and returns False if the file system lacks it. Other errors are raised."""
    try:
        fcntl.fcntl(descriptor, command, argument)
    except OSError as error:
        if error.errno not in _NOT_ON_THIS_FILE_SYSTEM:
            raise
        return False
    return True


def _disable_copy_on_write(descriptor: int) -> None:
    """Turns off copy-on-write on btrfs. Other file systems refuse the call and do not need it."""
    flags = bytearray(8)
    with contextlib.suppress(OSError):
        fcntl.ioctl(descriptor, _GET_FLAGS, flags)
        wanted = int.from_bytes(flags[:4], sys.byteorder) | _NO_COPY_ON_WRITE
        fcntl.ioctl(descriptor, _SET_FLAGS, wanted.to_bytes(4, sys.byteorder) + bytes(4))


# ---- the process ----


def usable_cpus() -> set[int]:
    """Returns the numbers of the CPUs on which this process may run."""
    return os.sched_getaffinity(0) if IS_LINUX else set(range(os.cpu_count() or 1))


def allow_many_files() -> None:
    """Raises the limit on open files for this process and its later children: it starts at 256 or 1024."""
    if NAME == "win32":
        return
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # The hard limit of macOS is "unlimited", which the soft limit must not be.
    wanted = max(soft, min(hard, _OPEN_MAX)) if IS_MACOS else hard
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def allow_stopped_children() -> None:
    """Keeps asyncio from taking a stopped child for one that has ended, and blocking its loop to reap it.

    The waitid of macOS also returns for a stopped child. Python uses it wherever it exists.
    """
    if IS_MACOS:
        vars(os).pop("waitid", None)


# ---- TCP ----


def set_option(connection: socket.socket, level: int, option: int, value: int) -> None:
    """Sets an option of an open connection. macOS refuses that once the peer has reset it."""
    try:
        connection.setsockopt(level, option, value)
    except OSError as error:
        if error.errno != errno.EINVAL or not IS_MACOS:
            raise


def send_without_delay(connection: socket.socket) -> None:
    """Turns Nagle's algorithm off."""
    set_option(connection, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def keep_alive(connection: socket.socket, idle_s: int, interval_s: int) -> None:
    """Lets the kernel probe an idle connection, and close it if the other host is gone."""
    if IS_LINUX:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle_s)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval_s)


def close_if_unanswered(connection: socket.socket, within_ms: int) -> None:
    """Lets the kernel close the connection if sent bytes are not acknowledged in time."""
    if IS_LINUX:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, within_ms)


def unsent_bytes(connection: socket.socket) -> int:
    """Returns the bytes in the kernel's send buffer, or 0 if unknown, as for a Unix socket."""
    try:
        if IS_LINUX:
            return int.from_bytes(fcntl.ioctl(connection.fileno(), _SIOCOUTQNSD, bytes(4)), sys.byteorder)
        return connection.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)
    except OSError:
        return 0


def unread_bytes(connection: socket.socket) -> int:
    """Returns the bytes in the kernel's receive buffer, or 0 if the socket is closed."""
    try:
        return int.from_bytes(fcntl.ioctl(connection.fileno(), termios.FIONREAD, bytes(4)), sys.byteorder)
    except OSError, ValueError:
        return 0


def is_closed_by_peer(connection: socket.socket) -> bool:
    """Returns whether the peer has closed a connection that is not being read. Only Linux can tell."""
    if not IS_LINUX or connection.fileno() < 0:
        return False
    poll = select.poll()
    poll.register(connection.fileno(), select.POLLRDHUP)
    return bool(poll.poll(0))


# ---- Unix sockets ----


@contextlib.contextmanager
def short_path(folder: Path) -> Iterator[str]:
    """Yields a short path to a folder, as socket paths are limited to about 100 bytes. May raise OSError."""
    if IS_LINUX:
        handle = os.open(folder, os.O_PATH | os.O_CLOEXEC)
        try:
            yield f"/proc/self/fd/{handle}"
        finally:
            os.close(handle)
    else:
        with tempfile.TemporaryDirectory(dir="/tmp") as short:
            Path(short, "to").symlink_to(folder.absolute())
            yield f"{short}/to"


def local_address(name: str) -> str:
    """Returns the address of a Unix socket that this user's processes can find by its name.

    On Linux it is abstract, and so needs no writable folder. macOS gives each user a temporary folder.
    """
    return f"\0{name}" if IS_LINUX else str(Path(tempfile.gettempdir(), name))


@contextlib.contextmanager
def local_listener(name: str) -> Iterator[socket.socket]:
    """Listens on the Unix socket `local_address(name)`, leaving no file behind. May raise OSError."""
    address = local_address(name)
    with socket.socket(socket.AF_UNIX) as listening, contextlib.ExitStack() as cleanup:
        if not IS_LINUX:
            Path(address).unlink(missing_ok=True)  # left by a process that was killed
            cleanup.callback(Path(address).unlink, missing_ok=True)
        listening.bind(address)
        listening.listen()
        yield listening


def listening_user(connection: socket.socket, name: str) -> int:
    """Returns the id of the user whose process accepted this connection to `local_address(name)`."""
    if not IS_LINUX:
        return Path(local_address(name)).stat().st_uid
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(credentials)[1])
