"""Decides which defaults are *withheld* from a device, because they would break the schema or a limit.

Invariant: fitting the result again changes nothing. See docs/internals/groups.md.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Any, Final

from holdfast._shared.documents import composing, patches, schema
from holdfast._shared.documents.composing import Composed, Offer
from holdfast._shared.documents.groups import Default
from holdfast._shared.documents.inheritance import FALLBACK
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.path_set import PathSet
from holdfast.errors import InvalidError

SMALL_CHARS: Final = 4 * patches.FIELDS_MAX
"""JSON up to this length cannot exceed a document's limits on fields and bytes."""
PROBLEM_CHARS_MAX: Final = 200
FIELDS_TRIED_MAX: Final = 64
"""Each try checks all settings against the schema."""
WITHHELD: Final = "withheld"
"""How the problem of a device begins if defaults do not fit."""
_FULL: Final = f"{WITHHELD}, because the namespace is full"


@dataclass
class Fitting:
    """Fits defaults into a device's settings.

    Attributes:
        before: The settings that it has. Only values that are new to them are withheld.
        read_schema: As `Conditions.schema`.
        has_room: As in `Conditions`.
    """

    before: Json
    read_schema: Callable[[], str]
    has_room: bool

    def fitted(self, own: Json, offers: list[Offer], unset: PathSet) -> tuple[Composed, dict[str, str]]:
        """Composes the settings with all the new values that fit, and names the groups of the others.

        It repeats that as the next write would, until nothing changes. That ends, because a round only adds
        values, or replaces them by those of an earlier offer.
        """
        fitting = self
        while True:
            composed, withheld = fitting._fitted_once(own, offers, unset)
            if not withheld or not patches.difference(fitting.before, composed.desired):
                return composed, withheld
            fitting = replace(self, before=composed.desired)
            offers = _still_offered(offers, composed.desired)

    def making_way(self, composed: Composed) -> Fitting:
        """Returns a fitting that also withholds defaults which the device has, if the settings then fit.

        It tries to do without one field, then without one group, and then without all.
        """
        paths = [*reversed(composed.sources)]
        by_group = ([*each] for _, each in groupby(paths, lambda path: composed.sources[path][0]))
        for dropped in ([], *([path] for path in paths[:FIELDS_TRIED_MAX]), *by_group, paths):
            fitting = replace(self, before=composing.without(composed.desired, dropped))
            if not fitting._objection(Composed(fitting.before, {})):
                return fitting
        return self

    def _fitted_once(self, own: Json, offers: list[Offer], unset: PathSet) -> tuple[Composed, dict[str, str]]:
        wanted = composing.compose(own, offers, unset)
        if not self._has_new(wanted):
            return wanted, {}
        objection = self._objection(wanted)
        if not objection:
            return wanted, {}
        composed = self._without_misfits(own, offers, unset, _groups_beyond(wanted, self.before))
        return composed, dict.fromkeys(_groups_beyond(wanted, composed.desired), objection)

    def _without_misfits(self, own: Json, offers: list[Offer], unset: PathSet, adding: list[str]) -> Composed:
        """Withholds values of one group, or else of all. It spares the fields that the device has."""
        assert adding, "some group gives a new value"

        def without(groups: Collection[str], is_withheld: Callable[[Path, Any], bool]) -> Composed:
            def rest(defaults: Mapping[Path, Default]) -> dict[Path, Default]:
                return {path: it for path, it in defaults.items() if not is_withheld(path, it.value)}

            fewer = [(group, rest(defaults) if group in groups else defaults) for group, defaults in offers]
            return composing.compose(own, fewer, unset)

        choices = [[group] for group in reversed(adding)]
        if len(adding) > 1:
            choices.append(adding)
        every = dict(offers)
        for groups in choices:
            for is_withheld in (self._is_added, self._is_new):
                composed = without(groups, is_withheld)
                if not self._objection(composed):
                    return composed
        # Lower groups have taken their place, or the settings do not fit in any case.
        replaced = without(every, self._is_added)
        least = without(every, self._is_new)
        if self._objection(replaced) in ("", self._objection(least)):
            return replaced
        return least

    def _is_added(self, path: Path, _: Any) -> bool:
        return patches.at(self.before, path) is None

    def _is_new(self, path: Path, value: Any) -> bool:
        return not patches.is_identical(patches.at(self.before, path), value)

    def _has_new(self, composed: Composed) -> bool:
        return any(self._is_new(path, default.value) for path, (_, default) in composed.sources.items())

    def _objection(self, composed: Composed) -> str:
        """Returns why settings with new defaults cannot be stored, or "" if they can."""
        if not self.has_room and self._has_new(composed):
            return _FULL
        try:
            check_limits(composed.desired)
            text = self.read_schema()
            if text:
                schema.check(text, composed.desired)
        except InvalidError as refusal:
            return f"{WITHHELD}: {refusal.message}"[:PROBLEM_CHARS_MAX]
        return ""


def check_limits(desired: Json) -> None:
    """Raises INVALID if a document cannot have these settings."""
    text = patches.encoded(desired)
    if len(text) > SMALL_CHARS:
        patches.within_size(text, "desired", "would have")
        patches.check_count(len(patches.fields(desired)), "desired", "would have")


def _still_offered(offers: list[Offer], desired: Json) -> list[Offer]:
    """A fallback is forgotten once its field has no value (`fallbacks_after`)."""
    return [
        (
            group,
            {at: it for at, it in values.items() if group != FALLBACK or patches.at(desired, at) is not None},
        )
        for group, values in offers
    ]


def _groups_beyond(composed: Composed, desired: Json) -> list[str]:
    """Returns the groups that give a value which `desired` lacks, with the winner first."""
    groups = (
        group
        for path, (group, default) in composed.sources.items()
        if not patches.is_identical(patches.at(desired, path), default.value)
    )
    return [*dict.fromkeys(groups)]
