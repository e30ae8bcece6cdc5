"""Describes the values of the Helm chart as plain data: what a user may set, and what applies otherwise."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import yaml

CHART: Final = "deploy/helm/holdfast"
_NO_DEFAULT: Final = object()

Described = dict[str, Any]


def describe(tree: Path) -> Described:
    """The path of each value, such as `backup.keep` or `extraEnv[].name` -> its types, bounds and default."""
    schema = json.loads((tree / CHART / "values.schema.json").read_text())
    defaults = yaml.safe_load((tree / CHART / "values.yaml").read_text())
    return dict(_values_in(schema, defaults, "", schema["definitions"]))


def _values_in(rule: Described, default: Any, path: str, definitions: Described) -> Iterator[tuple[str, Any]]:
    if "$ref" in rule:
        rule = definitions[rule["$ref"].rpartition("/")[2]]
    if "properties" not in rule:
        # As text, because the elements of a default list may neither go nor come.
        yield path, _allowed(rule) | ({} if default is _NO_DEFAULT else {"default": json.dumps(default)})
    for name, inner in rule.get("properties", {}).items():
        inner_default = _NO_DEFAULT if default is _NO_DEFAULT else default.get(name, _NO_DEFAULT)
        yield from _values_in(inner, inner_default, f"{path}.{name}".lstrip("."), definitions)
    if "items" in rule:
        yield from _values_in(rule["items"], _NO_DEFAULT, f"{path}[]", definitions)


def _allowed(rule: Described) -> Described:
    found: Described = {"takes": []}
    for variant in rule.get("oneOf", [rule]):
        kinds = variant.get("enum") or variant.get("type") or variant["const"]
        found["takes"] += kinds if isinstance(kinds, list) else [kinds]
        if variant.keys() & {"minimum", "maximum"}:
            found["bounds"] = [variant.get("minimum"), variant.get("maximum")]
    return found
