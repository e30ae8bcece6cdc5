"""Explains disk errors to the operator of a node, with advice.

A full disk, an exhausted quota and a read-only file system need different actions, so each has its own text.
"""

from __future__ import annotations

import errno
import os
from typing import Final, NamedTuple

MIB: Final = 1 << 20

NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
"""Errors caused by lack of space. The same call succeeds once there is space."""


class _Cause(NamedTuple):
    what: str
    advice: str


_CAUSES: Final = {
    errno.ENOSPC: _Cause("the disk is full", "free space on it"),
    errno.EDQUOT: _Cause(
        "the disk quota is used up", "raise the quota, or delete files that count towards it"
    ),
    errno.EFBIG: _Cause(
        "the limit on the file size is too low", "raise it (`ulimit -f`; LimitFSIZE= of a systemd unit)"
    ),
    errno.EROFS: _Cause(
        "the file system is read-only",
        "mount it for writing; if it was writable before, the kernel's log (dmesg) has the reason",
    ),
    errno.EIO: _Cause(
        "the disk fails to read or write", "check the kernel's log (dmesg) and replace the disk"
    ),
    errno.EACCES: _Cause("permission is denied", "give the files to the user that runs the node"),
}


def explain(error: OSError, where: str = "") -> str:
    """Returns a sentence that says what happened, to which file, and what to do.

    `where` names the file if the error does not.
    """
    place = str(error.filename or where)
    cause = _CAUSES.get(error.errno or 0)
    if cause is None:
        return f"{place}: {error.strerror or error}" if place else str(error)
    return f"{cause.what}{f' ({place})' if place else ''}: {cause.advice}"


def explain_full(where: str, lacking: int) -> str:
    """Returns the error message for a disk whose remaining space is needed for snapshots."""
    return (
        f"the disk is full: {max(0.1, lacking / MIB):.1f} MiB more are needed in {where}; delete keys or a"
        " namespace, or free space on it. Writes resume automatically"
    )


def explain_shortage(error: OSError, where: str, needed: int, free: int) -> str:
    """Explains why a file of `needed` bytes could not be written at `where`, and what to do."""
    cause = _CAUSES.get(error.errno or 0) or _Cause(os.strerror(error.errno or 0), "free space on it")
    amounts = f"{needed / MIB:.1f} MiB are needed, {max(0, free) / MIB:.1f} MiB are free"
    return f"{cause.what}: {amounts} in {where}; {cause.advice}. Writes resume automatically"
