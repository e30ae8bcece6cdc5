"""The one rule that says who decides a setting, as pure functions.

A device's own value wins. Each other field gets the first value that is *offered* for it: by its groups in
the order of their priority, then by groups that the namespace does not know, and last by a fallback.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from holdfast._shared.documents import patches
from holdfast._shared.documents.groups import Default, GroupRule, Trials
from holdfast._shared.documents.inheritance import FALLBACK
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.path_set import PathSet

Offer = tuple[str, Mapping[Path, Default]]
"""The name of a group, or FALLBACK, and the values that it has for a device."""


class Composed(NamedTuple):
    """A device's settings. `sources` has the group and the default of each field that is not its own."""

    desired: Json
    sources: dict[Path, tuple[str, Default]]


def compose(own: Json, offers: Iterable[Offer], unset: PathSet) -> Composed:
    desired = patches.merged({}, own)
    sources = {}
    for group, defaults in offers:
        allowed = defaults
        if unset:
            allowed = {at: it for at, it in defaults.items() if not unset.overlaps(at)}
        for path, default in allowed.items():
            if _fill(desired, path, default.value):
                sources[path] = group, default
    return Composed(desired, sources)


def _fill(values: Json, path: Path, value: Any) -> bool:
    """Sets a field unless it has a value, or lies inside one that is no object. Returns whether it did."""
    for name in path[:-1]:
        values = values.setdefault(name, {})
        if type(values) is not dict:
            return False
    if path[-1] in values:
        return False
    values[path[-1]] = value
    return True


def without(desired: Json, paths: Iterable[Path]) -> Json:
    """Returns a copy without these fields, and without the objects that had no others."""
    remaining = patches.merged({}, desired)
    for path in paths:
        _remove(remaining, path)
    return remaining


def _remove(values: Json, path: Path) -> None:
    name = path[0]
    if len(path) == 1:
        values.pop(name, None)
        return
    inner = values.get(name)
    if type(inner) is dict and path[1] in inner:
        _remove(inner, path[1:])
        if not inner:
            del values[name]


def offers_of_groups(rules: Sequence[GroupRule], trials: Trials, winners: Mapping[Path, str]) -> list[Offer]:
    """Returns what a device's groups offer. `rules` is the result of `Groups.of_device`."""
    offers: list[tuple[GroupRule, Mapping[Path, Default]]] = []
    for rule in rules:
        if trials and any(each.id in trials for each in rule.candidates):
            offers.append((rule, rule.defaults_with(trials)))
        else:
            offers.append((rule, rule.defaults))
    if winners:
        won = [(rule, {at: it[at] for at in it if winners.get(at) == rule.name}) for rule, it in offers]
        offers = sorted(won + offers, key=lambda each: -each[0].present_priority)
    return [(rule.name, defaults) for rule, defaults in offers]


def defaults_at(paths: Iterable[Path], desired: Json) -> dict[Path, Default]:
    """Returns the values that a device has at these paths, so that they can be offered again."""
    values = ((path, patches.at(desired, path)) for path in paths)
    return {path: Default(value, None) for path, value in values if value is not None}


def offer_of_fallbacks(fallbacks: Mapping[Path, Any]) -> Offer:
    return FALLBACK, {path: Default(value, None) for path, value in fallbacks.items() if value is not None}
