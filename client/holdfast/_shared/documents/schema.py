"""Checks desired settings against a JSON Schema, with the library jsonschema-rs.

The check runs on a node's event loop, so its time must be bounded. Nothing is fetched, patterns run in linear
time, and references may not be recursive or expand beyond a limit.
"""

from __future__ import annotations

from collections import Counter
from functools import lru_cache
from typing import Any, Final, NoReturn
from urllib.parse import unquote

from holdfast._shared.documents import patches
from holdfast._shared.protocol.argument_types import invalid

EXPANDED_VALUES_MAX: Final = 40_000
EXPANDED_LEVELS_MAX: Final = 128
CHECK_STEPS_MAX, EXPLAIN_STEPS_MAX = 5_000_000, 20_000
"""Steps: values in the largest anyOf or oneOf, times values in the settings. Each limit takes about 0.1 s."""
_WITH_NAMES: Final = frozenset(
    "properties patternProperties $defs definitions dependentSchemas dependencies".split()  # noqa: SIM905
)
_WITH_SCHEMAS: Final = frozenset(
    "allOf anyOf oneOf not if then else items prefixItems additionalItems unevaluatedItems contains"  # noqa: SIM905
    " additionalProperties unevaluatedProperties propertyNames".split()
)
_NOTES: Final = frozenset(
    "title description default deprecated readOnly writeOnly examples $comment $schema $id $ref $anchor"  # noqa: SIM905
    " $dynamicAnchor $recursiveAnchor $vocabulary $defs definitions".split()
)
"""Every draft allows these keywords beside $ref."""
_KEYWORDS: Final = _WITH_NAMES.union(
    _WITH_SCHEMAS,
    "type enum const multipleOf maximum exclusiveMaximum minimum exclusiveMinimum maxLength minLength pattern"  # noqa: SIM905
    " maxItems minItems uniqueItems maxContains minContains maxProperties minProperties required format"
    " dependentRequired contentEncoding contentMediaType contentSchema discriminator".split(),
    _NOTES,
)
_AFTER_7: Final = (
    "prefixItems unevaluatedItems unevaluatedProperties dependentRequired dependentSchemas"
    " maxContains minContains"
)
_IGNORED: Final = {
    "2019-09": "prefixItems",
    "draft-07": _AFTER_7,
    "draft-06": f"{_AFTER_7} if then else",
    "draft-04": f"{_AFTER_7} if then else const contains propertyNames",
}
"""The keywords that each older draft lacks."""


def _refuse(uri: str) -> NoReturn:
    raise ValueError(f"{uri} is not fetched: put it under $defs")


@lru_cache(maxsize=64)
def compiled(text: str, *, is_new: bool = False) -> tuple[Any, int]:
    """The validator, and the number of values in its largest anyOf or oneOf. Raises INVALID.

    is_new: also refuse likely mistakes. A stored schema skips these checks, so that new ones cannot break it.
    """
    try:
        import jsonschema_rs  # only nodes are sure to have it
    except ImportError:
        raise invalid("schema", "needs a package here: pip install jsonschema-rs") from None
    schema = patches.parsed(patches.within_size(text, "schema"), "schema")
    widest = _check_references(schema)
    if is_new:
        draft = next((name for name in _IGNORED if name in str(schema.get("$schema"))), "")
        _check_keywords(schema, ("schema",), draft)
    try:
        return jsonschema_rs.validator_for(
            schema,
            retriever=_refuse,
            pattern_options=jsonschema_rs.RegexOptions(),
            validate_formats=True,
            ignore_unknown_formats=not is_new,
        ), widest
    except ValueError as problem:
        raise _explained("schema", schema, problem) from None


def check(text: str, desired: patches.Json) -> None:
    """Raises INVALID with the path of a bad setting."""
    validator, widest = compiled(text)
    steps = widest and widest * (patches.dumps(desired).count(",") + 1)
    if steps > CHECK_STEPS_MAX:
        raise invalid("desired", "has too many values for an anyOf or oneOf of the schema: use enum there")
    if validator.is_valid(desired):
        return
    if steps > EXPLAIN_STEPS_MAX:
        raise invalid("desired", "does not satisfy the schema, and has too many values to tell where")
    try:
        validator.validate(desired)
    except ValueError as problem:
        raise _explained("desired", desired, problem, ", by the schema of the namespace") from None


def _explained(section: str, value: Any, problem: Any, suffix: str = "") -> Exception:
    kind, path = getattr(problem, "kind", None), [section]
    for step in getattr(problem, "instance_path", ()):
        name = step
        if isinstance(value, dict) and isinstance(step, int):  # the library reads the name 007 as a number
            alike = [each for each in value if each.isdecimal() and each.lstrip("0") == str(step).lstrip("0")]
            name = alike[0] if len(alike) == 1 else str(step)
        path.append(name)
        value = (
            value.get(name) if isinstance(value, dict) else value[name] if isinstance(value, list) else None
        )
    path += getattr(kind, "unexpected", [])[:1] or ([kind.property] if hasattr(kind, "property") else [])  # type: ignore[union-attr]
    text = patches.printable(getattr(problem, "message", str(problem))).partition(". Adjust configuration")[0]
    if getattr(kind, "format", "") == "regex":
        text += ": check its syntax; lookaround and backreferences are not supported"
    return invalid(
        patches.where(path), (f"{text[:60]}...{text[-100:]}" if len(text) > 170 else text) + suffix
    )


def _check_keywords(schema: Any, path: tuple[object, ...], draft: str) -> None:
    """Refuses unknown keywords. The standard ignores them, so a typo would silently accept everything."""
    for at, each in enumerate(schema) if isinstance(schema, list) else ():
        _check_keywords(each, (*path, at), draft)
    for word, inner in schema.items() if isinstance(schema, dict) else ():
        if word not in _KEYWORDS and not word.startswith("x-"):
            message = (
                "is no keyword of JSON Schema: put settings under `properties`, and x- before your own words"
            )
            raise invalid(patches.where((*path, word)), message)
        is_beside_ref = draft.startswith("draft") and "$ref" in schema and word in _KEYWORDS - _NOTES
        if is_beside_ref or word in _IGNORED.get(draft, "").split():
            raise invalid(patches.where((*path, word)), f"has no effect here in {draft}: leave out $schema")
        if word in _WITH_SCHEMAS:
            _check_keywords(inner, (*path, word), draft)
        for name, each in inner.items() if word in _WITH_NAMES and isinstance(inner, dict) else ():
            _check_keywords(each, (*path, word, name), draft)


def _check_references(schema: patches.Json) -> int:
    """Checks that references stay within limits. Returns the size of the largest anyOf or oneOf."""
    waiting: list[tuple[Any, int, int]] = [(schema, 0, 0)]  # value, level, enclosing anyOf or oneOf
    for at, (value, level, outer) in enumerate(waiting, 1):
        named = (
            dict(value)
            if isinstance(value, dict)
            else dict(enumerate(value))
            if isinstance(value, list)
            else {}
        )
        for word in ("$dynamicRef", "$recursiveRef", "$id"):
            if isinstance(named.get(word), str) and (level or word != "$id"):
                raise invalid("schema", f"{word} is not supported inside it: use $ref and $defs")
        if isinstance(named.get("$ref"), str):
            named["$ref"] = _target(schema, named["$ref"])
        waiting += [
            (item, level + 1, outer or at * (name in ("anyOf", "oneOf"))) for name, item in named.items()
        ]
        if level > EXPANDED_LEVELS_MAX or len(waiting) > EXPANDED_VALUES_MAX:
            raise invalid("schema", f"its $ref recur, or expand to more than {EXPANDED_VALUES_MAX} values")
    return max(Counter(choice for _, _, choice in waiting if choice).values(), default=0)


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
