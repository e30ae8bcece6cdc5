"""Checks desired settings against a JSON Schema, with the library jsonschema-rs.

The library runs on a node's event loop, and a thread would not help, because it holds the GIL. So each call
of it must be short. Nothing is fetched, a schema is compiled in steps, and `cost.py` bounds the rest. Only a
new schema is searched for mistakes (`keywords.py`): a stored one must keep working.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, NoReturn

from holdfast._shared.distribution import install_command
from holdfast._shared.documents import patches
from holdfast._shared.documents.schema.cost import STEPS_MAX, Survey, steps_for
from holdfast._shared.documents.schema.keywords import Location, check_keywords, draft_of
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.text import printable
from holdfast.errors import HoldfastError, Reason
from holdfast.errors import error as error_of

Pause = Callable[[], Awaitable[None]]
"""A callback that lets the caller's other work run."""

MIB: Final = 1 << 20
PATTERN_SIZES: Final = (4 << 10, 16 << 10, 128 << 10, MIB, 3 * MIB, 10 * MIB)
"""The size classes of compiled patterns.

A pattern counts as the first size that it fits into. Each MiB takes about 10 ms to compile.
"""
PATTERNS_BYTES_MAX: Final = 64 * MIB
NAME_PATTERNS_BYTES_MAX: Final = 24 * MIB
"""The maximum compiled size of patternProperties, which the library compiles all at once."""
STORED_FACTOR: Final = 4
"""The factor by which a stored schema may exceed these sizes, since earlier releases had no limit."""
SLOW_STEPS: Final = 100_000
"""The cost above which a check counts as slow, which is about 1 ms."""
LOAD_STEPS: Final = 6
"""The steps of compiling that one attempt to load a schema takes. Without large patterns, it needs three."""
_CONDITIONAL: Final = frozenset(("then", "else", "dependentSchemas", "dependencies", "unevaluatedProperties"))
"""The keywords below which an error may depend on other settings. One of anyOf, oneOf or not has no parts."""
_OF_ANY_OBJECT: Final = ("type", "additionalProperties", "propertyNames", "falseSchema")
"""The errors of an object that no further field can mend."""
_WIDE_CLASS: Final = re.compile(r"\\[pPSWDuUx]|-[^\x00-\x7f]|\[\^")
_SHORTEN: Final = r"instead of a count such as \p{L}{1,200}, write \p{L}+ and maxLength"
_REPLACE: Final = ". This is the stored schema: replace it with `holdfast device schema -n NAMESPACE --file`"


def _library() -> Any:
    try:
        import jsonschema_rs  # the SDK alone does not depend on it
    except ImportError:
        raise invalid("schema", f"needs the package jsonschema-rs here: {install_command('cli')}") from None
    return jsonschema_rs


def _refuse(uri: str) -> NoReturn:
    raise ValueError(f"{uri} is not fetched: put it under $defs")


def _matcher(pattern: str, bytes_max: int) -> Any:
    """Compiles a pattern. Raises the same ValueError whether it is malformed or too large."""
    options = _library().RegexOptions(size_limit=bytes_max)
    return _library().validator_for({"pattern": pattern}, pattern_options=options)


def _reading_weight(pattern: str) -> int:
    """Estimates the cost of parsing a regular expression, in equivalent bytes of compiled pattern.

    The library parses a pattern before its size limit applies.
    """
    folded = 0
    if re.search(r"\(\?[a-zA-Z]*i", pattern):
        folded = len(_WIDE_CLASS.findall(pattern))
    looked_up = len(re.findall(r"\\[pPc]", pattern))
    plain = len(re.findall(r"\\[dDsSwW]|\.", pattern))
    return folded * MIB + (looked_up << 14) + (plain << 10) + (len(pattern) << 6)


def _measured(pattern: str, where: str) -> Generator[None, None, tuple[Any, int]]:
    """Compiles a pattern, and returns it with its estimated size. Raises INVALID if that fails.

    The library does not report the size but accepts a limit, so this tries increasing limits. It yields
    before each long attempt.
    """
    reading = _reading_weight(pattern)
    if reading > PATTERN_SIZES[-1]:
        raise invalid(
            where,
            "would take too long to compile: use counts instead of repeating a class, and write both cases"
            " instead of (?i)",
        )
    for size in PATTERN_SIZES:
        weight = size + reading
        if weight >= MIB:
            yield
        with suppress(ValueError):
            return _matcher(pattern, size), weight
    if re.search(r"\(\?<?[=!]|\\[1-9k]", pattern):
        raise invalid(where, "lookaround and backreferences are not supported: use `not` or allOf")
    yield
    try:
        _matcher(f"(?:{pattern}){{0}}", PATTERN_SIZES[0])
    except ValueError:
        raise invalid(where, f"{pattern[:80]!r} is not a regular expression: check its syntax") from None
    raise invalid(where, f"is larger than {PATTERN_SIZES[-1] // MIB} MiB when compiled: {_SHORTEN}")


def _pattern_keyword(matchers: dict[str, Any]) -> type:
    """Returns a class that implements the schema keyword `pattern` with precompiled matchers.

    The library's own implementation would compile all patterns of a schema in one call.
    """

    class Pattern:
        def __init__(self, _part: object, pattern: str, _location: object) -> None:
            self._pattern = pattern

        def validate(self, value: object) -> None:
            if isinstance(value, str) and not matchers[self._pattern].is_valid(value):
                raise ValueError(f'{patches.dumps(value[:200])} does not match "{self._pattern}"')

    return Pattern


class _Rules:
    """A JSON Schema and its validator, which `advance` compiles step by step.

    Attributes:
        is_ready: Whether compilation has ended, with either a validator or a fault.
        fault: The error that makes the schema unusable. It is kept because finding it again would take just
            as long.
        steps: The cost of the latest check, in the steps of `cost.py`.
    """

    def __init__(self, text: str, *, is_new: bool = False) -> None:
        self.is_ready = False
        self.steps = 0
        self.fault: HoldfastError | None = None
        self._measures: dict[str, tuple[Any, int]] = {}
        self._work = self._compile(text, is_new)

    def advance(self) -> None:
        try:
            next(self._work)
        except StopIteration:
            self.is_ready = True
        except HoldfastError as error:
            self.is_ready = True
            self.fault = error
            self._measures.clear()

    async def finish(self, pause: Pause) -> None:
        """Compiles the rest of the schema, pausing between steps.

        Several calls may do this concurrently, and one that ends early leaves its progress to the next.
        """
        while not self.is_ready:
            await pause()
            self.advance()

    def _compile(self, text: str, is_new: bool) -> Iterator[None]:
        schema = patches.parsed(patches.within_size(text, "schema"), "schema")
        self.survey = Survey(schema)
        yield
        if is_new:
            draft = draft_of(schema)
            for location, part in self.survey.parts.values():
                check_keywords(part, location, draft)
        of_values = {
            part["pattern"]: (*location, "pattern")
            for location, part in self.survey.parts.values()
            if isinstance(part.get("pattern"), str)
        }
        factor = 1 if is_new else STORED_FACTOR
        yield from self._compile_patterns(self.survey.name_patterns, factor * NAME_PATTERNS_BYTES_MAX)
        yield from self._compile_patterns(
            [(location, pattern) for pattern, location in of_values.items()], factor * PATTERNS_BYTES_MAX
        )
        matchers = {pattern: self._measures[pattern][0] for pattern in of_values}
        self._measures.clear()
        yield
        try:
            self.validator = _library().validator_for(
                schema,
                retriever=_refuse,
                pattern_options=_library().RegexOptions(),
                keywords={"pattern": _pattern_keyword(matchers)},
                validate_formats=True,
                ignore_unknown_formats=not is_new,
            )
        except ValueError as error:
            raise _explained("schema", schema, error) from None

    def _compile_patterns(self, patterns: list[tuple[Location, str]], bytes_max: int) -> Iterator[None]:
        total = 0
        for location, pattern in patterns:
            if pattern not in self._measures:
                self._measures[pattern] = yield from _measured(pattern, patches.where(location))
            before = total
            total = total + self._measures[pattern][1]
            if total > bytes_max:
                message = f"with this one, the compiled patterns pass {bytes_max // MIB} MiB: {_SHORTEN}"
                raise invalid(patches.where(location), message)
            if total // MIB > before // MIB:
                yield


_stored: Final = lru_cache(maxsize=64)(_Rules)


async def check_new(text: str, pause: Pause) -> None:
    """Validates a schema before it is stored, and raises INVALID if it is not acceptable."""
    rules = _Rules(text, is_new=True)
    await rules.finish(pause)
    if rules.fault:
        raise rules.fault


def check_loaded(text: str) -> None:
    """Validates a schema from a dump, by the rules for stored ones. Raises INVALID.

    It cannot wait, so it raises BUSY if the schema takes long to compile. The next call continues.
    """
    rules = _stored(text)
    for _ in range(LOAD_STEPS):
        if not rules.is_ready:
            rules.advance()
    if not rules.is_ready:
        raise error_of(Reason.BUSY, "the schema is being compiled", retry_after_ms=10)
    fault = rules.fault
    if fault:
        raise invalid(fault.field, fault.message.removeprefix(f"{fault.field}: "))


async def prepare(text: str, pause: Pause) -> None:
    """Compiles a stored schema ahead of `check`, which raises any error in the schema."""
    await _stored(text).finish(pause)


def is_ready(text: str) -> bool:
    """Returns whether `check` can run without compiling the schema."""
    return _stored(text).is_ready


def is_slow(text: str) -> bool:
    """Returns whether this schema's last validation was so slow that other work should run first."""
    return _stored(text).steps > SLOW_STEPS


def check(text: str, desired: patches.Json) -> None:
    """Checks desired settings against a stored schema. Raises INVALID with the path of a bad setting."""
    rules = _stored(text)
    while not rules.is_ready:
        rules.advance()
    fault = rules.fault
    if fault:
        raise invalid(fault.field, fault.message.removeprefix(f"{fault.field}: ") + _REPLACE)
    rules.steps, path = steps_for(rules.survey.root, desired)
    if rules.steps > STEPS_MAX:
        raise invalid(
            patches.where(path),
            "would take too long to check: make it smaller, or give the schema fewer choices and simpler"
            " patterns for it",
        )
    if rules.validator.is_valid(desired):
        return
    rules.steps, _ = steps_for(rules.survey.root, desired, explaining=True)
    if rules.steps > STEPS_MAX:
        raise invalid("desired", "does not satisfy the schema, and has too many values to tell where")
    try:
        rules.validator.validate(desired)
    except ValueError as error:
        raise _explained("desired", desired, error, ", by the schema of the namespace") from None


def check_part(text: str, values: patches.Json) -> None:
    """Raises INVALID if a stored schema is sure to forbid one of these values, whatever the others are."""
    rules = _stored(text)
    while not rules.is_ready:
        rules.advance()
    if rules.fault:
        return
    rules.steps, _ = steps_for(rules.survey.root, values, explaining=True)
    if rules.steps > STEPS_MAX:
        return
    for error in rules.validator.iter_errors(values):
        is_of_object = type(patches.at(values, tuple(map(str, error.instance_path)))) is dict
        is_final = not is_of_object or error.kind.name in _OF_ANY_OBJECT
        if is_final and _CONDITIONAL.isdisjoint(error.evaluation_path):
            raise _explained("desired", values, error, ", by the schema of the namespace")


def _causes(error: Any) -> list[Any]:
    """Returns the error itself or, for anyOf and oneOf, the errors of the closest choices."""
    kind = getattr(error, "kind", None)
    choices = getattr(kind, "context", None)
    if not choices or not all(choices):  # a oneOf of which several hold has choices without errors
        return [error]

    def closeness(errors: list[Any]) -> tuple[bool, int]:
        names = {(each.kind.name, len(each.instance_path) - len(error.instance_path)) for each in errors}
        return names.isdisjoint({("type", 0), ("const", 1)}), len(errors[0].instance_path)

    closest = max(map(closeness, choices))
    return [cause for errors in choices if closeness(errors) == closest for cause in _causes(errors[0])]


def _explained(section: str, value: Any, error: Any, suffix: str = "") -> Exception:
    """Returns an error that quotes only the value at its path, which redaction at the node relies on."""
    first, *others = _causes(error)
    path = _path_of(first, section, value)
    alike = [first, *(each for each in others[:2] if each.instance_path == first.instance_path)]
    messages = dict.fromkeys(getattr(each, "message", str(each)) for each in alike)
    text = printable(", or ".join(messages)).partition(". Adjust configuration")[0]
    unexpected = getattr(getattr(first, "kind", None), "unexpected", None)
    if unexpected:
        text = printable(f"{text.partition(' (')[0]} ({unexpected[0]!r} was unexpected)")
    if text.startswith("Unknown format"):
        text += " for this draft: write one such as date-time, email, hostname, ipv4 or uri, or a pattern"
    if len(text) > 170:
        text = f"{text[:60]}...{text[-100:]}"
    return invalid(patches.where(path), text + suffix)


def _path_of(error: Any, section: str, value: Any) -> list[object]:
    path: list[object] = [section]
    for step in getattr(error, "instance_path", ()):
        name = step
        if isinstance(value, dict) and isinstance(step, int):  # the library reads the name 007 as a number
            alike = [each for each in value if each.isdecimal() and each.lstrip("0") == str(step).lstrip("0")]
            name = alike[0] if len(alike) == 1 else str(step)
        path.append(name)
        if isinstance(value, dict):
            value = value.get(name)
        else:
            value = value[name] if isinstance(value, list) else None
    kind: Any = getattr(error, "kind", None)
    unexpected = getattr(kind, "unexpected", [])
    if unexpected:
        path.append(unexpected[0])
    elif hasattr(kind, "property"):
        path.append(kind.property)
    return path
