"""Estimates the cost of a JSON Schema validation in advance, because the library cannot be interrupted.

`Survey` expands the references, and adds up what the keywords cost at each path of the settings.
`steps_for` totals that for one document. A step is about 10 ns, if everything takes its worst case.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Json
from holdfast._shared.documents.schema.keywords import DEFINITIONS, IN_PLACE, NOTES, Location, subschemas
from holdfast._shared.protocol.argument_types import invalid

EXPANDED_VALUES_MAX: Final = 40_000
EXPANDED_LEVELS_MAX: Final = 128
HUGE_NUMBERS_MAX: Final = 400
"""The most numbers of extreme magnitude in a schema.

The library searches the schema's lists for duplicates, and the hashes of such numbers collide.
"""
STEPS_MAX: Final = 20_000_000
_VISIT_STEPS = 100
"""The cost of visiting a value in `steps_for`."""
_ERROR_STEPS = 500
"""The cost of the library's error for one anyOf choice."""
_STEPS: Final = {"pattern": 300, "multipleOf": 200, "format": 100}
"""The cost of a keyword for each value. Keywords that are not listed cost 3 steps."""
_CHARACTER_STEPS: Final = {"format": 20, "contentMediaType": 5, "contentEncoding": 1}
_BYTE_STEPS: Final = {"pattern": 5, "uniqueItems": 10}
_FRACTION_STEPS = 100
"""The cost of comparing a double, which is slow because the library compares numbers exactly."""
_HUGE_STEPS = 10_000
"""The cost of comparing a number beyond 64 bits, which is slow for the same reason."""
_COMPARING: Final = (
    "enum",
    "const",
    "multipleOf",
    "minimum",
    "maximum",
    "exclusiveMinimum",
    "exclusiveMaximum",
)
_NUMBER: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|([0-9][0-9.e+-]*)')
_ONCE: Final = ("properties", "additionalProperties", "items", "prefixItems", *DEFINITIONS)
"""Keywords whose schemas are applied only once.

An `unevaluated` keyword only asks which members they cover.
"""
_MEMBERS = 0
"""The wildcard for all values in an object or array."""
_NAMES = 1
"""The wildcard for all names in an object."""

_TOKEN: Final = re.compile(r"\\[pPux]\{[^}]*\}|\\.|\[(?:\\.|[^\]\\])*\]|\{[0-9, ]{1,20}\}|.", re.DOTALL)


@dataclass(slots=True)
class PathCost:
    """The cost, in steps, of validating the value at one path of the settings against the schema.

    Attributes:
        each: The cost for a value of any type.
        character: The cost for each character of a string.
        byte: The cost for each byte of an object or array.
        numbers: How many numbers in the schema the value is compared with.
        unique: How often the value's items are compared with each other.
        choices: The number of keywords within anyOf and oneOf. An explanation has an error for each of them.
        inner: The costs at the nested paths, keyed by field name, `_MEMBERS` or `_NAMES`.
    """

    each: int = 0
    character: int = 0
    byte: int = 0
    numbers: int = 0
    unique: int = 0
    choices: int = 0
    inner: defaultdict[str | int, PathCost] = field(default_factory=lambda: defaultdict(PathCost))


class _Use(NamedTuple):
    """The context in which a subschema is applied, which determines its cost.

    Attributes:
        at_path: The cost at the path of the values that the part applies to.
        level: How many schemas and references enclose the part.
        times: How often the part is applied to a value.
        is_choice: Whether the part is within anyOf or oneOf.
        is_repeated: Whether an `unevaluated` keyword at this path applies the part again.
    """

    at_path: PathCost
    level: int = 0
    times: int = 1
    is_choice: bool = False
    is_repeated: bool = False


class Survey:
    """The parts of a schema and their costs.

    The constructor raises INVALID if references leave the schema, are recursive, or expand too far.

    Attributes:
        root: The cost for the settings as a whole.
        parts: Each distinct subschema with its location, keyed by its `id`.
        name_patterns: The patterns of patternProperties, repeated as often as the library compiles them.
    """

    def __init__(self, schema: Json) -> None:
        self.root = PathCost()
        self.parts: dict[int, tuple[Location, Json]] = {}
        self.name_patterns: list[tuple[Location, str]] = []
        self._schema = schema
        self._values = 0
        self._costs: dict[int, PathCost] = {}
        if _number_steps(patches.dumps(schema)).count(_HUGE_STEPS) > HUGE_NUMBERS_MAX:
            raise invalid("schema", f"has more than {HUGE_NUMBERS_MAX} numbers beyond 1e18 or below 1e-18")
        self._visit(schema, ("schema",), _Use(self.root))

    def _visit(self, part: Any, location: Location, use: _Use) -> None:
        keywords = part if isinstance(part, dict) else {}
        self._values += use.times * (1 + len(keywords))
        if use.level > EXPANDED_LEVELS_MAX:
            raise invalid(patches.where(location), "its $ref recur: write out the levels that you need")
        if self._values > EXPANDED_VALUES_MAX:
            raise invalid(
                "schema",
                f"expands to more than {EXPANDED_VALUES_MAX} values: its $ref recur or multiply, or its"
                " `unevaluated` keywords are nested",
            )
        use.at_path.each += use.times
        if use.is_choice:
            use.at_path.choices += len(keywords) or 1
        if keywords:
            self._add(keywords, location, use)
            self._descend(keywords, location, use)

    def _add(self, part: Json, location: Location, use: _Use) -> None:
        if id(part) not in self.parts:
            _check_base(part, location)
            self._costs[id(part)] = _cost(part)
            self.parts[id(part)] = location, part
        cost = self._costs[id(part)]
        at_path = use.at_path
        at_path.each += use.times * cost.each
        at_path.character += use.times * cost.character
        at_path.byte += use.times * cost.byte
        at_path.numbers += use.times * cost.numbers
        at_path.unique += use.times * cost.unique

    def _descend(self, part: Json, location: Location, use: _Use) -> None:
        is_repeated = use.is_repeated or "unevaluatedProperties" in part or "unevaluatedItems" in part
        level = use.level + 1
        repeated = use.times
        if is_repeated:
            repeated *= 2
        if isinstance(part.get("$ref"), str):
            target, at = _target(self._schema, part["$ref"], location)
            self._visit(target, at, _Use(use.at_path, level, repeated, use.is_choice, is_repeated))
        for word, value in part.items():
            is_choice = use.is_choice or word in ("anyOf", "oneOf")
            times = use.times if word in _ONCE else repeated
            if word == "properties":
                use.at_path.inner[_MEMBERS].each += 3 * times
            for step, inner in subschemas(word, value):
                at = (*location, word, *step)
                if word == "patternProperties":
                    names = use.at_path.inner[_NAMES]
                    names.each += 10 * times
                    names.character += times * _width(str(step[0]))
                    self.name_patterns += [(at, str(step[0]))] * times
                at_path = _path_cost_for(word, step, use.at_path)
                self._visit(
                    inner, at, _Use(at_path, level, times, is_choice, is_repeated and word in IN_PLACE)
                )


def _path_cost_for(word: str, step: Location, at_path: PathCost) -> PathCost:
    """Returns the `PathCost` for the values that a subschema of this keyword validates."""
    if word in IN_PLACE:
        return at_path
    if word in DEFINITIONS:
        return PathCost()
    if word == "properties":
        return at_path.inner[str(step[0])]
    if word == "propertyNames":
        return at_path.inner[_NAMES]
    return at_path.inner[_MEMBERS]


def _cost(part: Json) -> PathCost:
    """Returns the validation cost of a schema object's own keywords, excluding their subschemas."""
    cost = PathCost(numbers="integer" in str(part.get("type")), unique="uniqueItems" in part)
    for word, value in part.items():
        if word in NOTES or word.startswith("x-"):
            continue
        cost.each += _STEPS.get(word, 3)
        cost.character += _CHARACTER_STEPS.get(word, 0)
        cost.byte += _BYTE_STEPS.get(word, 0)
        if word in _COMPARING:
            text = patches.dumps(value)
            numbers = _number_steps(text)
            cost.numbers += len(numbers)
            cost.each += sum(numbers) + len(text) // 8
        elif word in ("required", "dependentRequired", "dependencies"):
            cost.each += len(patches.dumps(value))
        elif word == "properties" and isinstance(value, dict):
            cost.each += 3 * len(value)
        elif word == "pattern":
            cost.character += _width(str(value))
        elif word in ("minLength", "maxLength"):
            cost.character += 1
    return cost


def _number_steps(text: str) -> list[int]:
    """Returns the cost that each number in a JSON text adds to a comparison."""
    steps = []
    for number in _NUMBER.findall(text):
        if not number:
            continue
        if not 1e-18 < (float(number) or 1) < 1e18:
            steps.append(_HUGE_STEPS)
        elif number.isdecimal():
            steps.append(1)
        else:
            steps.append(_FRACTION_STEPS)
    return steps


def _width(pattern: str) -> int:
    """Returns how many positions of a regular expression can be active at once during a match.

    Each position costs one step per character.
    """
    tokens = _TOKEN.findall(pattern)
    repeats = [token for token in tokens if token[0] in "*+?{"]
    if tokens[:1] == ["^"] and len(repeats) <= 1 and "|" not in tokens and "(" not in tokens:
        return 1
    groups, last = [0], 0  # the positions in each open group, and in what a count would repeat
    for token in tokens:
        if token == "(":  # noqa: S105 - no password
            groups.append(0)
        elif token == ")" and len(groups) > 1:  # noqa: S105 - no password
            last = groups.pop()
            groups[-1] += last
        elif token[0] == "{":
            count = max(map(int, re.findall("[0-9]+", token)), default=1) or 1
            groups[-1] += last * (count - 1)
            last = min(last * count, STEPS_MAX)
        elif token not in ("*", "+", "?", "|"):
            last = 1
            groups[-1] += 1
    return sum(groups)


def _check_base(part: Json, location: Location) -> None:
    """Rejects schema keywords that would make a `$ref` resolve differently than `_target` assumes."""
    inner = ("$id", "id") if len(location) > 1 else ()
    for word in ("$dynamicRef", "$recursiveRef", *inner):
        value = part.get(word)
        if isinstance(value, str) and not (word in inner and value.startswith("#")):
            message = "is not supported inside a schema: leave it out, and use $ref and $defs"
            raise invalid(patches.where((*location, word)), message)


def _target(value: Any, reference: str, location: Location) -> tuple[Any, Location]:
    start, *steps = unquote(reference).split("/")
    names = [step.replace("~1", "/").replace("~0", "~") for step in steps]
    where = patches.where((*location, "$ref"))
    if start != "#":
        cause = "is an anchor" if start.startswith("#") else "is another file, and nothing is fetched"
        raise invalid(where, f"{reference[:80]!r} {cause}: put it under $defs, and write #/$defs/NAME")
    try:
        for name in names:
            value = value[int(name) if isinstance(value, list) else name]
    except LookupError, ValueError, TypeError:
        raise invalid(where, f"this schema has no part {reference[:80]!r}") from None
    return value, ("schema", *names)


def _visits(at_path: PathCost, value: Any, path: Location) -> Iterator[tuple[PathCost, Any, Location]]:
    yield at_path, value, path
    if at_path.inner and isinstance(value, dict | list):
        members = value.items() if isinstance(value, dict) else enumerate(value)
        for name, member in members:
            is_named = isinstance(name, str)
            if is_named and name in at_path.inner:
                yield from _visits(at_path.inner[name], member, (*path, name))
            if is_named and _NAMES in at_path.inner:
                yield at_path.inner[_NAMES], name, path
            if _MEMBERS in at_path.inner:
                yield from _visits(at_path.inner[_MEMBERS], member, (*path, name) if is_named else path)


def steps_for(root: PathCost, settings: Json, *, explaining: bool = False) -> tuple[int, Location]:
    """Returns the worst-case cost of validating the settings, and the path where it exceeds `STEPS_MAX`.

    The path is empty if the cost stays within that limit.
    """
    steps = 0
    for at_path, value, path in _visits(root, settings, ("desired",)):
        steps += _VISIT_STEPS + at_path.each
        if isinstance(value, str):
            steps += at_path.character * len(value)
        elif at_path.byte or (at_path.numbers and not (type(value) is int and value.bit_length() < 60)):
            text = patches.dumps(value)
            numbers = _number_steps(text)
            steps += _VISIT_STEPS * (2 + len(numbers)) + (at_path.byte + 1) * len(text)
            steps += at_path.numbers * max(numbers, default=0)
            steps += (
                at_path.unique * _FRACTION_STEPS * numbers.count(_HUGE_STEPS) ** 2
            )  # their hashes collide
        if explaining and at_path.choices:  # each error has a copy of the value
            steps += at_path.choices * (_ERROR_STEPS + 10 * len(patches.dumps(value)))
        if steps > STEPS_MAX:
            return steps, path
    return steps, ()
