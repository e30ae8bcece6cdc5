"""Files in which a command leaves its state for the next one: a session, or the position of a watch.

A file is replaced as a whole, so it is never half written. Commands that change the same file at the same
time do so one after another (`exclusively`).
"""

from __future__ import annotations

import os
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any

import click
from holdfast._shared import atomic_files

from holdfast_cli.commands import CommandError
from holdfast_cli.lazy import asyncio

BYTES_MAX = 16 << 20
SAVE_INTERVAL_S = 1.0


class StateFile(click.Path):
    """A parameter type for the path of a state file, which rejects an empty path."""

    def __init__(self) -> None:
        super().__init__(path_type=Path, dir_okay=False)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "":
            self.fail("it is empty: is a shell variable not set?", param, ctx)
        return super().convert(value, param, ctx)


def read_state(file: Path) -> bytes | None:
    """Returns the contents of a state file, or None if it does not exist yet.

    Raises CommandError if the file cannot be read, is too large, or has no folder.
    """
    try:
        with file.open("rb") as opened:
            content = opened.read(BYTES_MAX + 1)
    except FileNotFoundError:
        if not file.parent.is_dir():  # fail now, not after the command has done its work
            raise CommandError(f"cannot write {file}: there is no folder {file.parent}") from None
        return None
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}") from None
    if len(content) > BYTES_MAX:
        raise CommandError(f"{file} is not a file that holdfast wrote: it has more than {BYTES_MAX} bytes")
    return content


def write_state(file: Path, content: bytes) -> None:
    """Replaces the contents of a state file atomically, or raises CommandError."""
    try:
        with atomic_files.replacing(file, mode=None) as new:
            new.write(content)
    except OSError as error:
        raise CommandError(f"cannot write {file}: {error.strerror}") from None


@contextmanager
def exclusively(file: Path) -> Iterator[None]:
    """Locks the file's folder against other commands, except on Windows."""
    if sys.platform == "win32":
        yield
        return
    from fcntl import LOCK_EX, flock

    folder = os.open(file.parent, os.O_RDONLY)
    try:
        with suppress(OSError):  # some network file systems cannot lock
            flock(folder, LOCK_EX)
        yield
    finally:
        os.close(folder)


@asynccontextmanager
async def saving[T](
    file: Path | None, position: Callable[[], T], write: Callable[[Path, T], None]
) -> AsyncIterator[None]:
    """Saves a watch's position to `file` when the block ends.

    It also saves every SAVE_INTERVAL_S, in case the process is killed.
    """
    if file is None:
        yield
        return

    async def save() -> None:
        saved = None
        while True:
            if (present := position()) != saved:
                saved = present
                with suppress(CommandError):  # the last attempt, at the end, reports it
                    write(file, present)
            await asyncio.sleep(SAVE_INTERVAL_S)

    task = asyncio.create_task(save())
    try:
        yield
    finally:
        task.cancel()
        write(file, position())
