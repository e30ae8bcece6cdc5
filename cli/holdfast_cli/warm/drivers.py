"""Runs a query once and streams its rows, with the same Python values from each driver.

SQLAlchemy converts values only for columns that a program declares, so the differences are evened out here.
"""

from __future__ import annotations

import asyncio
import json
import re
import sqlite3
from collections.abc import Callable, Iterator
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final, NamedTuple
from uuid import UUID

from holdfast._shared.documents.columns import json_of

from holdfast_cli.commands import CommandError

FETCH_ROWS: Final = 200

# If a URL names no driver, the first of these that is installed is used.
_DRIVERS: Final = {
    "postgresql": {"psycopg": "psycopg", "psycopg2": "psycopg2", "pg8000": "pg8000", "asyncpg": "asyncpg"},
    "mysql": {"mysqldb": "MySQLdb", "pymysql": "pymysql"},
    "mariadb": {"mysqldb": "MySQLdb", "pymysql": "pymysql"},
}
# These databases commit some statements immediately, so they are made read-only. In the others, the
# transaction is rolled back.
_READ_ONLY: Final = {
    "sqlite": "PRAGMA query_only = ON",
    "mysql": "SET SESSION TRANSACTION READ ONLY",
    "mariadb": "SET SESSION TRANSACTION READ ONLY",
}
_POSTGRESQL_JSON: Final = (114, 3802)
_POSTGRESQL_CHAR: Final = 1042
_MYSQL_JSON: Final = 245


class Unreadable:
    """A placeholder for a value that Python cannot represent, such as the date `infinity`."""

    def __init__(self, why: str) -> None:
        self.why = why

    def __repr__(self) -> str:
        return f"<{self.why}>"


class Result(NamedTuple):
    """The result of a query.

    Attributes:
        is_json: For each column, whether its database type is JSON.
        is_padded: For each column, whether the database fills its text up with spaces, as for char(8).
        quoted: Spells a column's name for a query of this database.
    """

    names: list[str]
    is_json: list[bool]
    is_padded: list[bool]
    rows: Iterator[list[Any]]
    quoted: Callable[[str], str]


def engine_of(url: str, *, keeps_digits: bool = False) -> Any:
    """Creates a SQLAlchemy engine for the URL without connecting, or raises CommandError.

    With `keeps_digits`, long numbers in PostgreSQL's JSON become decimals. MySQL's JSON stores doubles.
    """
    scheme, _, rest = url.partition("://")
    scheme = {"postgres": "postgresql", "sqlite+aiosqlite": "sqlite"}.get(scheme, scheme)
    if drivers := _DRIVERS.get(scheme):
        installed = (name for name, module in drivers.items() if find_spec(module))
        scheme += "+" + next(installed, next(iter(drivers)))
    if scheme.startswith("sqlite") and "?" not in rest and rest[1:] and not Path(rest[1:]).exists():
        raise CommandError(f"there is no database at {rest[1:]}")  # SQLite would create it
    if re.match(r"[^/:]*:[^@]*@[^/?]*@", rest):  # the driver would name the rest as an unknown host
        raise CommandError("--database has an @ in its password: write it as %40")
    try:
        import sqlalchemy as sql  # an optional dependency

        address = sql.make_url(f"{scheme}://{rest}" if "://" in url else url)
        options: dict[str, Any] = {"poolclass": sql.NullPool}
        if keeps_digits and address.get_backend_name() == "postgresql":
            options["json_deserializer"] = json_of
        if not address.get_dialect().is_async:
            return sql.create_engine(address, **options)
        from sqlalchemy.ext.asyncio import create_async_engine

        return create_async_engine(address, **options)
    except ImportError as error:
        needs = "the extra `sql` of holdfast-cache, and the driver of the database, such as psycopg"
        raise CommandError(f"--database needs {needs}: {error}") from None
    except Exception:  # noqa: BLE001 - its message may show the password
        raise CommandError(
            "--database is not a URL such as postgresql://USER@HOST/NAME or sqlite:///FILE, or SQLAlchemy"
            " does not know its driver or an option in it"
        ) from None


def use_declared_types(engine: Any) -> None:
    """Makes SQLite return its BOOLEAN and JSON columns as other databases do, not as numbers and text."""
    import sqlalchemy as sql  # `engine_of` has checked that it is installed

    if engine.dialect.name != "sqlite":
        return
    sqlite3.converters.clear()  # the date converters fail on most formats
    for name in ("BOOL", "BOOLEAN"):
        sqlite3.register_converter(name, _guarded(_boolean, ValueError))
    sqlite3.register_converter("JSON", _guarded(json_of, ValueError))

    def detect_types(_dialect: Any, _record: Any, _arguments: Any, options: dict[str, Any]) -> None:
        options["detect_types"] = sqlite3.PARSE_DECLTYPES

    sql.event.listen(getattr(engine, "sync_engine", engine), "do_connect", detect_types)


def _boolean(stored: bytes) -> bool:
    if stored not in (b"0", b"1"):
        raise ValueError(f"a BOOLEAN must be 0 or 1, not {stored[:40]!r}")
    return stored == b"1"


def execute(engine: Any, query: str, consume: Callable[[Result], None], *, keeps_json_text: bool) -> None:
    """Runs a query, passes its result to `consume`, and closes the connection.

    The call blocks, and raises CommandError if the query fails.

    Args:
        engine: An engine from `engine_of`.
        query: A SELECT statement.
        consume: A function that reads the rows.
        keeps_json_text: Whether to leave JSON unparsed if the driver returns it as text.
    """

    def run_query(connection: Any) -> None:
        with _started(connection, query) as result:
            consume(_result(result, connection.dialect, keeps_json_text=keeps_json_text))

    async def run_query_async() -> None:
        async with engine.connect() as connection:
            await connection.run_sync(run_query)

    try:
        if engine.dialect.is_async:
            asyncio.run(run_query_async())
        else:
            with engine.connect() as connection:
                run_query(connection)
    except CommandError:
        raise
    except Exception as error:  # noqa: BLE001 - drivers raise more than the errors of the DB-API
        cause = str(getattr(error, "orig", None) or error).partition("\n")[0] or type(error).__name__
        raise CommandError(f"the database reports: {cause}") from None


def _started(connection: Any, query: str) -> Any:
    import sqlalchemy as sql  # `engine_of` has checked that it is installed

    dialect = connection.dialect
    if dialect.name in _READ_ONLY:
        connection.exec_driver_sql(_READ_ONLY[dialect.name])
    _survive_unreadable_values(dialect.driver, connection.connection.driver_connection)
    statement = sql.text(query.strip().rstrip(";").replace(":", r"\:"))
    return connection.execution_options(yield_per=FETCH_ROWS).execute(statement)


def _result(result: Any, dialect: Any, *, keeps_json_text: bool) -> Result:
    if not result.returns_rows:
        raise CommandError("--query must be a SELECT")
    database = dialect.name
    types = [column[1] for column in result.cursor.description]
    if database in ("mysql", "mariadb"):
        is_json = [kind == _MYSQL_JSON for kind in types]
        parsed = [] if keeps_json_text else [at for at in range(1, len(types)) if is_json[at]]
    else:
        is_json, parsed = [database == "postgresql" and kind in _POSTGRESQL_JSON for kind in types], []

    def values(row: Any) -> list[Any]:
        return [
            json.loads(value) if at in parsed and value else _plain(value) for at, value in enumerate(row)
        ]

    is_padded = [database == "postgresql" and kind == _POSTGRESQL_CHAR for kind in types]
    return Result(
        list(result.keys()), is_json, is_padded, map(values, result), dialect.identifier_preparer.quote
    )


def _plain(value: Any) -> Any:
    if isinstance(value, memoryview | bytearray):
        return bytes(value)
    if isinstance(value, UUID):  # asyncpg has a subclass
        return UUID(int=value.int)
    return [_plain(item) for item in value] if isinstance(value, list) else value


def _survive_unreadable_values(driver: str, connection: Any) -> None:
    """Makes the driver return `Unreadable` for a bad value instead of failing the whole query."""
    if driver == "pysqlite":
        connection.text_factory = _guarded(bytes.decode, UnicodeError)
    elif driver == "psycopg":
        from psycopg import DataError, pq

        for name in ("date", "time", "timetz", "timestamp", "timestamptz", "interval"):
            adapters = connection.adapters
            loader = adapters.get_loader(adapters.types[name].oid, pq.Format.TEXT)
            adapters.register_loader(name, _guarded_loader(loader, DataError))
    elif driver == "psycopg2":
        from psycopg2 import extensions

        for name in ("PYDATE", "PYDATETIME", "PYDATETIMETZ", "PYINTERVAL"):
            caster = getattr(extensions, name)
            guarded = _guarded(caster, (ValueError, OverflowError))
            extensions.register_type(extensions.new_type(caster.values, name, guarded), connection)


def _guarded_loader(loader: Any, error: type[Exception]) -> type:
    from psycopg.adapt import Loader

    class Guarded(Loader):
        def __init__(self, *arguments: Any) -> None:
            super().__init__(*arguments)
            self._load = _guarded(loader(*arguments).load, error)

        def load(self, data: Any) -> Any:
            return self._load(data)

    return Guarded


def _guarded(convert: Callable[..., Any], errors: Any) -> Callable[..., Any]:
    def guarded(*arguments: Any) -> Any:
        try:
            return convert(*arguments)
        except errors as error:
            return Unreadable(str(error))

    return guarded
