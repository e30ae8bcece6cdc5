"""A PostgreSQL server in a temporary folder, on a free port. The tests use it too."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path
from typing import Self

_INITDB = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
IS_INSTALLED = _INITDB is not None
_USER = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


class Postgres:
    """A temporary PostgreSQL server that runs for the duration of a `with` block."""

    def __enter__(self) -> Self:
        self._folder, self._port = Path(tempfile.mkdtemp(prefix="postgres-")), free_port()
        # The server asks for no password, so it listens only on a Unix socket in the folder.
        self.url = f"postgresql+psycopg://example@/postgres?host={self._folder}&port={self._port}"
        if _USER:
            shutil.chown(self._folder, _USER)
        self._run(
            "initdb", "--no-sync", "--auth=trust", "--username=example", "--encoding=UTF8", "--no-locale"
        )
        self.start()
        return self

    def start(self, settings: str = "") -> None:
        options = f"-p {self._port} -k {self._folder} -c listen_addresses= {settings}"
        self._run("pg_ctl", "start", "--wait", "--log=log", "-o", options)

    @property
    def pid(self) -> int:
        """The process id of the running server."""
        return int((self._folder / "data/postmaster.pid").read_text().split()[0])

    def remove_locks(self) -> None:
        """Removes the lock files that a killed server has left behind.

        Otherwise a new server would wait for the old process to be reaped, which may never happen.
        """
        (self._folder / "data/postmaster.pid").unlink()
        (self._folder / f".s.PGSQL.{self._port}.lock").unlink()

    def stop(self) -> None:
        if (self._folder / "data/postmaster.pid").exists():
            self._run("pg_ctl", "stop", "--mode=fast")

    def _run(self, program: str, *arguments: str) -> None:
        command = [str(Path(_INITDB or "").with_name(program)), "-D", "data", *arguments]
        subprocess.run(command, check=True, cwd=self._folder, user=_USER, stdout=subprocess.DEVNULL)

    def __exit__(self, *_: object) -> None:
        self.stop()
        shutil.rmtree(self._folder)
