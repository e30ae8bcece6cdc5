r"""Redis glob patterns. Unlike `fnmatch` patterns, they match bytes, negate with ^ and escape with \."""

from __future__ import annotations

import re
from typing import Final

_MEMBER: Final = rb"\\(.)|([^\]])-(.)|([^\]])"
_TOKEN: Final = re.compile(
    rb"(?P<star>\*)|(?P<any>\?)|\[(?P<not>\^?)(?P<members>(?:%b)*)\]?|\\?(?P<plain>.)" % _MEMBER, re.DOTALL
)


def start_of(pattern: bytes) -> bytes:
    """Returns the literal prefix that every match of the pattern starts with."""
    start = b""
    for token in _TOKEN.finditer(pattern):
        if token["plain"] is None:
            break
        start += token["plain"]
    return start


def expression_of(pattern: bytes) -> bytes:
    """Translates a pattern into a regular expression for `fullmatch` with DOTALL.

    The expression never backtracks past a star, so patterns with many stars stay fast.
    """
    parts = [b""]
    for token in _TOKEN.finditer(pattern):
        if token["star"]:
            parts.append(b"")
        elif token["plain"] is not None:
            parts[-1] += re.escape(token["plain"])
        else:
            parts[-1] += b"." if token["any"] else _one_of(token["members"], is_negated=bool(token["not"]))
    first, *others = parts
    return first + b"".join(
        [*(b"(?>.*?%b)" % each for each in others[:-1]), *(b".*" + e for e in others[-1:])]
    )


def _one_of(members: bytes, *, is_negated: bool) -> bytes:
    listed = b""
    for member in re.finditer(_MEMBER, members, re.DOTALL):
        ends = b"".join(member.groups(b""))
        listed += rb"\x%02x-\x%02x" % (min(ends), max(ends))
    if not listed:
        return b"." if is_negated else b"(?!)"
    return b"[%b%b]" % (b"^" * is_negated, listed)
