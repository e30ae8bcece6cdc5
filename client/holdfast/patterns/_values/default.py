"""The default serializer, which uses the first of three formats that preserves a value exactly.

1. Plain JSON, for values that consist of JSON's types. Other languages read it.
2. TYPED, a digest of the return type's classes, and JSON that msgspec reads by that type. It is the fastest.
3. TAGGED and JSON that names its types.

The marks make the last two a miss for other readers, which would take a date for a string.

`holdfast warm` knows no return type. It writes ROW in place of TAGGED, and the reader converts that value.
"""

from __future__ import annotations

import contextlib
import json
from typing import Any, Final

from holdfast._shared.cached_values import RESERVED, ROW
from holdfast._shared.row_json import AS_TEXT, split_zone
from holdfast.patterns._values import rows, typed
from holdfast.patterns._values.classes import digest, label_of
from holdfast.patterns._values.return_types import ReturnType
from holdfast.patterns._values.serializers import JSON
from holdfast.patterns._values.standard_types import SCALARS, Unfit
from holdfast.patterns._values.tagged import KnownClasses, Tagged, Tree

TYPED: Final = RESERVED + b"typed:"
TAGGED: Final = RESERVED + b"tagged:"
AS_IT_IS: Final = b"\t"
"""A suffix for plain JSON that the return type must not convert, such as a list from `-> tuple`.

Other readers see it as white space.
"""
INCOMPLETE: Final = b"\r\r"
"""White space after a value whose own loader has left out a key that its `TypedDict` requires."""


class DefaultSerializer:
    """Serializes each value as plain, typed or tagged JSON, whichever first preserves it exactly.

    `may_use_typed` allows the typed form, which requires every reader to have the same return type.
    """

    def __init__(self, returned: ReturnType, *, may_use_typed: bool) -> None:
        self._read = typed.reader(returned)
        self._convert = typed.converter(returned)
        self._returned, self._is_json = returned, returned.is_json
        self._tries_typed = may_use_typed and not returned.is_json and typed.is_passive(returned)
        self._typed_mark = b"%b%b:" % (TYPED, digest(map(label_of, returned.classes)).encode())
        self._tagged = Tagged(KnownClasses(returned))

    def dumps(self, value: Any) -> bytes:
        """Serializes a value. Raises Unsupported, or whatever rebuilding the value raises."""
        mark = INCOMPLETE if self._returned.lacks_key(value) else b""
        if _is_plain(value):
            with contextlib.suppress(ValueError):  # NaN, or too many digits
                data = str(JSON.dumps(value)).encode()
                fits = self._can_read(data) if self._is_json else self._gives(data, Tree(value))
                return data if fits else data + mark + AS_IT_IS
        tree = Tree(value)
        if self._tries_typed:
            with contextlib.suppress(Exception):
                if self._gives(data := self._typed_mark + typed.write(value), tree):
                    return data
        data = TAGGED + self._tagged.dumps(tree) + mark
        if not self._gives(data, tree):
            raise Unfit("it would come back changed")
        return data

    def dumps_plain(self, value: Any) -> bytes:
        """Serializes a row as JSON that the return type can convert back. May raise any exception."""
        data = self._plain(value)
        return AS_TEXT + data if data.startswith(b'"') else data

    def has_filled_in(self, data: bytes, value: Any) -> bool:
        """Returns whether `loads` filled in defaults for fields that the data lacks."""
        if self._is_json or data.startswith((TYPED, TAGGED)):
            return False
        if rows.borrows_defaults(value):
            return True
        try:
            if (written := rows.write(value)) == data:
                return False
        except TypeError, ValueError:  # so it never reaches a row
            return False
        stored = self._tagged.loads(data[len(ROW) :]) if data.startswith(ROW) else json.loads(data)
        return rows.adds_fields(json.loads(written), stored)

    def _plain(self, value: Any) -> bytes:
        if _is_plain(value):
            if (data := self.dumps(value)).startswith(RESERVED):
                raise Unfit("JSON has no such number")
            return data
        data = rows.write(value)
        with contextlib.suppress(Exception):
            copy = self.loads(data)
            if type(copy) is type(value) and (copy == value or Tree(value).describes(copy)):
                return data
        raise Unfit("it would come back changed")

    def loads(self, data: bytes) -> Any:
        """Deserializes a value in any of the stored forms. May raise any exception."""
        if data.startswith(self._typed_mark) and self._tries_typed:
            return self._read(data[len(self._typed_mark) :])
        if data.startswith(TAGGED):
            value = self._tagged.loads(data[len(TAGGED) :])
        elif data.startswith(ROW):
            value = self._convert(self._tagged.loads(data[len(ROW) :]))
        elif split_zone(data)[0].endswith(AS_IT_IS):
            value = json.loads(data)
        else:
            return self._read(data)
        if self._returned.lacks_key(value) and INCOMPLETE not in data:
            raise ValueError("it lacks a key that its TypedDict requires")
        return value

    def _can_read(self, data: bytes) -> bool:
        try:
            self._read(data)
        except Exception:  # noqa: BLE001 - the errors of msgspec 0.19 are no ValueErrors
            return False
        return True

    def _gives(self, data: bytes, tree: Tree) -> bool:
        try:
            return tree.describes(self.loads(data))
        except Exception:  # noqa: BLE001 - the classes of the value may raise anything
            return False


def _is_plain(value: Any) -> bool:
    kind = type(value)
    if kind is dict:
        return all(type(key) is str and _is_plain(item) for key, item in value.items())
    return all(map(_is_plain, value)) if kind is list else kind in SCALARS
