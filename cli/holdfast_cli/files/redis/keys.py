"""Converts Redis keys to rows with their remaining time to live. Collections become JSON.

Invariant: every key of the chosen database yields a `Row`, a `BadRow` or the warning EXPIRED.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from holdfast._shared.row_errors import RowError

from holdfast_cli.files.expiry import EXPIRED, now_ms
from holdfast_cli.files.rows import BadRow, Number, Row, WarningCallback, check_sizes, json_text, ttl_ms_of

FIELDS_EXPIRE: Final = "fields of the hash expire on their own"
FROM_SERVER: Final = "read the running server with `holdfast load redis://HOST:PORT -n NAMESPACE`"
ADVICE: Final = f"load a snapshot, as `redis-cli --rdb dump.rdb` writes it, or {FROM_SERVER}"
_REPLACEMENT: Final = "\ufffd".encode()
STORED_TYPES: Final = ("string", "hash", "list", "set", "zset")


class RedisKey(NamedTuple):
    """One key of a dump.

    Attributes:
        line: The line where the key begins or, in a snapshot, its ordinal number.
        db: The number of its database.
        name: The key itself.
        kind: Its Redis type.
        value: The bytes of a string, or a JSON-like structure whose text may be bytes, or a RowError that
            says why there is no value.
        expires_ms: The expiry in ms since 1970, or None if the key never expires.
        is_from_text: Whether the tool wrote text, and so may have replaced undecodable bytes.
    """

    line: int
    db: int
    name: bytes
    kind: str
    value: Any
    expires_ms: int | None
    is_from_text: bool = False


def rows(keys: Iterable[RedisKey | BadRow], db: int | None, warn: WarningCallback) -> Iterator[Row | BadRow]:
    """Converts the keys of one Redis database to rows, and yields them.

    If `db` is None, the first key's database is used, and keys in other databases are bad rows.
    """
    first = db
    for key in keys:
        if isinstance(key, BadRow):
            yield key
            continue
        first = key.db if first is None else first
        if db is not None and key.db != db:
            continue
        left_ms = None if key.expires_ms is None else key.expires_ms - now_ms()
        if left_ms is not None and left_ms <= 0:
            warn(key.line, EXPIRED, f"{key.name[:80]!r}: {EXPIRED}")
            continue
        try:
            yield _row(key, first, left_ms)
        except RowError as error:
            yield BadRow(key.line, f"{key.name[:80]!r}: {error}", error.cause)


def _row(key: RedisKey, db: int, left_ms: int | None) -> Row:
    if key.db != db:
        raise RowError(
            f"it is in Redis database {key.db}, not in {db}",
            "load each database into its own namespace, with --redis-db",
        )
    value = _value(key)
    check_sizes(key.name, value)
    if key.is_from_text and _REPLACEMENT in key.name + value:
        raise RowError("the tool has replaced binary data by U+FFFD", ADVICE)
    ttl_ms = None if left_ms is None else ttl_ms_of(str(left_ms))
    return Row(key.line, key.name, value, ttl_ms, key.expires_ms)


def _value(key: RedisKey) -> bytes:
    if isinstance(key.value, RowError):
        raise key.value
    if key.kind not in STORED_TYPES:
        raise RowError(f"a {key.kind} is not stored", "only strings, hashes, lists, sets and sorted sets are")
    if isinstance(key.value, bytes):
        return key.value
    try:
        return json_text(_as_text(key.value)).encode()
    except UnicodeError:
        raise RowError(f"the {key.kind} has binary data, which JSON cannot hold") from None
    except RecursionError:
        raise RowError("not JSON: too many levels") from None


def _as_text(value: Any) -> Any:
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, float):  # a score; JSON has no number for infinity
        return str(value) if abs(value) == float("inf") else Number(value)
    if isinstance(value, list | tuple):
        return [_as_text(item) for item in value]
    if type(value) is dict:
        return {_as_text(name): _as_text(item) for name, item in value.items()}
    return value


def collection(kind: str, content: Any) -> Any:
    """Sorts a set by member and a sorted set by score, and returns other content unchanged."""
    if kind == "zset":
        return sorted(content.items(), key=lambda pair: (pair[1], pair[0]))
    return sorted(content) if kind == "set" else content
