"""Reads the values of a list of keys from a running Redis.

Sizes are queried first, so that an oversized value is not fetched and one round trip returns about
GROUP_BYTES.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from holdfast._shared.row_errors import RowError
from holdfast.keys import VALUE_BYTES_MAX

from holdfast_cli.files.expiry import now_ms
from holdfast_cli.files.redis.connections import Command, Connection
from holdfast_cli.files.redis.keys import FIELDS_EXPIRE, collection
from holdfast_cli.files.rows import TOO_LARGE

GROUP_BYTES: Final = 4 << 20
_ITEM_BYTES_MIN: Final = 3  # in JSON: two quotes and a comma
_UNKNOWN_ITEM_BYTES: Final = 16 << 10  # assumed where MEMORY USAGE is not allowed
_LENGTH: Final = {"hash": "HLEN", "list": "LLEN", "set": "SCARD", "zset": "ZCARD"}
_SCAN: Final = {"hash": "HSCAN", "set": "SSCAN", "zset": "ZSCAN"}
_NO_KEY: Final = -2  # the reply of PTTL and HPTTL for a missing key or field
_CHANGED: Final = "its type changed while it was read"


class Value(NamedTuple):
    """A key as fetched from the server. `content` corresponds to `RedisKey.value`.

    `kind` is "none" if the key is gone.
    """

    name: bytes
    kind: str
    content: Any = None
    expires_ms: int | None = None


class _Plan(NamedTuple):
    """The plan for fetching a key: its estimated `size` in bytes, and the `items` per reply."""

    name: bytes
    kind: str
    size: int
    items: int = 0


def read(server: Connection, names: list[bytes]) -> Iterator[Value]:
    """Fetches the named keys from Redis and yields their values in any order, or raises FileError."""
    group: list[_Plan] = []
    size = 0
    for plan in _plans(server, names):
        if isinstance(plan, Value):
            yield plan
            continue
        if group and size + plan.size > GROUP_BYTES:
            yield from _fetch(server, group)
            group, size = [], 0
        group.append(plan)
        size += plan.size
    if group:
        yield from _fetch(server, group)


def _pipeline(server: Connection, commands: list[Command]) -> list[Any]:
    return server.pipeline(commands) if commands else []


def _has_other_type(server: Connection, reply: Any) -> bool:
    """Returns whether the reply is WRONGTYPE. Raises FileError for any other error."""
    if isinstance(reply, Exception) and str(reply).startswith("WRONGTYPE"):
        return True
    server.unwrap(reply)
    return False


def _plans(server: Connection, names: list[bytes]) -> Iterator[_Plan | Value]:
    others = []
    for name, size in zip(names, _pipeline(server, [("STRLEN", name) for name in names]), strict=True):
        if _has_other_type(server, size):
            others.append(name)
        elif size > VALUE_BYTES_MAX:
            yield Value(name, "string", RowError(TOO_LARGE, f"this one has {size}"))
        else:
            yield _Plan(name, "string", size)
    stored = []
    for name, reply in zip(others, _pipeline(server, [("TYPE", name) for name in others]), strict=True):
        kind = server.unwrap(reply).decode(errors="replace")
        if kind in _LENGTH:
            stored.append((name, kind))
        else:
            yield Value(name, kind, RowError(_CHANGED) if kind == "string" else None)
    lengths = _pipeline(server, [(_LENGTH[kind], name) for name, kind in stored])
    usages = _pipeline(server, [("MEMORY", "USAGE", name) for name, _ in stored])
    for (name, kind), length, usage in zip(stored, lengths, usages, strict=True):
        if _has_other_type(server, length):
            yield Value(name, kind, RowError(_CHANGED))
            continue
        each = usage // max(length, 1) + 1 if isinstance(usage, int) else _UNKNOWN_ITEM_BYTES
        if length * _ITEM_BYTES_MIN > VALUE_BYTES_MAX or each > GROUP_BYTES:
            yield Value(name, kind, RowError(TOO_LARGE, f"this {kind} of length {length} has more"))
        else:
            yield _Plan(name, kind, each * length, GROUP_BYTES // each)


def _page(plan: _Plan, position: int) -> Command:
    if plan.kind == "string":
        return "GET", plan.name
    if plan.kind == "list":
        return "LRANGE", plan.name, position, position + plan.items - 1
    return _SCAN[plan.kind], plan.name, position, "COUNT", plan.items


def _fetch(server: Connection, group: list[_Plan]) -> Iterator[Value]:
    """Fetches the values of a group of keys, and then their times to live.

    In this order, a key that expires in between is not stored forever.
    """
    values = []
    for plan, reply in zip(group, server.pipeline([_page(plan, 0) for plan in group]), strict=True):
        try:
            values.append(Value(plan.name, plan.kind, _content(server, plan, reply)))
        except RowError as error:
            values.append(Value(plan.name, plan.kind, error))
    hashes = [value for value in values if value.kind == "hash" and isinstance(value.content, dict)]
    commands: list[Command] = [("PTTL", value.name) for value in values]
    commands += [("HPTTL", value.name, "FIELDS", len(value.content), *value.content) for value in hashes]
    requested_ms = now_ms()  # Relative times make Redis's clock irrelevant.
    replies = server.pipeline(commands)
    field_ttls = {value.name: reply for value, reply in zip(hashes, replies[len(values) :], strict=True)}
    for value, reply in zip(values, replies, strict=False):
        left_ms, content = server.unwrap(reply), value.content
        if value.kind == "hash" and isinstance(content, dict):
            content, left_ms = _lasting_fields(server, content, left_ms, field_ttls[value.name])
        if content is None or left_ms == _NO_KEY:
            yield Value(value.name, "none")
        else:
            yield Value(value.name, value.kind, content, None if left_ms < 0 else requested_ms + left_ms)


def _content(server: Connection, plan: _Plan, reply: Any) -> Any:
    """Returns a key's whole content, fetching the pages that follow `reply`.

    Returns None if the key is gone, and raises RowError if it is too large or has changed type.
    """
    items: dict[Any, Any] = {}  # SCAN may return an item twice
    size = 0
    while not _has_other_type(server, reply):
        if plan.kind == "string":
            return reply
        if plan.kind == "list":
            position = len(items) + len(reply) if len(reply) == plan.items else 0
            pairs: Any = enumerate(reply, len(items))
        else:
            position, flat = int(reply[0]), reply[1]
            pairs = (
                zip(flat, flat, strict=True)
                if plan.kind == "set"
                else zip(flat[::2], flat[1::2], strict=True)
            )
        for name, item in pairs:
            if name not in items:
                size += _ITEM_BYTES_MIN + (0 if plan.kind == "list" else len(name))
                size += len(item) if plan.kind in ("list", "hash") else 0
            items[name] = float(item) if plan.kind == "zset" else item
        if size > VALUE_BYTES_MAX:
            raise RowError(TOO_LARGE, f"this {plan.kind} has more")
        if not position:
            return collection(plan.kind, list(items.values()) if plan.kind == "list" else items) or None
        reply = server.pipeline([_page(plan, position)])[0]
    raise RowError(_CHANGED)


def _lasting_fields(
    server: Connection, fields: dict[bytes, bytes], left_ms: int, reply: Any
) -> tuple[Any, int]:
    """Returns a Redis hash's unexpired fields and their common time to live.

    A RowError replaces the fields if their times differ.
    """
    if left_ms == _NO_KEY or (isinstance(reply, Exception) and "unknown command" in str(reply).lower()):
        return fields, left_ms  # before Redis 7.4 and Valkey 9, fields do not expire
    if _has_other_type(server, reply):
        return RowError(_CHANGED), left_ms
    times = {name: ms for name, ms in zip(fields, reply, strict=False) if ms != _NO_KEY}
    ends = {min((ms for ms in (own, left_ms) if ms >= 0), default=-1) for own in times.values()}
    if len(ends) > 1:
        return RowError(FIELDS_EXPIRE, "a Holdfast key has only one time to live"), left_ms
    return {name: fields[name] for name in times}, ends.pop() if ends else _NO_KEY
