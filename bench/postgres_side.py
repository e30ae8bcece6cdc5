"""Runs PostgreSQL with Holdfast's durability: a primary and two standbys, one of which must sync each commit.

Only the primary is called. It does not ask a quorum before a read, and no standby would replace it.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path

from holdfast_chaos.cluster.layout import free_ports

from bench import go_driver
from bench.driving import Driver
from bench.go_driver import GoLoad, PeerAbsentError
from bench.processes import children
from examples.settings_service.postgres import _INITDB, _USER, IS_INSTALLED
from tests.integration.process_cluster import eventually

NAME = "PostgreSQL"
ABSENT = "PostgreSQL is not installed: apt-get install postgresql"
STANDBYS = 2
RECOVERY_S = 600
INITDB_FLAGS = ("--no-sync", "--auth=trust", "--username=bench", "--encoding=UTF8", "--no-locale")
LOOPBACK = {"listen_addresses": "127.0.0.1", "unix_socket_directories": ""}
REPLICATED = {
    "synchronous_standby_names": "ANY 1 (*)",
    # The data stays in memory, as ours does, and checkpoints are rare.
    "shared_buffers": "2GB",
    "max_wal_size": "8GB",
    # The servers are frozen outside their turns, and must not give each other up.
    "wal_sender_timeout": "0",
    "wal_receiver_timeout": "0",
}


def program(name: str) -> str:
    """Returns the path of one of PostgreSQL's programs."""
    return str(Path(_INITDB).with_name(name)) if _INITDB else name


class Postgres:
    """A running primary and its standbys."""

    settle_s = 0.0

    def __init__(self, port: int) -> None:
        self.port, self.address = port, f"127.0.0.1:{port}"
        self.pids: dict[str, int] = {}
        """The main process of each server. Its children do the work."""

    def url(self, database: str = "postgres", scheme: str = "postgresql") -> str:
        return f"{scheme}://bench@{self.address}/{database}"

    def sql(self, statement: str, database: str = "postgres") -> list[str]:
        """Runs a statement with psql, and returns its rows, with `|` between the columns."""
        words = [program("psql"), "--no-psqlrc", "-Atc", statement, self.url(database)]
        return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()

    def is_ready(self) -> bool:
        return not subprocess.run([program("pg_isready"), "-qd", self.url()], check=False).returncode

    def has_standbys(self) -> bool:
        return self.sql("SELECT sync_state FROM pg_stat_replication") == ["quorum"] * STANDBYS

    def processes(self) -> list[int]:
        return [pid for server in self.pids.values() for pid in (server, *children(server))]

    def terms(self) -> dict[str, float]:
        """Returns no terms, because PostgreSQL has no elections."""
        return {}

    def driven(self, load: GoLoad, warmup: float, *, fill: bool) -> AbstractContextManager[Driver]:
        """Starts goload."""
        return go_driver.driven(load, [self.address], self.pids, with_children=True, warmup=warmup, fill=fill)


def _create(folder: Path, name: str, *flags: str) -> None:
    words = [program(name), "--pgdata", str(folder), *flags]
    done = subprocess.run(words, check=False, user=_USER, cwd="/", capture_output=True, text=True)
    if done.returncode:
        hint = f" The user {_USER} must be able to reach the --folder." if _USER else ""
        raise RuntimeError(f"{name} failed: {done.stderr.strip()}.{hint}")


@contextmanager
def _server(folder: Path, port: int, settings: Mapping[str, str] = REPLICATED) -> Iterator[int]:
    words = [program("postgres"), "-D", str(folder), "-p", str(port)]
    words += [f"--{name}={value}" for name, value in (LOOPBACK | settings).items()]
    with folder.with_suffix(".log").open("wb") as log:
        server = subprocess.Popen(
            words, user=_USER, cwd="/", stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
    try:
        yield server.pid
    finally:
        for pid in children(server.pid):  # those that began in a turn are still frozen
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
        server.send_signal(signal.SIGQUIT)  # SIGKILL would leave the shared memory behind
        server.wait(timeout=30)


def _hand_over(home: Path) -> None:
    """Gives `home` to the servers' user, because they do not run as root, and lets it pass the parent."""
    if _USER:
        shutil.chown(home, _USER)
        home.parent.chmod(0o711)


@contextmanager
def alone(home: Path, postgres: Postgres) -> Iterator[None]:
    """Runs one server with default settings, on the data that an earlier call has left in `home`."""
    folder = home / "primary"
    if not folder.exists():
        home.mkdir(exist_ok=True)
        _hand_over(home)
        _create(folder, "initdb", *INITDB_FLAGS)
    with _server(folder, postgres.port, {}) as postgres.pids["primary"]:
        eventually(postgres.is_ready, f"PostgreSQL answers; see the log in {home}", RECOVERY_S)
        yield


@contextmanager
def running(home: Path) -> Iterator[Postgres]:
    """Runs fresh servers, and stops them at the end. Raises PeerAbsentError."""
    if not IS_INSTALLED:
        raise PeerAbsentError(ABSENT)
    _hand_over(home)
    first, *others = free_ports(1 + STANDBYS)
    postgres = Postgres(first)
    with ExitStack() as stack:
        _create(home / "primary", "initdb", *INITDB_FLAGS)
        postgres.pids["primary"] = stack.enter_context(_server(home / "primary", first))
        eventually(postgres.is_ready, "PostgreSQL answers")
        for number, port in enumerate(others, 1):
            folder = home / f"standby-{number}"
            flags = ("--no-sync", "--write-recovery-conf", "--checkpoint=fast", "--dbname", postgres.url())
            _create(folder, "pg_basebackup", *flags)
            postgres.pids[folder.name] = stack.enter_context(_server(folder, port))
        eventually(postgres.has_standbys, "both standbys count for the quorum")
        os.sync()
        yield postgres
