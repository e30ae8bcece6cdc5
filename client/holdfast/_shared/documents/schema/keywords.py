"""Finds mistakes in the keywords of a JSON Schema that the standard tells a validator to ignore.

Invariant: in a new schema, each keyword has an effect or is a note such as `title`. Otherwise a typo would
silently accept everything.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator
from typing import Any, Final

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Json
from holdfast._shared.protocol.argument_types import invalid

Location = tuple[object, ...]
"""The path to a part of a schema, whose first element is always the word schema."""


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


DEFINITIONS: Final = _words("$defs definitions")
IN_PLACE: Final = _words("allOf anyOf oneOf not if then else dependentSchemas dependencies")
"""Keywords whose subschemas apply to the same value as the schema around them."""
_WITH_NAMES: Final = DEFINITIONS | _words("properties patternProperties dependentSchemas dependencies")
_WITH_SCHEMAS: Final = IN_PLACE.union(
    _WITH_NAMES,
    _words("items prefixItems additionalItems unevaluatedItems contains"),
    _words("additionalProperties unevaluatedProperties propertyNames"),
)
NOTES: Final = DEFINITIONS | _words(
    "title description default deprecated readOnly writeOnly examples $comment $schema $id id $ref $anchor"
    " $dynamicAnchor $recursiveAnchor $vocabulary"
)
"""Keywords that validate nothing themselves, and that every draft allows beside $ref."""
_BY_TYPE: Final = {
    "number": "multipleOf maximum exclusiveMaximum minimum exclusiveMinimum",
    "string": "maxLength minLength pattern format contentEncoding contentMediaType",
    "array": "items prefixItems additionalItems unevaluatedItems contains maxContains minContains maxItems"
    " minItems uniqueItems",
    "object": "properties patternProperties additionalProperties unevaluatedProperties propertyNames required"
    " maxProperties minProperties dependentRequired dependentSchemas dependencies",
}
_TYPE_OF: Final = {word: name for name, words in _BY_TYPE.items() for word in words.split()}
_TYPES: Final = ("string", "integer", "number", "boolean", "object", "array", "null")
_KEYWORDS: Final = NOTES.union(_WITH_SCHEMAS, _TYPE_OF, _words("type enum const discriminator"))
_PARTNERS: Final = {
    "if": ("then", "else"),
    "then": ("if",),
    "else": ("if",),
    "maxContains": ("contains",),
    "minContains": ("contains",),
    "discriminator": ("oneOf", "anyOf"),
}
"""For each dependent keyword, the keywords of which it needs one to have any effect."""
_CONTENTS: Final = {"contentEncoding": "base64", "contentMediaType": "application/json"}
"""The only content formats that are checked, and only by drafts 6 and 7."""
_UNCHECKED: Final = "is never checked: write it as x-{word}"
_ELSEWHERE: Final = {
    "id": "is called $id after draft-04: write that, or name draft-04 in $schema",
    "nullable": "belongs to OpenAPI: leave it out, because null deletes a setting",
    "contentSchema": _UNCHECKED,
}

_DRAFT: Final = re.compile(
    r"(?:https?://json-schema\.org/(?:(draft-0[467])/|draft/(2019-09|2020-12)/)?schema#?)?"
)
"""Matches a $schema URL. A URL without a draft, as generators like GenSON write, means the latest."""
_LATEST: Final = "2020-12"
_AFTER_7: Final = _words(
    "prefixItems unevaluatedItems unevaluatedProperties dependentRequired dependentSchemas"
    " maxContains minContains"
)
_LACKS: Final = {
    _LATEST: frozenset(),
    "2019-09": _words("prefixItems"),
    "draft-07": _AFTER_7,
    "draft-06": _AFTER_7 | _words("if then else"),
    "draft-04": _AFTER_7 | _words("if then else const contains propertyNames"),
}


def subschemas(word: str, value: Any) -> Iterator[tuple[Location, Any]]:
    """Yields the schemas in the value of a keyword, each with the name or index that leads to it."""
    if word in _WITH_NAMES:
        if isinstance(value, dict):
            yield from (((name,), each) for name, each in value.items())
    elif word in _WITH_SCHEMAS and isinstance(value, list):
        yield from (((index,), each) for index, each in enumerate(value))
    elif word in _WITH_SCHEMAS:
        yield (), value


def draft_of(schema: Json) -> str:
    """Returns the draft that a schema names. Raises INVALID if it is not supported."""
    match = _DRAFT.fullmatch(str(schema.get("$schema", "")))
    if match:
        return match[1] or match[2] or _LATEST
    raise invalid(
        "schema/$schema",
        f"{str(schema['$schema'])[:80]!r} is not draft 4, 6, 7, 2019-09 or 2020-12: leave it out, or write"
        " it as http://json-schema.org/draft-07/schema# or https://json-schema.org/draft/2020-12/schema",
    )


def check_keywords(part: Json, location: Location, draft: str) -> None:
    """Checks the keywords of one part of a schema, but not its subschemas. Raises INVALID."""
    for word in sorted(part, key=lambda each: each != "type"):  # the others are compared with the type
        if word.startswith("x-"):
            continue
        mistake = (
            _unknown(word, draft)
            or _misspelled(word, part, draft)
            or _no_schema(word, part[word])
            or _idle(word, part, draft)
        )
        if mistake:
            raise invalid(patches.where((*location, word)), mistake)


def _unknown(word: str, draft: str) -> str:
    if word in _ELSEWHERE and (word, draft) != ("id", "draft-04"):
        return _ELSEWHERE[word].format(word=word)
    if word in _KEYWORDS:
        return ""
    likely = difflib.get_close_matches(word[:40], _KEYWORDS - {"id"}, 1, 0.75)
    advice = "put settings under `properties`, and x- before your own words"
    if likely:
        advice = f"write {likely[0]}, or {advice}"
    return f"is not a JSON Schema keyword: {advice}"


def _types(part: Json) -> list[Any]:
    given = part.get("type", [])
    if isinstance(given, list):
        return given
    return [given]


def _misspelled(word: str, part: Json, draft: str) -> str:
    """Returns an error message for a value that only another draft or language allows, or else "".

    The library refuses such values without saying why.
    """
    value = part[word]
    if word == "type":
        wrong = [name for name in _types(part) if name not in _TYPES]
        if wrong:
            return f"{patches.dumps(wrong[0])[:40]} is not a type: write one of {', '.join(_TYPES)}"
    if word == "required" and isinstance(value, bool):
        return 'is a list of names beside `properties`, such as ["mode"]'
    if word.startswith("exclusive") and isinstance(value, bool) != (draft == "draft-04"):
        return f"is true or false in draft-04 and the limit itself in later drafts; this schema is {draft}"
    if word == "items" and isinstance(value, list) and draft == _LATEST:
        return f"is one schema in {draft}: a list of them is called prefixItems"
    if word == "$schema" and draft_of(part) != draft:
        return f"differs from the draft of the whole schema, {draft}: leave it out"
    return ""


def _no_schema(word: str, value: Any) -> str:
    for step, inner in subschemas(word, value):
        if not isinstance(inner, dict | bool) and not (word == "dependencies" and isinstance(inner, list)):
            description = "".join(f"{name!r} " for name in step) + f"is {patches.dumps(inner)[:40]}"
            return f'{description}, but must be a schema such as {{"type": "string"}}, or true or false'
    return ""


def _idle(word: str, part: Json, draft: str) -> str:
    """Returns why a keyword has no effect where it occurs, or "" if it has one."""
    if word in _LACKS[draft] or (draft.startswith("draft") and "$ref" in part and word not in NOTES):
        return f"has no effect here in {draft}: leave out $schema"
    if word in _PARTNERS and not any(partner in part for partner in _PARTNERS[word]):
        return f"has no effect without {' or '.join(_PARTNERS[word])}"
    if word == "additionalItems" and not isinstance(part.get("items"), list):
        return "has no effect unless `items` is a list; after prefixItems, it is called items"
    if word in _CONTENTS and (draft not in ("draft-06", "draft-07") or part[word] != _CONTENTS[word]):
        return _UNCHECKED.format(word=word)
    types = {"number" if name == "integer" else name for name in _types(part)}
    if types and word in _TYPE_OF and _TYPE_OF[word] not in types:
        return f"has no effect on the type {' or '.join(_types(part))}: it is for {_TYPE_OF[word]}s"
    return ""
