"""Checks desired settings against a JSON Schema, with the library jsonschema-rs.

The library runs on a node's event loop, and a thread would not help, because it holds the GIL. So each call
of it must be short. Nothing is fetched, patterns are compiled one at a time, and `cost.py` bounds the
rest. Only a new schema is searched for mistakes (`keywords.py`): a stored one must keep working.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final, NoReturn

from holdfast._shared.documents import patches
from holdfast._shared.documents.schema.cost import Survey, too_costly
from holdfast._shared.documents.schema.keywords import Location, check_keywords, draft_of
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import HoldfastError

PATTERN_CHARACTERS_MAX: Final = 4096
PATTERN_SIZES: Final = (16 << 10, 128 << 10, 1 << 20, 10 << 20)
"""A compiled pattern counts as the first of these that it fits into. The last takes about 0.1 s."""
PATTERNS_BYTES_MAX: Final = 32 << 20
NAME_PATTERNS_BYTES_MAX: Final = 12 << 20
"""Of patternProperties, which the library compiles all at once."""
FOLDED_CLASSES_MAX, FOLDED_CLASS_BYTES = 8, 1 << 20
"""A wide class in a pattern that ignores case takes as long to compile as a pattern of this size."""
_WIDE_CLASS: Final = re.compile(r"\\[pPSWDuUx]|-[^\x00-\x7f]|\[\^")
_SHORTEN: Final = r"instead of a count such as \p{L}{1,200}, write \p{L}+ and maxLength"


def _library() -> Any:
    try:
        import jsonschema_rs  # only nodes are sure to have it
    except ImportError:
        raise invalid("schema", "needs a package here: pip install jsonschema-rs") from None
    return jsonschema_rs


def _refuse(uri: str) -> NoReturn:
    raise ValueError(f"{uri} is not fetched: put it under $defs")


class _Patterns(dict[str, Any]):
    """A validator for each pattern of a schema, compiled at its first use. Raises ValueError."""

    def __missing__(self, pattern: str) -> Any:
        return self.compile(pattern, PATTERN_SIZES[-1])

    def compile(self, pattern: str, bytes_max: int) -> Any:
        options = _library().RegexOptions(size_limit=bytes_max)
        self[pattern] = _library().validator_for({"pattern": pattern}, pattern_options=options)
        return self[pattern]


def _pattern_keyword(patterns: _Patterns) -> type:
    """Replaces the library's `pattern`, which would compile all patterns of a schema in one call."""

    class Pattern:
        def __init__(self, _part: object, pattern: str, _location: object) -> None:
            self._pattern = pattern

        def validate(self, value: object) -> None:
            if isinstance(value, str) and not patterns[self._pattern].is_valid(value):
                raise ValueError(f'{patches.dumps(value[:200])} does not match "{self._pattern}"')

    return Pattern


class _Rules:
    """A schema, and what has been compiled of it. Raises INVALID."""

    def __init__(self, text: str) -> None:
        self.schema = patches.parsed(patches.within_size(text, "schema"), "schema")
        self.survey = Survey(self.schema)
        self.patterns = _Patterns()
        self.validator: Any = None

    def value_patterns(self) -> dict[str, Location]:
        parts = self.survey.parts.values()
        return {
            part["pattern"]: (*at, "pattern") for at, part in parts if isinstance(part.get("pattern"), str)
        }

    def compile(self, *, is_new: bool = False) -> Any:
        try:
            self.validator = self.validator or _library().validator_for(
                self.schema,
                retriever=_refuse,
                pattern_options=_library().RegexOptions(),
                keywords={"pattern": _pattern_keyword(self.patterns)},
                validate_formats=True,
                ignore_unknown_formats=not is_new,
            )
        except ValueError as problem:
            raise _explained("schema", self.schema, problem) from None
        return self.validator


_stored: Final = lru_cache(maxsize=64)(_Rules)
_let_others_run: Final = partial(asyncio.sleep, 0)


async def check_new(text: str) -> None:
    """Raises INVALID unless a schema may be set."""
    rules = _Rules(text)
    await _let_others_run()
    draft = draft_of(rules.schema)
    for location, part in rules.survey.parts.values():
        check_keywords(part, location, draft)
    of_values = [(location, pattern) for pattern, location in rules.value_patterns().items()]
    for patterns, bytes_max in (
        (of_values, PATTERNS_BYTES_MAX),
        (rules.survey.name_patterns, NAME_PATTERNS_BYTES_MAX),
    ):
        total = 0
        for location, pattern in patterns:
            if (total := total + await _size_of(pattern, patches.where(location))) > bytes_max:
                message = f"with this one, the compiled patterns pass {bytes_max >> 20} MiB: {_SHORTEN}"
                raise invalid(patches.where(location), message)
    await _let_others_run()
    rules.compile(is_new=True)


async def _size_of(pattern: str, where: str) -> int:
    """Of a compiled pattern. The library does not tell it, but takes a limit. Raises INVALID."""
    if len(pattern) > PATTERN_CHARACTERS_MAX:
        raise invalid(where, f"has {len(pattern)} characters, at most {PATTERN_CHARACTERS_MAX} are allowed")
    folded = len(_WIDE_CLASS.findall(pattern)) if re.search(r"\(\?[a-zA-Z]*i", pattern) else 0
    if folded > FOLDED_CLASSES_MAX:
        raise invalid(where, f"ignores case in more than {FOLDED_CLASSES_MAX} wide classes: write both cases")
    for size in PATTERN_SIZES:
        await _let_others_run()
        with suppress(ValueError):
            _Patterns().compile(pattern, size)
            return size + folded * FOLDED_CLASS_BYTES
    if re.search(r"\(\?<?[=!]|\\[1-9k]", pattern):
        raise invalid(where, "lookaround and backreferences are not supported: use `not` or allOf")
    await _let_others_run()
    try:  # it gives the same error for a pattern that is too large
        _Patterns().compile(f"(?:{pattern}){{0}}", PATTERN_SIZES[0])
    except ValueError:
        raise invalid(where, f"{pattern[:80]!r} is no regular expression: check its syntax") from None
    raise invalid(where, f"is larger than {PATTERN_SIZES[-1] >> 20} MiB when compiled: {_SHORTEN}")


async def prepare(text: str) -> None:
    """Compiles a stored schema in short steps, so that `check` need not. Leaves its faults to `check`."""
    with suppress(HoldfastError):
        if (rules := _stored(text)).validator is None:
            for pattern in rules.value_patterns():
                await _let_others_run()
                with suppress(ValueError):
                    rules.patterns[pattern]
            await _let_others_run()
            rules.compile()


def check(text: str, desired: patches.Json) -> None:
    """Raises INVALID with the path of a bad setting."""
    rules = _stored(text)
    if path := too_costly(rules.survey.root, desired):
        raise invalid(
            patches.where(path),
            "would take too long to check: make it smaller, or give the schema fewer choices and simpler"
            " patterns for it",
        )
    validator = rules.compile()
    if validator.is_valid(desired):
        return
    if too_costly(rules.survey.root, desired, explaining=True):
        raise invalid("desired", "does not satisfy the schema, and has too many values to tell where")
    try:
        validator.validate(desired)
    except ValueError as problem:
        raise _explained("desired", desired, problem, ", by the schema of the namespace") from None


def _causes(problem: Any) -> list[Any]:
    """The error itself, or for anyOf and oneOf those of the choices that come closest to the value."""
    kind = getattr(problem, "kind", None)
    choices = getattr(kind, "context", None)
    if not choices or not all(choices):  # a oneOf of which several hold has choices without errors
        return [problem]

    def closeness(errors: list[Any]) -> tuple[bool, int]:
        names = {(each.kind.name, len(each.instance_path) - len(problem.instance_path)) for each in errors}
        return names.isdisjoint({("type", 0), ("const", 1)}), len(errors[0].instance_path)

    closest = max(map(closeness, choices))
    return [cause for errors in choices if closeness(errors) == closest for cause in _causes(errors[0])]


def _explained(section: str, value: Any, problem: Any, suffix: str = "") -> Exception:
    first, *others = _causes(problem)
    path = _path_of(first, section, value)
    alike = [first, *(each for each in others[:2] if each.instance_path == first.instance_path)]
    messages = dict.fromkeys(getattr(each, "message", str(each)) for each in alike)
    text = patches.printable(", or ".join(messages)).partition(". Adjust configuration")[0]
    return invalid(
        patches.where(path), (f"{text[:60]}...{text[-100:]}" if len(text) > 170 else text) + suffix
    )


def _path_of(problem: Any, section: str, value: Any) -> list[object]:
    path: list[object] = [section]
    for step in getattr(problem, "instance_path", ()):
        name = step
        if isinstance(value, dict) and isinstance(step, int):  # the library reads the name 007 as a number
            alike = [each for each in value if each.isdecimal() and each.lstrip("0") == str(step).lstrip("0")]
            name = alike[0] if len(alike) == 1 else str(step)
        path.append(name)
        value = (
            value.get(name) if isinstance(value, dict) else value[name] if isinstance(value, list) else None
        )
    kind: Any = getattr(problem, "kind", None)
    return path + (
        getattr(kind, "unexpected", [])[:1] or ([kind.property] if hasattr(kind, "property") else [])
    )
