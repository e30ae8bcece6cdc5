"""The rows of a query, in pages by their first column. No transaction stays open between two pages."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from holdfast._shared.threads import Threads

from holdfast_cli.commands import CommandError
from holdfast_cli.files.rows import BadRow, Row
from holdfast_cli.warm.sources import Pages

PAGE_S: Final = 60.0


def _engine(url: str) -> Any:
    file = url.removeprefix("sqlite:///")
    if file != url and "?" not in file and not Path(file).exists():  # SQLite would create it
        raise CommandError(f"there is no database at {file}")
    if re.match(r"[^/]*//[^/:]*:[^@]*@[^/?]*@", url):  # the driver would name the rest as an unknown host
        raise CommandError("--database has an @ in its password: write it as %40")
    try:
        import sqlalchemy as sql  # an extra

        return sql.create_engine(_with_driver(url), poolclass=sql.QueuePool, pool_pre_ping=True)
    except ImportError as problem:
        needs = "the extra `sql` of holdfast-cache, and the driver of the database, such as psycopg"
        raise CommandError(f"--database needs {needs}: {problem}") from None
    except Exception:  # noqa: BLE001 - its message may show the password
        raise CommandError(
            "--database is no URL such as postgresql://USER@HOST/NAME or sqlite:///FILE, or its driver is"
            " unknown or for asyncio"
        ) from None


async def pages(url: str, query: str, prefix: bytes, size: int, after: Any, serializer: str | None) -> Pages:
    """The position is the last key. Raises CommandError."""
    engine = _engine(url)
    import sqlalchemy as sql  # `_engine` has found it

    inner = sql.text(query.strip().rstrip(";").replace(":", r"\:") + "\n").columns().subquery("warmed")
    everything, threads = sql.select(sql.text("*")).select_from(inner), Threads()

    def execute(statement: Any) -> tuple[list[str], Sequence[Any]]:
        with engine.connect() as connection:
            result = connection.execute(statement)
            return list(result.keys()), result.all()

    async def ask(statement: Any) -> Any:
        return await asyncio.wait_for(threads.call(partial(execute, statement)), PAGE_S)

    try:
        names, _ = await ask(everything.limit(0))
        if len(set(names)) < max(2, len(names)):
            raise CommandError(
                f"--query needs a key and more columns, each with its own name; it has {names}"
            )
        key: Any = sql.column(names[0])
        if after is None and (await ask(everything.where(key.is_(None)).limit(1)))[1]:
            yield [BadRow(0, f"the rows whose {names[0]} is NULL", "no key")], None
        while True:
            bound = sql.bindparam(
                "after", bytes(after) if isinstance(after, list) else after, sql.types.NullType()
            )
            rest = everything.where(key.is_not(None) if after is None else key > bound).order_by(key)
            _, found = await ask(rest.limit(size))
            if not found:
                return
            after = found[-1][0]
            if isinstance(after, str):  # to the database, "a" and "A" may be equal
                _, equal = await ask(
                    everything.where(key == sql.bindparam("last", after, sql.types.NullType())).limit(10_000)
                )
                found = [*found, *(row for row in equal if row not in found)]
            after = (
                list(after)
                if isinstance(after, bytes)
                else after
                if isinstance(after, int | float)
                else str(after)
            )
            yield [_row(names, values, prefix, serializer) for values in found], after
    except TimeoutError:
        raise CommandError(f"the database did not answer within {PAGE_S:g} s") from None
    except sql.exc.SQLAlchemyError as problem:
        raise CommandError(
            f"the database says: {getattr(problem, 'orig', problem)}".partition("\n")[0]
        ) from None
    finally:
        engine.dispose()


def _with_driver(url: str) -> str:
    scheme, _, rest = url.partition("://")
    return f"postgresql+psycopg://{rest}" if scheme in {"postgres", "postgresql"} else url


def _row(names: list[str], values: Sequence[Any], prefix: bytes, serializer: str | None) -> Row | BadRow:
    key = values[0] if isinstance(values[0], bytes) else str(values[0]).encode()
    value = values[1] if names[1:] == ["value"] else dict(zip(names, values, strict=True))
    if value is None:
        return BadRow(0, f"row {key!r}: its value is NULL", "no value")
    if isinstance(value, str) and serializer is None:
        raise CommandError(
            f"row {key!r}: the value is text. Give `--serializer text` to store it as it is (for TEXT, or"
            " if it is JSON already), or `--serializer json` to store it as a JSON string"
        )
    try:
        if not isinstance(value, bytes if serializer == "json" else str | bytes):
            value = json.dumps(value, separators=(",", ":"), allow_nan=False)
    except TypeError as problem:
        raise CommandError(f"row {key!r}: {problem}; cast that column to text in --query") from None
    except ValueError as problem:
        return BadRow(0, f"row {key!r}: {problem}", "not JSON")
    return Row(0, prefix + key, value.encode() if isinstance(value, str) else value, None)
