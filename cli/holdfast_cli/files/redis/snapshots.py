"""Reads dump.rdb with rdb-py, which follows the many encodings of Redis's versions.

The library needs a path, leaves out streams and values of modules, and leaves the checksum to us.
"""

from __future__ import annotations

import gzip
import re
import shutil
import struct
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, BinaryIO, Final

from holdfast._shared.row_errors import RowError

from holdfast_cli.files.errors import FileError
from holdfast_cli.files.redis import checksums, expiring_fields
from holdfast_cli.files.redis.keys import ADVICE, FIELDS_EXPIRE, FROM_SERVER, RedisKey, collection

BEGINS: Final = re.compile(rb"REDIS\d{4}|VALKEY\d{3}")
# The library returns the rest of the file as the checksum, and `redis-cli --rdb -` appends a marker.
_END: Final = re.compile(rb".{0,8}([0-9a-f]{40})?\s*", re.DOTALL)


def read(content: BinaryIO) -> Iterator[RedisKey]:
    """Copies and checks the whole snapshot, then returns its keys. Raises FileError if that fails."""
    try:
        from rdb import RdbDecoder  # an optional dependency
    except ImportError:
        raise FileError("a Redis snapshot needs the extra `redis`: pip install rdb-py") from None
    try:
        with tempfile.TemporaryDirectory(prefix="holdfast-", ignore_cleanup_errors=True) as folder:
            path = Path(folder, "dump.rdb")
            with path.open("wb") as copy:
                shutil.copyfileobj(content, copy)
            missing = _check(RdbDecoder, path)
            items = RdbDecoder(path)  # it keeps the file open
            is_new = items.version >= expiring_fields.FIRST_FORMAT
            return _keys(items, missing, expiring_fields.names(path) if is_new else set())
    except gzip.BadGzipFile:
        raise  # `content` reports this error
    except OSError as error:
        raise FileError(f"cannot copy the snapshot to {tempfile.gettempdir()} (TMPDIR): {error}") from None


def _check(decoder: Callable[[Path], Iterator[Any]], path: Path) -> dict[int, int]:
    """Validates a Redis snapshot, and returns how many keys rdb-py skips in each database."""
    missing: dict[int, int] = {}
    db = 0
    try:
        for item in decoder(path):
            if item["type"] == "select_db":
                db = item["db"]
            elif item["type"] == "resize_db":
                missing[db] = min(item["db_size"], path.stat().st_size)
            elif "expiry" in item:
                missing[db] = missing.get(db, 0) - 1
            elif item["type"] == "checksum" and _END.fullmatch(item["checksum"]):
                checksums.verify(path, item["checksum"])
                return missing
    except (ValueError, LookupError, struct.error) as error:
        raise FileError(
            f"the Redis snapshot is cut off, damaged or too new ({error}): {FROM_SERVER}"
        ) from None
    raise FileError(f"something follows the snapshot, as in an append-only file or joined files: {ADVICE}")


def _keys(items: Iterator[Any], missing: dict[int, int], expiring: set[bytes]) -> Iterator[RedisKey]:
    db = number = 0
    for item in items:
        if item["type"] == "select_db":
            db = item["db"]
            for _ in range(missing.get(db, 0)):
                number += 1
                yield RedisKey(number, db, b"?", "stream or value of a module", None, None)
        elif "expiry" in item:
            number += 1
            kind, content = item["type"], item.get("value", item.get("values", item.get("members")))
            if kind == "sorted_set":
                kind, content = "zset", {member: score for score, member in content}
            elif kind == "hash" and item["key"] in expiring:
                content = RowError(FIELDS_EXPIRE, f"a snapshot would bring expired ones back; {FROM_SERVER}")
            yield RedisKey(number, db, item["key"], kind, collection(kind, content), item["expiry"])
