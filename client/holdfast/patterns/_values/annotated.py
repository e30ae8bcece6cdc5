"""Converts the arguments of an invalidation to the types that a function's annotations name.

An id often arrives as text, from a URL or a message, although the function was called with a number.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any, Final
from uuid import UUID

import msgspec

from holdfast.patterns._values.return_types import ReturnType

_CONVERTED: Final = (str, int, float, UUID, list, tuple)
_NO_NAMES: Final[dict[str, Any]] = {}


def as_annotated(function: Callable[..., Any], call: inspect.BoundArguments) -> inspect.BoundArguments | None:
    """Returns a call with each argument converted to its annotation, or None if that changes nothing."""
    converted: dict[str, Any] = {}
    for name, value in call.arguments.items():
        parameter = call.signature.parameters[name]
        if parameter.annotation is parameter.empty:
            continue
        convert = functools.partial(_converted, parameter.annotation, function)
        if parameter.kind is parameter.VAR_POSITIONAL:
            converted[name] = tuple(map(convert, value))
        elif parameter.kind is parameter.VAR_KEYWORD:
            converted[name] = {keyword: convert(item) for keyword, item in value.items()}
        else:
            converted[name] = convert(value)
    if all(value is call.arguments[name] for name, value in converted.items()):
        return None
    return inspect.BoundArguments(call.signature, call.arguments | converted)


def _converted(annotation: Any, function: Callable[..., Any], value: Any) -> Any:
    if type(value) is annotation or type(value) not in _CONVERTED:
        return value
    namespace = getattr(inspect.unwrap(function), "__globals__", _NO_NAMES)
    wanted = ReturnType(annotation, namespace).annotation
    for form in (value, str(value)) if isinstance(value, int | UUID) else (value,):
        try:
            return msgspec.convert(form, wanted, strict=False)
        except Exception:  # noqa: BLE001, S112 - msgspec refuses some types, and their hooks may raise
            continue
    return value
