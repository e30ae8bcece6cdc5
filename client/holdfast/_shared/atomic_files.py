"""Replaces a file so that readers see its old or its new contents. Blocks the calling thread."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Final

from holdfast._shared import system

TEMPORARY: Final = ".new"
"""The suffix of a file that is being written."""
_PRIVATE: Final = 0o600


@contextlib.contextmanager
def replacing(
    path: Path,
    *,
    mode: int | None = _PRIVATE,
    sync: Callable[[int], None] | None = None,
    is_only_writer: bool = False,
) -> Iterator[IO[bytes]]:
    """Yields a temporary file that replaces `path` if the block succeeds, and is removed if anything fails.

    Args:
        path: The file to replace or create.
        mode: The permissions of the file, or None to leave them to the umask.
        sync: Makes the data of a file descriptor durable. It is called before the rename.
        is_only_writer: Whether the caller has the folder to itself. The temporary file is then `path` with
            the suffix TEMPORARY, so that the next write reuses what a crash has left.

    Raises:
        OSError: The file cannot be written.
    """

    def create(name: str, flags: int) -> int:
        return os.open(name, flags, 0o666 if mode is None else _PRIVATE)

    stem = path.name if is_only_writer else f"tmp{system.random_bytes(8).hex()}"
    temporary = path.with_name(stem + TEMPORARY)
    # It is opened outside the `try`, because a file that this call has not created must not be removed.
    file = open(temporary, "wb" if is_only_writer else "xb", opener=create)  # noqa: SIM115 - closed below
    try:
        with file:
            yield file
            file.flush()
            if sync is not None:
                sync(file.fileno())
        if mode is not None and mode != _PRIVATE:  # some file systems refuse every chmod
            temporary.chmod(mode)
        temporary.replace(path)
    except BaseException:
        with contextlib.suppress(OSError):
            temporary.unlink()
        raise
