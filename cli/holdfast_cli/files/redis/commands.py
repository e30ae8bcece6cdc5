"""Reads dumps that consist of commands, in the Redis protocol (RESP) or as text.

All commands are replayed in memory before any key is yielded, because one key's commands need not be
adjacent: redis-dump-go writes with several workers. A file with an unknown command is refused, because that
command might change any key.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator
from typing import Any, BinaryIO, Final

from holdfast._shared.row_errors import RowError

from holdfast_cli.files.errors import FileError
from holdfast_cli.files.expiry import deadline_ms
from holdfast_cli.files.redis.keys import ADVICE, RedisKey, collection

BYTES_MAX: Final = 1 << 30

RESP_BEGINS: Final = re.compile(rb"(#TS:\d+\r\n)?\*\d+\r\n\$")
TEXT_BEGINS: Final = re.compile(
    rb"(\xef\xbb\xbf)?\s*(SELECT +\d+\s*\n|DEL +(\S+|'.*')\s*\n(HMSET|RPUSH|SADD|ZADD) "
    rb"|(SET|P?SETEX|HM?SET|RPUSH|SADD|ZADD) +('[^'\n]*'|\"[^\"\n]*\"|[^\s,;|]+) +\S)"
)
# Single quotes as redis-dump for Node.js writes them, double quotes as redis-cli reads them.
_WORD: Final = re.compile(
    rb"""[ \t]*(?:'((?:[^'\\]++|\\.)*+)'|"((?:[^"\\\n]++|\\.)*+)"|([^\s'"]\S*+))(?=\s|\Z)""", re.DOTALL
)
_LINE_END: Final = re.compile(rb"[ \t]*(?:\r?\n|\Z)")
_ESCAPES: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}

# Maps each expiry command, or option of SET, to its unit in milliseconds and whether its time is relative.
_TIMES: Final = {
    "EXPIRE": (1000, True), "PEXPIRE": (1, True), "EXPIREAT": (1000, False), "PEXPIREAT": (1, False),
    "EX": (1000, True), "PX": (1, True), "EXAT": (1000, False), "PXAT": (1, False),
    "SETEX": (1000, True), "PSETEX": (1, True),
}  # fmt: skip
_COLLECTIONS: Final = {"HSET": "hash", "HMSET": "hash", "RPUSH": "list", "SADD": "set", "ZADD": "zset"}
_NOT_STORED: Final = {
    "XADD": "stream", "XSETID": "stream", "XCLAIM": "stream", "RESTORE": "serialized value (RESTORE)",
    "HPEXPIREAT": "hash whose fields expire",
}  # fmt: skip
_WITHOUT_EFFECT: Final = ("MULTI", "EXEC", "FUNCTION", "XGROUP")

Command = tuple[int, list[bytes]]


def read(content: BinaryIO, ttls_from: str | None) -> Iterator[RedisKey]:
    """Replays the whole file and returns the resulting keys, or raises FileError."""
    data = bytearray()
    while block := content.read(1 << 20):
        data += block
        if len(data) > BYTES_MAX:
            raise FileError(f"a file of Redis commands may have at most {BYTES_MAX >> 30} GiB: {ADVICE}")
    is_resp = RESP_BEGINS.match(data)
    keys = _Replay(ttls_from).run((_parse_resp if is_resp else _parse_text)(bytes(data)))
    return (key._replace(value=collection(key.kind, key.value), is_from_text=not is_resp) for key in keys)


def _parse_resp(data: bytes) -> Iterator[Command]:
    array, bulk = re.compile(rb"(?:#.*\n|\r?\n)*+(?:\*(\d{1,9})\r\n|\Z)"), re.compile(rb"\$(\d{1,10})\r\n")
    at, line = 0, 1
    while (head := array.match(data, at)) and head[1]:
        start, at = at, head.end()
        words: list[bytes] = []
        while len(words) < int(head[1]) and (size := bulk.match(data, at)):
            at = size.end() + int(size[1])
            if data[at : at + 2] != b"\r\n":
                break
            words.append(data[size.end() : at])
            at += 2
        if len(words) < max(1, int(head[1])):
            break
        yield line, words
        line += data.count(b"\n", start, at)
    if not head or head[1]:
        raise FileError(f"line {line}: this Redis command is cut off or damaged")


def _parse_text(data: bytes) -> Iterator[Command]:
    at, line = 3 * data.startswith(b"\xef\xbb\xbf"), 1
    while at < len(data):
        start, words = at, []
        while word := _WORD.match(data, at):
            single, double, bare = word.groups()
            if single is not None:
                words.append(re.sub(rb"\\(['\\])", rb"\1", single))
            elif double is not None:
                words.append(re.sub(rb"\\(x[\da-fA-F]{2}|.)", _escaped, double))
            else:
                words.append(bare)
            at = word.end()
        if not (end := _LINE_END.match(data, at)):
            raise FileError(f"line {line}: the quotes of this Redis command do not match: {ADVICE}")
        if words:
            yield line, words
        at = end.end()
        line += data.count(b"\n", start, at)


def _escaped(match: re.Match[bytes]) -> bytes:
    sign = match[1]
    return bytes([int(sign[1:], 16)]) if len(sign) > 1 else _ESCAPES.get(sign, sign)


class _Replay:
    """Replays Redis commands in memory to compute the resulting keys."""

    def __init__(self, ttls_from: str | None) -> None:
        self._ttls_from = ttls_from
        self._keys: dict[tuple[int, bytes], RedisKey] = {}
        self._db = self._line = 0

    def run(self, commands: Iterable[Command]) -> Iterable[RedisKey]:
        for self._line, words in commands:
            try:
                self._apply(words[0].decode().upper(), words[1:])
            except RowError as error:
                raise FileError(f"line {self._line}: {error}") from None
            except ValueError, LookupError:
                shown = b" ".join(words[:4])[:80]
                raise FileError(
                    f"line {self._line}: {shown!r} is not a command that belongs in a Redis dump: {ADVICE}"
                ) from None
        return self._keys.values()

    def _apply(self, command: str, words: list[bytes]) -> None:  # noqa: C901 - a case for each command
        match command, words:
            case "SELECT", [db]:
                self._db = int(db)
            case "SET", [name, value]:
                self._put(name, "string", value)
            case "SET", [name, value, unit, amount]:
                self._put(name, "string", value, self._expiry(unit.decode().upper(), amount))
            case (("SETEX" | "PSETEX"), [name, amount, value]):
                self._put(name, "string", value, self._expiry(command, amount))
            case (("EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT"), [name, amount]):
                if key := self._keys.get((self._db, name)):
                    self._keys[self._db, name] = key._replace(expires_ms=self._expiry(command, amount))
            case (("DEL" | "UNLINK"), [_, *_]):
                for name in words:
                    self._keys.pop((self._db, name), None)
            case _, [name, *items] if command in _COLLECTIONS and items:
                self._extend(name, _COLLECTIONS[command], items)
            case _, [name, *_] if command in _NOT_STORED:
                self._put(name, _NOT_STORED[command], None)
            case _ if command not in _WITHOUT_EFFECT:
                raise ValueError(command)

    def _expiry(self, command: str, amount: bytes) -> int:
        unit_ms, is_relative = _TIMES[command]
        time_ms = int(amount) * unit_ms
        return deadline_ms(time_ms, self._ttls_from) if is_relative else time_ms

    def _put(self, name: bytes, kind: str, value: Any, expires_ms: int | None = None) -> RedisKey:
        key = self._keys[self._db, name] = RedisKey(self._line, self._db, name, kind, value, expires_ms)
        return key

    def _extend(self, name: bytes, kind: str, items: list[bytes]) -> None:
        empty: Any = [] if kind == "list" else set() if kind == "set" else {}
        key = self._keys.get((self._db, name)) or self._put(name, kind, empty)
        if key.value is None:
            return
        if key.kind != kind:
            raise ValueError(kind)
        if kind == "list":
            key.value.extend(items)
        elif kind == "set":
            key.value.update(items)
        elif kind == "hash":
            key.value.update(zip(items[::2], items[1::2], strict=True))
        else:
            key.value.update(zip(items[1::2], map(_score, items[::2]), strict=True))


def _score(text: bytes) -> float:
    if math.isnan(score := float(text)):
        raise ValueError(text)
    return score
