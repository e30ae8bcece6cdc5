"""Checks desired settings against a JSON Schema, with the library jsonschema-rs.

It runs on a node's event loop, so a schema must not be able to hold it up: nothing is fetched, patterns run
in linear time, and references may neither recur nor multiply the work.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final, NoReturn
from urllib.parse import unquote

from holdfast._documents import patches
from holdfast._protocol.argument_types import invalid

EXPANDED_VALUES_MAX: Final = 40_000
EXPANDED_LEVELS_MAX: Final = 128


def _refuse(uri: str) -> NoReturn:
    raise ValueError(f"{uri} is not fetched: put it under $defs")


@lru_cache(maxsize=64)
def compiled(text: str) -> Any:
    """The validator. Raises INVALID."""
    try:
        import jsonschema_rs  # only nodes are sure to have it
    except ImportError:
        raise invalid("schema", "needs a package here: pip install jsonschema-rs") from None
    schema = patches.parsed(patches.within_size(text, "schema"), "schema")
    _check_references(schema)
    try:
        return jsonschema_rs.validator_for(
            schema, retriever=_refuse, pattern_options=jsonschema_rs.RegexOptions(), validate_formats=True
        )
    except ValueError as problem:
        raise _explained("schema", problem) from None


def check(text: str, desired: patches.Json) -> None:
    """Raises INVALID with the path of a bad setting."""
    try:
        compiled(text).validate(desired)
    except ValueError as problem:
        raise _explained("desired", problem, ", by the schema of the namespace") from None


def _explained(section: str, problem: Any, suffix: str = "") -> Exception:
    kind, path = getattr(problem, "kind", None), [section, *getattr(problem, "instance_path", ())]
    path += getattr(kind, "unexpected", [])[:1] or ([kind.property] if hasattr(kind, "property") else [])  # type: ignore[union-attr]
    text = patches.printable(getattr(problem, "message", str(problem)))
    if getattr(kind, "format", "") == "regex":
        text += " without lookaround and backreferences"
    return invalid(
        patches.where(path), (f"{text[:60]}...{text[-100:]}" if len(text) > 170 else text) + suffix
    )


def _check_references(schema: patches.Json) -> None:
    waiting: list[tuple[Any, int]] = [(schema, 0)]
    for value, level in waiting:
        inner = [*value.values()] if isinstance(value, dict) else value if isinstance(value, list) else []
        if isinstance(value, dict):
            for word in ("$dynamicRef", "$recursiveRef", "$id"):
                if isinstance(value.get(word), str) and (level or word != "$id"):
                    raise invalid("schema", f"{word} is not supported inside it: use $ref and $defs")
            if isinstance(value.get("$ref"), str):
                inner.append(_target(schema, value["$ref"]))
        waiting += [(item, level + 1) for item in inner]
        if level > EXPANDED_LEVELS_MAX or len(waiting) > EXPANDED_VALUES_MAX:
            raise invalid("schema", f"its $ref recur, or expand to more than {EXPANDED_VALUES_MAX} values")


def _target(value: Any, reference: str) -> Any:
    start, *names = unquote(reference).split("/")
    try:
        for name in names:
            value = value[
                int(name) if isinstance(value, list) else name.replace("~1", "/").replace("~0", "~")
            ]
    except (LookupError, ValueError, TypeError):
        start = ""
    if start != "#":
        raise invalid(
            "schema", f"$ref {reference[:80]!r} must name a part of this schema, as #/$defs/NAME does"
        )
    return value
