"""Connects a job to PostgreSQL or SQLite, and makes the blocking calls of that connection in threads."""

from __future__ import annotations

import asyncio
import os
import re
import socket
import sqlite3
from collections.abc import Callable
from typing import Any, Final, Protocol

import sqlalchemy as sql
from holdfast._shared.logged_errors import ExplainedError
from holdfast._shared.threads import in_new_thread

from holdfast_worker.database_urls import url_of

SILENCE_S: Final = 30.0
"""The timeout of one transaction.

The database's own limits are shorter, so this ends only calls that get no response.
"""
ENDING_S: Final = 6.0
"""How long a call that was interrupted is waited for."""
_CONNECTING: Final = {"connect_timeout": "10", "tcp_user_timeout": "20000", "keepalives_idle": "10"}

# The SQLSTATEs of connections, logins, transactions, resources, privileges and missing objects.
_HARMLESS_STATES: Final = ("08", "25", "28", "3D", "3F", "40", "425", "427", "42P", "53", "55", "57", "58")
# SQLite has one code for these faults of the schema, and for errors of functions, which may quote a row.
_SQLITE_SCHEMA_FAULT: Final = re.compile(
    r"no such |table .* has no column |foreign key mismatch|ON CONFLICT clause|cannot modify "
)


class Unusable(ExplainedError):
    """The database or the table cannot be used at the moment. The message gives the cause."""


def database_failure(what: str, cause: str, error: Any) -> Unusable:
    """Returns the error for a driver's `error`, which `cause` describes.

    If the database may have quoted a row, the log gets only the error's type and code.
    """
    error = getattr(error, "orig", error)
    if isinstance(error, sqlite3.Error):
        code = getattr(error, "sqlite_errorname", "")  # the driver's own errors have none
        may_quote = code in ("", "SQLITE_ERROR") or code.startswith("SQLITE_CONSTRAINT")
        is_harmless = not may_quote or bool(_SQLITE_SCHEMA_FAULT.match(cause))
    elif code := error.sqlstate or "":
        # An error has a context if it comes from a parameter or a function, which may raise any code.
        is_harmless = code.startswith(_HARMLESS_STATES) and not error.diag.context
    else:
        is_harmless = type(error).__name__ in ("OperationalError", "ConnectionTimeout")
    logged = cause if is_harmless else f"{type(error).__name__} {code}".rstrip()
    return Unusable(f"{what}: {cause}", logged=f"{what}: {logged}")


def supported_url(text: str, feature: str) -> sql.URL:
    """Parses the URL of PostgreSQL or SQLite, or raises Unusable."""
    try:
        url = url_of(text)
    except ValueError as flaw:
        raise Unusable(f"the destination cannot be used: {flaw}") from None
    if "@" in (url.host or ""):  # the driver would show the rest of the password as an unknown host
        raise Unusable("the destination's URL has an @ in its password: write it as %40")
    if (backend := url.get_backend_name()) not in ("sqlite", "postgresql", "postgres"):
        raise Unusable(
            f"{feature} does not support {backend}; use postgresql://USER@HOST/NAME or sqlite:///FILE"
        )
    return url


def postgresql_engine(url: sql.URL) -> sql.Engine:
    """Returns an engine that prepares nothing, so that a pooler may be in between. Raises Unusable."""
    # Host lists are passed as arguments, because SQLAlchemy would parse them by its own rules.
    hosts = {name: url.query[name] for name in ("host", "port") if "," in url.query.get(name, "")}
    url = url.difference_update_query(hosts)
    url = url.set(drivername="postgresql+psycopg", query={**_CONNECTING, **url.query})
    options = {"prepare_threshold": None, "client_encoding": "utf8", **hosts}
    try:
        return sql.create_engine(url, poolclass=sql.NullPool, connect_args=options)
    except ImportError:
        raise Unusable("the worker has no driver for PostgreSQL: pip install 'psycopg[binary]'") from None


def interrupt(driver: Any) -> None:
    """Interrupts a call of the driver's connection that is blocking another thread."""
    if hasattr(driver, "interrupt"):  # SQLite
        driver.interrupt()
    else:
        with socket.socket(fileno=os.dup(driver.fileno())) as channel:
            channel.shutdown(socket.SHUT_RDWR)


class Connected(Protocol):
    def interrupt(self) -> None: ...
    def close(self) -> None: ...


class Calls:
    """Runs the methods of an object that has one connection, one at a time."""

    def __init__(self, connected: Connected) -> None:
        self._connected = connected
        self._running: asyncio.Future[Any] | None = None

    async def call[T](self, function: Callable[[], T]) -> T:
        """Runs the function in a thread. Raises Unusable if it takes too long."""
        self._running = running = asyncio.ensure_future(in_new_thread(function))
        if not (await asyncio.wait([running], timeout=SILENCE_S))[0]:
            raise Unusable(f"the database has not answered for {SILENCE_S:g} s")
        return running.result()

    async def close(self) -> None:
        """Interrupts any running call, and then closes the connection."""
        running = self._running
        if running is None:
            return
        if not running.done():
            self._connected.interrupt()
        running.add_done_callback(self._disconnect)
        await asyncio.wait([running], timeout=ENDING_S)

    def _disconnect(self, ended: asyncio.Future[Any]) -> None:
        if not ended.cancelled():  # or its thread may still use the connection
            ended.exception()  # the job's next attempt discovers the call's outcome
            self._connected.close()
