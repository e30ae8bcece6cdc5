"""Checks keys, values, TTLs, ranges and transactions before anything is sent.

Invariant: a value that passes is inside the bounds documented in the protos, so a typing mistake costs no
round trip. The node checks again, and its answer counts.

Encoding is in `wire.py`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import Final

from holdfast._shared.protocol.argument_types import invalid, octets, real, text, whole, wrong_type
from holdfast.keys import KEY_BYTES_MAX, LOWEST_KEY, NAMESPACE, VALUE_BYTES_MAX, KeyRange
from holdfast.types import Level, WatchPoint

TTL_MS_MIN: Final = 10
TTL_MS_MAX: Final = 315_360_000_000  # 10 years
BOUND_MS_MAX: Final = 3_600_000
TIMEOUT_S_MAX: Final = 600.0  # a write's not_after is at most 10 minutes ahead
SCAN_LIMIT_MAX: Final = 1000
TXN_COMPARES_MAX: Final = 128
TXN_OPERATIONS_MAX: Final = 128  # steps of `then` and `otherwise` together
TXN_BYTES_MAX: Final = (1 << 20) - 9  # a node also counts sequence and not_after: at least 9 bytes
INT64_MIN: Final = -(2**63)
INT64_MAX: Final = 2**63 - 1
REVISION_MAX: Final = 2**64 - 1
_TTL_BOUNDS: Final = f"a time to live must be {TTL_MS_MIN} ms to 10 years ({TTL_MS_MAX} ms)"


def key_bytes(key: str | bytes, field: str = "key") -> bytes:
    """Converts a key to bytes (str: UTF-8) and checks its length."""
    raw = key.encode() if type(key) is str and key.isascii() else octets(key, field)
    if not 1 <= len(raw) <= KEY_BYTES_MAX:
        raise invalid(field, f"a key must have 1..{KEY_BYTES_MAX} bytes, this one has {len(raw)}")
    return raw


def value_bytes(value: str | bytes, field: str = "value") -> bytes:
    """Converts a value to bytes (str: UTF-8) and checks its length."""
    raw = value.encode() if type(value) is str and value.isascii() else octets(value, field)
    if len(raw) > VALUE_BYTES_MAX:
        raise invalid(field, f"a value must have at most {VALUE_BYTES_MAX} bytes, this one has {len(raw)}")
    return raw


def ttl_in_ms(ttl_ms: int | None, ttl: float | timedelta | None, field: str = "ttl_ms") -> int:
    """Validates a TTL given in ms, in seconds or as a timedelta, and returns it in ms.

    A result of 0 means that the key does not expire.
    """
    if ttl is not None:
        if ttl_ms is not None:
            raise invalid(field, "give ttl_ms or ttl, not both")
        ttl_ms = round(1000 * (ttl.total_seconds() if isinstance(ttl, timedelta) else real(ttl, "ttl")))
        if ttl_ms == 0:
            raise invalid(field, f"{_TTL_BOUNDS}; if the key must not expire, give ttl_ms=0")
    number = 0 if ttl_ms is None else whole(ttl_ms, field)
    if number and not TTL_MS_MIN <= number <= TTL_MS_MAX:
        raise invalid(field, f"{_TTL_BOUNDS}, not {number} ms")
    return number


def new_ttl_in_ms(ttl_ms: int | None, ttl: float | timedelta | None, field: str) -> int:
    """Validates the TTL of a touch, which is required, and returns it in ms."""
    if ttl_ms is None and ttl is None:
        raise invalid(field, "is required: give ttl or ttl_ms, or ttl_ms=0 if the key must never expire")
    return ttl_in_ms(ttl_ms, ttl, field)


def range_to_delete(
    prefix: str | bytes | None, start: str | bytes | None, end: str | bytes | None, *, all_keys: bool
) -> KeyRange:
    """Validates the range of a delete.

    A node sees only its shards' parts of the range, so it cannot tell that the caller has named no bound.
    """
    named = {"prefix": prefix, "start": start, "end": end}
    given = {name: bound for name, bound in named.items() if bound is not None}
    if all_keys:
        if given:
            raise invalid("all_keys", "excludes prefix, start and end")
        return KeyRange(LOWEST_KEY, b"")
    if not given:
        raise invalid("delete.range", "give prefix, start or end, or all_keys=True to delete every key")
    keys = key_range(prefix, start, end)
    for name, bound in given.items():
        if not bound:
            raise invalid(f"range.{name}", "is empty; to delete every key, give all_keys=True instead")
    return keys


def key_range(
    prefix: str | bytes | None = None, start: str | bytes | None = None, end: str | bytes | None = None
) -> KeyRange:
    """Returns the range of keys with `prefix`, or [start, end), or all keys if nothing is given."""
    if prefix is not None:
        if start is not None or end is not None:
            raise invalid("range.prefix", "give a prefix, or start and end, not both")
        return KeyRange.of_prefix(_bound(prefix, "range.prefix"))
    bounds = KeyRange(_bound(start, "range.start"), _bound(end, "range.end"))
    if bounds.is_empty():
        raise invalid("range.end", "the end must be after the start")
    return bounds


def _bound(bound: str | bytes | None, field: str) -> bytes:
    raw = b"" if bound is None else octets(bound, field)
    if len(raw) > KEY_BYTES_MAX:
        raise invalid(field, f"must have at most {KEY_BYTES_MAX} bytes, this one has {len(raw)}")
    return raw


def checked_level(level: int) -> Level:
    """Validates a read level, given as a `Level` or as its number, and returns the `Level`."""
    if type(level) is Level:
        return level
    names = [f"Level.{known.name}" for known in Level]
    if isinstance(level, str):
        meant = f"Level.{level.strip().rpartition('.')[2].upper()}"
        raise wrong_type("level", "a Level", level, meant if meant in names else " or ".join(names))
    try:
        return Level(whole(level, "level"))
    except ValueError:
        raise invalid("level", f"must be one of {', '.join(names)}, not {level!r}") from None


def checked_bound(level: Level, bound_ms: int | None, or_linearizable: bool) -> int:
    """Validates and returns the maximum age of a BOUNDED read in ms, or 0 for other levels."""
    if level is not Level.BOUNDED:
        if bound_ms is not None or or_linearizable:
            field = "or_linearizable" if bound_ms is None else "bound_ms"
            raise invalid(field, f"is only for reads at level BOUNDED, not {level.name}")
        return 0
    if bound_ms is None:
        raise invalid("bound_ms", f"a BOUNDED read needs the greatest age, 1 to {BOUND_MS_MAX} ms")
    number = whole(bound_ms, "bound_ms")
    if not 1 <= number <= BOUND_MS_MAX:
        raise invalid("bound_ms", f"must be 1 to {BOUND_MS_MAX} ms, not {number}")
    return number


def checked_timeout(timeout_s: float) -> float:
    """Validates a timeout in seconds, and returns it as a float."""
    if type(timeout_s) is float and 0 < timeout_s <= TIMEOUT_S_MAX:
        return timeout_s
    if isinstance(timeout_s, timedelta):
        raise wrong_type("timeout_s", "seconds as a number", timeout_s, "timeout.total_seconds()")
    number = real(timeout_s, "timeout_s")
    if not 0 < number <= TIMEOUT_S_MAX:
        raise invalid("timeout_s", f"must be more than 0 and at most {TIMEOUT_S_MAX:.0f} s, not {number:g}")
    return number


def check_put_conditions(if_revision: int | None, if_absent: bool, if_present: bool) -> None:
    """Checks that at most one of the three conditions is given."""
    for field, flag in (("put.if_absent", if_absent), ("put.if_present", if_present)):
        if isinstance(flag, str):  # "false" would count as True
            raise wrong_type(field, "True or False", flag)
    if (if_revision is not None) + bool(if_absent) + bool(if_present) > 1:
        raise invalid("put.if_revision", "give only one of if_revision, if_absent, if_present")
    if if_revision is not None:
        checked_revision("put.if_revision", if_revision)


def checked_revision(field: str, revision: int) -> int:
    """Validates and returns a key's revision, where 0 means that the key does not exist."""
    number = whole(revision, field)
    if not 0 <= number <= REVISION_MAX:
        raise invalid(field, f"a revision must be 0 to 2^64 - 1, not {number}")
    return number


def check_int64(field: str, number: int | None) -> None:
    """Checks that the number fits into 64 bits, signed."""
    if number is not None and not INT64_MIN <= whole(number, field) <= INT64_MAX:
        raise invalid(field, f"must be between -2^63 and 2^63 - 1, not {number}")


def check_addition(field: str, by: int, initial: int, minimum: int | None, maximum: int | None) -> None:
    """Checks the numbers of an increment.

    Only the bounds may be None, because for `by` and `initial` None would silently mean 0.
    """
    for name, number in (("by", by), ("initial", initial)):
        check_int64(f"{field}.{name}", whole(number, f"{field}.{name}"))
    check_int64(f"{field}.minimum", minimum)
    check_int64(f"{field}.maximum", maximum)


def checked_namespace(namespace: str) -> str:
    """Validates and returns the name of a namespace."""
    check_name(text(namespace, "namespace"), "namespace")
    return namespace


def check_name(name: str, field: str, what: str = "name") -> None:
    """Checks that a name follows the syntax of namespace names."""
    if not NAMESPACE.match(name):
        allowed = "1 to 64 of a-z, 0-9, '.', '_' and '-', starting and ending with a letter or digit"
        raise invalid(field, f"{name[:200]!r} is not a valid {what}: use {allowed}")


def session_token(token: bytes) -> bytes:
    """Checks that a session token is bytes, as `Client.token` returns it, and returns the token."""
    if not isinstance(token, bytes | bytearray | memoryview):
        raise wrong_type("token", "the bytes of `client.token`", token)
    return bytes(token)


def watch_points(points: WatchPoint | Iterable[WatchPoint]) -> tuple[WatchPoint, ...]:
    """Validates one or several points from `Watch.points`, and returns them as a tuple."""
    if isinstance(points, WatchPoint):
        return (points,)
    given = tuple(points) if isinstance(points, Iterable) else (points,)
    for point in given:
        if not isinstance(point, WatchPoint):
            raise wrong_type("watch.from_", "`points` of an earlier watch", point, "WatchPoint(...)")
    return given


@dataclass(frozen=True, slots=True)
class Compare:
    """A condition of a transaction.

    Create it with `Compare.revision`, `Compare.exists` or `Compare.absent`.
    """

    key: bytes
    exists_is: bool | None = None
    revision_is: int | None = None

    @classmethod
    def revision(cls, key: str | bytes, revision: int) -> Compare:
        """Requires the key to have exactly this revision. Revision 0 requires that it does not exist."""
        number = checked_revision("txn.compares.revision", revision)
        return cls(key_bytes(key, "txn.compares.key"), revision_is=number)

    @classmethod
    def exists(cls, key: str | bytes) -> Compare:
        """Requires the key to exist."""
        return cls(key_bytes(key, "txn.compares.key"), exists_is=True)

    @classmethod
    def absent(cls, key: str | bytes) -> Compare:
        """Requires the key not to exist."""
        return cls(key_bytes(key, "txn.compares.key"), exists_is=False)


@dataclass(frozen=True, slots=True)
class Step:
    """A step of a transaction. Create it with `Step.get`, `put`, `delete`, `remove`, `increment` or `touch`.

    Their arguments are those of the client's methods.
    """

    kind: str
    key: bytes
    value: bytes = b""
    ttl_ms: int = 0
    if_revision: int | None = None
    if_absent: bool = False
    if_present: bool = False
    return_previous: bool = False
    by: int = 0
    initial: int = 0
    minimum: int | None = None
    maximum: int | None = None

    @classmethod
    def get(cls, key: str | bytes) -> Step:
        """Reads the key, including changes by earlier steps."""
        return cls("get", key_bytes(key, "txn.key"))

    @classmethod
    def put(
        cls,
        key: str | bytes,
        value: str | bytes,
        *,
        ttl_ms: int | None = None,
        ttl: float | timedelta | None = None,
        if_revision: int | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        return_previous: bool = False,
    ) -> Step:
        """Writes the key."""
        check_put_conditions(if_revision, if_absent, if_present)
        return cls(
            "put",
            key_bytes(key, "txn.key"),
            value_bytes(value, "txn.put.value"),
            ttl_in_ms(ttl_ms, ttl, "txn.put.ttl_ms"),
            if_revision,
            if_absent,
            if_present,
            return_previous,
        )

    @classmethod
    def delete(
        cls, key: str | bytes, *, if_revision: int | None = None, return_previous: bool = False
    ) -> Step:
        """Deletes the key."""
        check_put_conditions(if_revision, False, False)
        raw = key_bytes(key, "txn.key")
        return cls("delete", raw, if_revision=if_revision, return_previous=return_previous)

    @classmethod
    def remove(cls, key: str | bytes, *, if_revision: int | None = None) -> Step:
        """Deletes the key and, with write-behind, its database row."""
        check_put_conditions(if_revision, False, False)
        return cls("remove", key_bytes(key, "txn.key"), if_revision=if_revision)

    @classmethod
    def increment(
        cls,
        key: str | bytes,
        by: int = 1,
        *,
        initial: int = 0,
        minimum: int | None = None,
        maximum: int | None = None,
        ttl_ms: int | None = None,
        ttl: float | timedelta | None = None,
    ) -> Step:
        """Adds a number to a key that holds a decimal integer."""
        check_addition("txn.increment", by, initial, minimum, maximum)
        return cls(
            "increment",
            key_bytes(key, "txn.key"),
            ttl_ms=ttl_in_ms(ttl_ms, ttl, "txn.increment.ttl_ms"),
            by=by,
            initial=initial,
            minimum=minimum,
            maximum=maximum,
        )

    @classmethod
    def touch(
        cls, key: str | bytes, *, ttl_ms: int | None = None, ttl: float | timedelta | None = None
    ) -> Step:
        """Changes the key's time to live. `ttl_ms=0` removes it."""
        return cls("touch", key_bytes(key, "txn.key"), ttl_ms=new_ttl_in_ms(ttl_ms, ttl, "txn.touch.ttl_ms"))


def txn_parts[Part: (Compare, Step)](field: str, given: Iterable[Part], kind: type[Part]) -> tuple[Part, ...]:
    """Checks the compares or steps of a transaction."""
    if isinstance(given, Compare | Step) or not isinstance(given, Iterable):
        raise wrong_type(field, f"a list of {kind.__name__}", given, "[...]")
    parts = tuple(given)
    for part in parts:
        if not isinstance(part, kind):
            raise wrong_type(field, f"a list of {kind.__name__}", part)
    return parts


def check_txn_size(compares: int, steps: int, size_bytes: int) -> None:
    """Checks a transaction against the nodes' limits. `size_bytes` is its encoded size."""
    if not compares and not steps:
        raise invalid("txn", "is empty: give at least one compare or step")
    for field, what, count, most in (
        ("txn", "bytes", size_bytes, TXN_BYTES_MAX),
        ("txn.compares", "compares", compares, TXN_COMPARES_MAX),
        ("txn.then", "steps in `then` and `otherwise` together", steps, TXN_OPERATIONS_MAX),
    ):
        if count > most:
            raise invalid(field, f"a transaction may have at most {most} {what}, this one has {count}")
