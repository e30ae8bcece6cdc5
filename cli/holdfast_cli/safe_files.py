"""Changes files so that other commands, and a crash, see the old content or the new one."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Lets commands change the files of a folder one after the other."""
    if sys.platform == "win32":
        yield
        return
    import fcntl

    held = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(held, fcntl.LOCK_EX)
        yield
    finally:
        os.close(held)


def replace_file(path: Path, data: bytes, mode: int = 0o600, *, syncs: bool = True) -> None:
    """Writes a file as a whole. Raises OSError. syncs: False if the caller syncs many files together."""
    with replacing(path, mode, syncs=syncs) as file:
        file.write(data)


@contextmanager
def replacing(path: Path, mode: int = 0o600, *, syncs: bool = True) -> Iterator[IO[bytes]]:
    """A new file, which takes the place of `path` if the block succeeds. Raises OSError."""
    from holdfast_raft.platform import operating_system  # here, because help pages load this module

    file = tempfile.NamedTemporaryFile(dir=path.parent, delete=False)  # noqa: SIM115 - renamed below
    try:
        with file:
            yield file
            file.flush()
            if syncs:
                operating_system.sync(file.fileno())
        Path(file.name).chmod(mode)
        Path(file.name).replace(path)
    except BaseException:
        Path(file.name).unlink(missing_ok=True)
        raise
