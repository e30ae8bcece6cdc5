"""Serializes the values of one cache, and reports values that do not survive a round trip.

Invariant: no error or warning has a key or a part of a value. So none quotes or chains another library's.
"""

from __future__ import annotations

import copy as copying
import functools
import logging
import warnings
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple, NewType, get_origin

from holdfast._shared.cached_values import ABSENT, ESCAPED, RESERVED
from holdfast._shared.logged_keys import logged_key
from holdfast._shared.protocol.argument_types import wrong_type
from holdfast._shared.row_json import FieldPath
from holdfast.patterns._errors import BadValueError, ChangedValueWarning
from holdfast.patterns._values import rows, unloaded
from holdfast.patterns._values.classes import GIVEN_FIELDS, attributes, has_equality, native_base
from holdfast.patterns._values.default import DefaultSerializer
from holdfast.patterns._values.return_types import ReturnType, annotation_of
from holdfast.patterns._values.serializers import NOT_COMPARED, Serializer, as_bytes
from holdfast.patterns._values.standard_types import Unfit, Unsupported

log = logging.getLogger("holdfast.patterns")

_FOR_CALLS_MAX: Final = 1000
_ADVICE: Final = "return a dataclass, a pydantic model or standard types, or pass `serializer=PICKLE`"
_ROW_ADVICE: Final = (
    "give `load` a return type that has the type of each field, such as a dataclass, a TypedDict or a"
    " pydantic model, and write such a value; or pass that type or your own functions as `serializer`"
)


class Encoded(NamedTuple):
    """A value that is ready to be stored.

    Attributes:
        data: The stored form, of any size, or None if the value would not survive a round trip and so is not
            cached.
        value: The value that the function's caller receives.
    """

    data: bytes | None
    value: Any


class Codec:
    """Encodes and decodes the values of one cache. Any thread may use it.

    Args:
        serializer: A serializer, the type of the values, or None to use the return type of `function`.
            Anything else raises InvalidError.
        function: The function that returns the values, if there is one.
        is_batch: Whether the function returns a mapping from keys to values.
        is_row: Whether values are written back to a table. A value that lacks a field is then reloaded,
            because its row may have that field.
        prefix: The prefix of the cache's keys, for messages.
    """

    def __init__(
        self,
        serializer: Any,
        function: Callable[..., Any] | None,
        *,
        is_batch: bool = False,
        is_row: bool = False,
        prefix: bytes | None = None,
    ) -> None:
        is_own = all(callable(getattr(serializer, name, None)) for name in Serializer._fields)
        if not (is_own or serializer is None or _is_type(serializer)):
            wanted = "a type, JSON, TEXT, BYTES, PICKLE or Serializer(dumps, loads)"
            raise wrong_type("serializer", wanted, serializer)
        self._own: Serializer[Any] | None = serializer if is_own else None
        self._type, self._function, self._is_batch = serializer, function, is_batch
        self._reloads = is_row and function is not None
        self._is_row, self._prefix = is_row, prefix
        self._is_outdated: Callable[[], bool] | None = None
        self._warned: set[str] = set()
        self._for_calls: dict[tuple[Any, int], Codec] = {}

    @property
    def is_default(self) -> bool:
        """Whether the default serializer is in use, rather than a custom `dumps` and `loads`."""
        return self._own is None

    def for_call(self, load: Callable[[], Any]) -> Codec:
        """Returns the codec for a one-off loader, whose return type applies if the cache has none."""
        if self._type is not None or self._function is not None:
            return self
        annotation, namespace = annotation_of(load)
        if annotation is Any:
            return self
        name = annotation if isinstance(annotation, type) else repr(annotation), id(namespace)
        if (codec := self._for_calls.get(name)) is None:
            codec = Codec(None, None, prefix=self._prefix)
            codec._default = DefaultSerializer(ReturnType(annotation, namespace), may_use_typed=False)
            if len(self._for_calls) < _FOR_CALLS_MAX:
                self._for_calls[name] = codec
        return codec

    def storing_unless(self, is_outdated: Callable[[], bool]) -> Codec:
        """Returns a codec that asks `is_outdated` after each load, and then lets nothing be cached."""
        codec = copying.copy(self)
        codec._is_outdated = is_outdated
        return codec

    @functools.cached_property
    def _default(self) -> DefaultSerializer:
        """The default serializer, created lazily because the return type may be a forward reference."""
        if self._type is not None:
            returned = ReturnType(self._type, {})
        else:
            returned = ReturnType(*annotation_of(self._function), is_batch=self._is_batch)
        return DefaultSerializer(returned, may_use_typed=True)

    def encode(self, value: Any, key: bytes, *, may_convert: bool = True) -> Encoded:
        """Serializes a value for the cache, or raises BadValueError.

        With `may_convert`, a serializer that the user has chosen may change it, such as a tuple into a list.
        """
        if value is None:
            return Encoded(ABSENT, None)
        if self._own is None:
            return self._by_default(value, key)
        return self._by_own(self._own, value, key, may_convert=may_convert)

    def encode_loaded(self, value: Any, key: bytes) -> Encoded:
        """Serializes the result of a load. The caller gets that result even if it cannot be cached."""
        if self._is_outdated is not None and self._is_outdated():
            return Encoded(None, value)
        try:
            return self.encode(value, key, may_convert=False)
        except BadValueError as error:
            self._warn_once(str(error), "until then, such values are not cached")
            return Encoded(None, value)

    def encode_bare(self, value: Any, key: bytes, doubts: Sequence[FieldPath] = ()) -> bytes:
        """Serializes a write-behind value without a header, by default as JSON. Raises BadValueError."""
        if self._own is not None:
            data = self._by_own(self._own, value, key, may_convert=True).data
            if data is not None and not data.startswith(RESERVED):
                return data
            why = "it begins as a mark" if data else "its serializer would lose a part of it"
            raise BadValueError(f"{self._named(value, key)} is not written: {why}")
        try:
            data = self._default.dumps_plain(value)
            return rows.write(value, doubts) if doubts else data
        except Exception as error:  # noqa: BLE001 - its message may have the value
            message = f"{self._named(value, key)} cannot be written as JSON ({_reason(error)}): {_ROW_ADVICE}"
            raise BadValueError(message) from None

    def decode(self, data: bytes) -> Any:
        """Deserializes a value. It may raise any exception, which callers treat as a miss."""
        if data == ABSENT:
            return None
        if self._own is None:
            value = self._default.loads(data)
            if self._reloads and self._default.has_filled_in(data, value):
                raise ValueError("a default would replace what its row has")
            if self._is_row:
                unloaded.check(value, data)
            return value
        if data.startswith(RESERVED) and not data.startswith(ESCAPED):
            raise ValueError("another serializer has stored it")
        return self._own.loads(data.removeprefix(ESCAPED))

    def _by_default(self, value: Any, key: bytes) -> Encoded:
        try:
            data = self._default.dumps(value)
            return Encoded(data, self._default.loads(data))
        except Exception as error:  # noqa: BLE001 - its message may have the value
            message = f"{self._named(value, key)} cannot be serialized ({_reason(error)}): {_ADVICE}"
            raise BadValueError(message) from None

    def _by_own(self, serializer: Serializer[Any], value: Any, key: bytes, *, may_convert: bool) -> Encoded:
        try:
            made = serializer.dumps(value)
            data = made.encode() if isinstance(made, str) else as_bytes(made)
            copy = serializer.loads(data)
        except Exception as error:  # noqa: BLE001 - its message may have the value
            message = f"{self._named(value, key)} cannot be serialized ({_reason(error)}): convert it"
            raise BadValueError(f"{message}, or pass another `serializer`") from None
        change = None if serializer.loads in NOT_COMPARED else difference(value, copy)
        if change and (change.is_loss or not may_convert):
            advice = "leave out `serializer`, or use only values that it preserves"
            self._warn_once(f"{self._named(value, key)} is not cached ({change.text})", advice)
            return Encoded(None, value)
        if change:
            advice = "leave out `serializer`, or convert the value before you store it"
            self._warn_once(f"its serializer changes {self._named(value, key)} ({change.text})", advice)
        return Encoded(ESCAPED + data if data.startswith(RESERVED) else data, copy)

    def _named(self, value: Any, key: bytes) -> str:
        return f"the {type(value).__name__} for {logged_key(key, self._prefix)}"

    def _warn_once(self, what: str, advice: str) -> None:
        if advice not in self._warned:
            self._warned.add(advice)
            log.warning("%s: %s", what, advice)
            warnings.warn(f"{what}: {advice}", ChangedValueWarning, stacklevel=2)


def _is_type(given: Any) -> bool:
    is_alias = type(given).__name__ == "TypeAliasType"
    return isinstance(given, type | NewType) or get_origin(given) is not None or is_alias


def _reason(error: Exception) -> str:
    if isinstance(error, Unsupported):
        return f"value{error.path} holds an object of type {error.kind.__qualname__}"
    if isinstance(error, RecursionError):
        return "it contains itself, or is nested too deeply"
    return str(error) if isinstance(error, Unfit) else f"its serializer raised {type(error).__qualname__}"


class Difference(NamedTuple):
    """A difference between a value and its deserialized copy.

    Attributes:
        text: Where and how they differ. It omits the contents, which may be secret.
        is_loss: Whether an object kept its class but is no longer equal.
    """

    text: str
    is_loss: bool = False


def difference(value: Any, copy: Any) -> Difference | None:
    """Returns the first change that a serializer made to a value.

    Returns None if there is none, or if the values cannot be compared, as with arrays.
    """
    if type(copy).__module__ != "builtins" and not isinstance(value, type(copy)):
        return None  # `loads` was written to make this other class
    try:
        return next(_differences(value, copy, "value"), None)
    except Exception:  # noqa: BLE001 - `==` may raise anything
        return None


def _differences(value: Any, copy: Any, path: str) -> Iterator[Difference]:
    kind = type(value)
    if kind is not type(copy):
        yield Difference(f"{path} of type {kind.__qualname__} comes back as {type(copy).__qualname__}")
    elif isinstance(value, dict):
        yield from _of_items(value, copy, path, "[...]")
    elif isinstance(value, list | tuple):
        yield from _of_items(dict(enumerate(value)), dict(enumerate(copy)), path, "[{}]")
    elif native_base(kind) is object:
        yield from _of_objects(value, copy, path)
    elif has_equality(kind) and value != copy and value == value:  # noqa: PLR0124 - NaN
        yield Difference(f"{path} comes back with other contents")
    elif str(getattr(value, "tzinfo", None)) != str(getattr(copy, "tzinfo", None)):
        yield Difference(f"{path} comes back with another time zone")


def _of_items(value: dict[Any, Any], copy: dict[Any, Any], path: str, step: str) -> Iterator[Difference]:
    keys = {key: key for key in copy}
    for key, item in value.items():
        if key not in copy or type(key) is not type(keys[key]):
            yield Difference(f"{path}{step.format(key)} does not come back under this name")
        else:
            yield from _differences(item, copy[key], path + step.format(key))
    if len(copy) > len(value):
        yield Difference(f"{path} comes back with more items")


def _of_objects(value: Any, copy: Any, path: str) -> Iterator[Difference]:
    """Yields the differences between attributes. They count as losses only if the class has `__eq__`."""
    if value is not copy and value != copy:
        fields = {name: field for name, field in attributes(value).items() if name not in GIVEN_FIELDS}
        others = {name: field for name, field in attributes(copy).items() if name in fields}
        for change in _of_items(fields, others, path, ".{}"):
            yield change._replace(is_loss=has_equality(type(value)))
