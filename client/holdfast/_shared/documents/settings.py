"""Takes a document's `desired` apart into own and inherited values, and stores it as the rules compose it.

Invariants:
- Every write of `desired`, of the labels or of a row goes through `Settings.store`. So `desired` is what the
  groups with the stored digest compose, and a write under the same groups need not compose it again.
- A default that the rules no longer give always goes. One that does not fit is withheld (fitting.py).
- Nothing is composed or noted until the namespace has adopted its groups, because 0.7.0 would not keep it up.

See docs/internals/groups.md.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from functools import cached_property
from typing import Any, Final, NamedTuple

from holdfast._shared.device_rules import NO_RULES, DeviceRules
from holdfast._shared.documents import (
    composing,
    former_defaults,
    layers,
    marks,
    old_marks,
    patches,
    rows,
    schema,
    trials,
)
from holdfast._shared.documents.composing import Composed, Offer
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.fallbacks import add_reported, end_fallbacks, fallbacks_after, trusts_report
from holdfast._shared.documents.fitting import WITHHELD, Fitting
from holdfast._shared.documents.groups import GroupRule, State, Trials, digest_of
from holdfast._shared.documents.inheritance import FALLBACK, Inheritance
from holdfast._shared.documents.marks import Mark
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.path_set import PathSet
from holdfast._shared.documents.selection import DAMAGE
from holdfast.errors import InvalidError

_UNKNOWN: Final = "kept, because the namespace does not know this group"
_OLD_WINNER: Final = "kept from 0.7.0, although an older group has the same priority"


class Conditions(NamedTuple):
    """What composing must know besides the groups.

    Attributes:
        schema: Returns the namespace's schema. It is called only for a new default, and may raise Lacking.
        has_room: False if the namespace has just refused the write for lack of space.
    """

    rules: DeviceRules = NO_RULES
    schema: Callable[[], str] = str
    has_room: bool = True


class Composition(NamedTuple):
    """Settings that have not been stored yet.

    Attributes:
        problems: For each group whose values are withheld, or kept without a rule, the reason.
        fallbacks: The fallbacks that were offered.
    """

    composed: Composed
    problems: dict[str, str]
    fallbacks: dict[Path, Any]

    @property
    def desired(self) -> Json:
        return self.composed.desired

    def withheld(self, group: str) -> str:
        """Returns why some values of a group do not fit, or "" if all do."""
        problem = self.problems.get(group, "")
        if problem == _UNKNOWN:
            return ""
        return problem


class Settings:
    """The settings of one document during one write, under `document.groups`.

    Create it before the write changes anything. Change the labels first, then call `compose` and `store`.

    Attributes:
        has_room: As in `Conditions`.
        lost: After `store`, the defaults that the rules have taken away without a replacement.
    """

    def __init__(self, document: Document, conditions: Conditions) -> None:
        self._document = document
        self._conditions = conditions
        self._has_row = self._has_imported_notes = False
        self._labels_before = document.record.labels.json
        self._was_deleted = document.record.row_deleted
        self.has_room = conditions.has_room
        self._rules: dict[str, list[GroupRule]] = {}  # by the device's labels
        self.lost: dict[Path, Any] = {}
        if document.record.marks and old_marks.is_due(document):
            try:
                old_marks.convert(document, has_bridge=conditions.rules.keeps_versions)
            except DAMAGE:
                raise document.foreign() from None
        self._fallback_paths = self._stored_fallbacks()

    def _stored_fallbacks(self) -> list[Path]:
        """Returns the fields that have a value only because the device has reported it."""
        record = self._document.record
        paths = [*marks.restored_fallbacks(record)] if record.marks else []
        if record.inheritance.fallbacks:
            paths += [path for path, group in self.notes.inherited.items() if group == FALLBACK]
        return paths

    @cached_property
    def before(self) -> Json:
        """The stored settings."""
        return self._document.values("desired")

    @cached_property
    def notes(self) -> Inheritance:
        try:
            return Inheritance.of(self._document.record)
        except DAMAGE:
            raise self._document.foreign() from None

    @property
    def own(self) -> Json:
        """A copy of the stored settings without what is inherited. It has the values of ordinary rollouts."""
        return composing.without(self.before, self.notes.inherited)

    def rules(self) -> list[GroupRule]:
        """Returns the groups that the device is in now, with the winner first."""
        document = self._document
        if not document.groups.live or self._is_deleted() or self._awaits_row():
            return []
        labels = document.record.labels.json
        if labels not in self._rules:
            self._rules[labels] = document.groups.of_device(document.device, document.values("labels"))
        return self._rules[labels]

    def _is_deleted(self) -> bool:
        """The stored settings say nothing about a row that is just replacing them."""
        record = self._document.record
        if self._has_row:
            return record.row_deleted
        return rows.is_deleted(record)

    def _awaits_row(self) -> bool:
        """A default must not replace the value that a device runs from a row that has yet to be copied."""
        table = self._conditions.rules.table
        document = self._document
        is_followed = table is not None and document.device.startswith(table.prefix)
        if not is_followed or self._has_row:
            return False
        return document.is_unknown("desired") or (document.record.is_partial and not self.notes.inherited)

    @property
    def are_all_own(self) -> bool:
        """Whether the device has nothing to do with groups, so that its settings are its own values."""
        record = self._document.record
        has_notes = record.HasField("inheritance") or self._has_imported_notes
        return not (has_notes or self.rules() or (record.marks and any(it.group for it in record.marks)))

    @property
    def are_current(self) -> bool:
        """Whether the stored settings are sure to be the composed ones. It is much quicker than composing."""
        stored = self._document.record.inheritance
        if not self._document.groups.is_adopted:
            return True
        if stored.problems or stored.digest != digest_of(self.rules()):
            return False
        return bool(stored.digest) or self.are_all_own

    def noted_problem(self, group: str) -> str:
        """Returns what `Composition.problems` had for a group at the last write, or "" if nothing."""
        problem = self.notes.problems.get(group, "")
        if problem == _UNKNOWN or problem.startswith(WITHHELD):
            return problem
        return ""

    # ---- what a write says about own values ----

    def left_to_groups(self) -> set[Path]:
        """Returns the fields that the device inherits, or may inherit because it has no value for them."""
        lacking = (at for at in self._default_paths(self.rules()) if patches.at(self.before, at) is None)
        return {*self.notes.inherited, *lacking}

    def echoes_among(self, given: Mapping[Path, Any]) -> set[Path]:
        """Returns the fields in which a device only repeats a default that the stored settings lack.

        That is a former one, or one that a full namespace has sent without storing it.
        """
        record = self._document.record
        before = self.before
        new = {at: it for at, it in given.items() if it is not None}
        new = {at: it for at, it in new.items() if not patches.agrees(patches.at(before, at), it)}
        echoes = {at for at, it in new.items() if former_defaults.has(record, at, it)}
        if new and not self.are_current:
            sources = self.compose(self.own).composed.sources
            echoes |= {at for at in new.keys() & sources if patches.agrees(sources[at][1].value, new[at])}
        return echoes

    def unset(self, paths: Collection[Path], but: Collection[Path] = ()) -> None:
        """Keeps away the defaults that the device's groups have now at, above or below these paths.

        For a default above a path it notes only the path, so that the fields beside it keep theirs.
        """
        if paths:
            defaults = [at for at in self._default_paths(self.rules()) if at not in but]
            within = filter(PathSet(paths).covers, defaults)
            self._unset([*within, *filter(PathSet(defaults).covers, paths)], but)

    def unset_all(self, but: Collection[Path] = ()) -> None:
        """Keeps away all defaults of the groups that the device was in before this write."""
        document = self._document
        if document.key_revision and not self._was_deleted:
            labels = patches.loads(self._labels_before or "{}")
            self._unset(self._default_paths(document.groups.of_device(document.device, labels)), but)

    def _default_paths(self, rules: Iterable[GroupRule]) -> list[Path]:
        paths = [*filter(self.notes.is_default, self.notes.inherited)]
        for rule in rules:
            paths += rule.defaults
            for change in rule.candidates:
                if change.state is State.TRYING:
                    paths += rule.fields_of(change)
        return paths

    def _unset(self, paths: list[Path], but: Collection[Path]) -> None:
        self.notes.unset = [*dict.fromkeys([*self.notes.unset, *(at for at in paths if at not in but)])]

    def decide(self, paths: Collection[Path], but: Collection[Path] = ()) -> None:
        """Records that a write has decided these fields, which ends their fallbacks. `but` stay defaults."""
        if self.notes.fallbacks:
            meant = PathSet(paths)
            end_fallbacks(
                self.notes, lambda at: meant.overlaps(at) and not (at in but and self.notes.is_default(at))
            )

    def reset(self, paths: Collection[Path]) -> None:
        """Lets the defaults at and below these paths apply again."""
        meant = PathSet(paths)
        self.notes.unset = [path for path in self.notes.unset if not meant.overlaps(path)]
        end_fallbacks(self.notes, lambda path: meant.overlaps(path) and not self.notes.is_default(path))

    def take_row(self, row: Json) -> None:
        """Records that a row replaces the own values. Set `row_deleted` first."""
        self._has_row = True
        self.notes.unset = []
        if self._document.record.row_deleted or not self._takes_fallbacks():
            end_fallbacks(self.notes, lambda _path: True)
        elif self.notes.fallbacks:
            meant = PathSet(patches.fields(row))
            end_fallbacks(self.notes, lambda path: meant.overlaps(path) and not self.notes.is_default(path))

    def take_notes(self, desired: Json, notes: Inheritance) -> None:
        """Continues from the settings and the notes of another document, as an import has them."""
        self.before = desired
        self.notes = notes
        self._has_imported_notes = True

    def add_mark(self, mark: Mark) -> None:
        """Adds a rollout's mark. A field that an evicted mark had deleted stays without a default."""
        evicted = layers.add(self._document, mark)
        self.notes.unset += [path for path in evicted if patches.at(self.before, path) is None]

    def trusts_report(self, path: Path) -> bool:
        """Returns False if the device may be reporting a default for this field, which is no fallback."""
        return trusts_report(self.notes, path)

    # ---- composing ----

    def compose(
        self,
        own: Json,
        *,
        held: Iterable[Path] | None = None,
        candidates: Trials | None = None,
        fallbacks: Mapping[Path, Any] | None = None,
        makes_way: bool = False,
    ) -> Composition:
        """Returns the settings that the device would have with these own values. It changes nothing.

        Args:
            own: The own values.
            held: The fields of ordinary rollouts, which get no default even if they were deleted. Default:
                those that the marks hold.
            candidates: What the device has of each candidate. Default: `trials.candidates`.
            fallbacks: The values in `own` that an undo is just restoring from a report.
            makes_way: Whether to withhold even the defaults that the device has, so that `own` fits.
        """
        document = self._document
        notes = self.notes
        if not document.groups.is_adopted or (self.are_all_own and not document.record.marks):
            return Composition(Composed(own, {}), {}, {})
        unsent: Collection[Path] = ()
        restored = dict(fallbacks or {})
        if document.record.marks:
            if held is None:
                held = layers.ordinary_paths(document)
            if candidates is None:
                candidates = trials.candidates(document)
            restored = marks.restored_fallbacks(document.record) | restored
            unsent = trials.unsent(document)
        restored = {at: it for at, it in restored.items() if patches.is_identical(patches.at(own, at), it)}
        # Where nothing is offered, a fallback has to stay among the own values.
        closed = PathSet([*notes.unset, *(held or ())])
        restored = {at: it for at, it in restored.items() if not closed.overlaps(at)}
        if restored:
            own = composing.without(own, restored)
        offers = composing.offers_of_groups(self.rules(), candidates or {}, notes.winners)
        unknown = self._offers_of_unknown()
        offers += unknown
        known = notes.fallbacks | restored
        if known:
            offers.append(composing.offer_of_fallbacks({at: known[at] for at in known if at not in unsent}))
        fitting = Fitting(self.before, self._conditions.schema, self.has_room)
        composed, withheld = fitting.fitted(own, offers, closed)
        if makes_way:
            composed, withheld = fitting.making_way(composed).fitted(own, offers, closed)
        sources = {group for group, _ in composed.sources.values()}
        problems = {group: _UNKNOWN for group, _ in unknown if group in sources}
        return Composition(composed, problems | withheld, known)

    def _offers_of_unknown(self) -> list[Offer]:
        """An unknown group is not a deleted one, so a device keeps the values that it has from it.

        A member of a new group of that name keeps them until a change stands, except in its own trial.
        """
        document = self._document
        inherited = self.notes.inherited
        offers = list[Offer]()
        if self._is_deleted():
            return offers
        for group in dict.fromkeys(inherited.values()):
            rule = document.groups.by_name.get(group)
            if group != FALLBACK and (rule is None or self._awaits_values(rule)):
                own_trials = (mark for mark in document.record.marks[:] if rule and mark.group == group)
                tried = {path for mark in own_trials for path in marks.paths_of(mark)}
                paths = (path for path, name in inherited.items() if name == group and path not in tried)
                offers.append((group, composing.defaults_at(paths, self.before)))
        return offers

    def _awaits_values(self, rule: GroupRule) -> bool:
        document = self._document
        was_unknown = self.notes.problems.get(rule.name) == _UNKNOWN
        return was_unknown and rule.is_untried and rule.selects(document.device, document.values("labels"))

    def check_schema(self, text: str) -> None:
        """Raises INVALID if the stored settings break a schema. A default that has just gone is no reason."""
        desired = self._document.values("desired")
        try:
            schema.check(text, desired)
        except InvalidError:
            if not self.lost:
                raise
            with_lost = composing.compose(desired, [composing.offer_of_fallbacks(self.lost)], PathSet())
            schema.check(text, with_lost.desired)

    # ---- storing ----

    def refresh(self) -> Json:
        """Brings the stored settings in line with the rules. Returns the patch that has changed them."""
        if self.are_current:
            return {}
        composition = self.compose(self.own)
        self._document.must_be_stored |= self.store(composition)
        self._document.has_recomposed |= self._document.must_be_stored
        return patches.difference(self.before, composition.desired)

    def store(self, composition: Composition, of_device: Collection[Path] = (), **options: Any) -> bool:
        """Stores settings, and returns whether they have changed. The options are for `Document.patch`."""
        document = self._document
        of_device = {*of_device, *self._fallback_paths}
        unsent = trials.unsent(document) if document.record.marks else []
        if document.groups.is_adopted and document.records_intents and not self._has_row:
            document.record_written(self._hidden_writes(composition.composed))
        if document.groups.is_adopted and (composition.composed.sources or not self.are_all_own):
            self._note(composition, unsent)
        has_changed = document.patch(
            "desired", composition.desired, replace=True, of_device=of_device, **options
        )
        if has_changed and unsent and self.lost.keys() <= set(unsent):
            document.record_unsent()
        return has_changed

    def _hidden_writes(self, composed: Composed) -> list[str]:
        """Returns the JSON Pointers of the own values that go, or that take the place of a default.

        Write-behind stores only own values, and `desired` does not show these changes of them.
        """
        before = patches.fields(self.own)
        after = patches.fields(composing.without(composed.desired, composed.sources))
        gone = [path for path, value in before.items() if path not in after and value != {}]
        taken = [path for path in after if path in self.notes.inherited]
        return [patches.pointer(("desired", *path)) for path in (*gone, *taken)]

    def _note(self, composition: Composition, unsent: Collection[Path]) -> None:
        """Stores the notes and the trial records for new settings. `unsent` is from `trials.unsent`."""
        document = self._document
        rules = self.rules()
        desired, sources = composition.composed
        if document.record.marks:
            trials.follow(document, rules, self.before, composition.composed)
        inherited = {path: group for path, (group, _) in sources.items()}
        unset = PathSet(self.notes.unset)
        gone = [
            path for path in self.notes.inherited.keys() - inherited.keys() if self.notes.is_default(path)
        ]
        gone = sorted(path for path in gone if patches.at(desired, path) is None)
        self.lost = {path: patches.at(self.before, path) for path in gone if not unset.overlaps(path)}
        former_defaults.remember(document.record, self._replaced_defaults(desired))
        notes = replace(self.notes, inherited=inherited)
        notes.unset = self._unset_after(desired)
        notes.fallbacks = fallbacks_after(
            composition.fallbacks, desired, [at for at in gone if at not in unsent]
        )
        if self._takes_fallbacks():
            add_reported(notes.fallbacks, document, self.notes, self.before, composition.composed)
        notes.winners = {at: it for at, it in notes.winners.items() if any(it == rule.name for rule in rules)}
        notes.problems = {it: _OLD_WINNER for at, it in notes.winners.items() if inherited.get(at) == it}
        notes.problems |= old_marks.still_aborted(self.notes.problems, composition.composed)
        notes.problems |= {group: why for group, why in composition.problems.items() if group != FALLBACK}
        digest = digest_of(rules)
        has_new_rules = digest != document.record.inheritance.digest
        has_new_notes = notes.store(document.record, digest)
        document.must_be_stored |= has_new_notes
        document.has_recomposed |= has_new_notes or has_new_rules

    def _replaced_defaults(self, desired: Json) -> dict[Path, Any]:
        had = ((at, patches.at(self.before, at)) for at in self.notes.inherited if self.notes.is_default(at))
        return {at: it for at, it in had if not patches.is_identical(patches.at(desired, at), it)}

    def _unset_after(self, desired: Json) -> list[Path]:
        """A value ends an unset, unless it comes from an ordinary rollout or from the undo of one.

        An object does not, since these settings were composed without the defaults inside it.
        """
        document = self._document
        unset = self.notes.unset
        if not unset:
            return unset
        passing = PathSet([*layers.ordinary_paths(document), *marks.restored_fallbacks(document.record)])
        is_open = {path: isinstance(patches.at(desired, path), dict | None) for path in unset}
        return [path for path in unset if is_open[path] or passing.overlaps(path)]

    def _takes_fallbacks(self) -> bool:
        """A row and its groups decide the settings, but no delta tells an MQTT device of a deletion."""
        has_row = self._has_row or self._document.record.HasField("row_version")
        return not has_row or self._conditions.rules.keeps_versions

    # ---- sending ----

    def unstored(self) -> Json | None:
        """Returns the settings to send if they are not the stored ones, because a write was not possible.

        A rollout's value may go out only once its deadline is stored. Any other default goes out at once,
        except in a mirror, whose documents may be newer than its groups.
        """
        document = self._document
        if document.is_unfetched():
            own = marks.fetched_values(document.record, self.own)
            held = layers.ordinary_paths(document, only_fetched=True)
            candidates = trials.candidates(document, only_fetched=True)
            return self.compose(own, held=held, candidates=candidates).desired
        if document.is_in_mirror or self.are_current:
            return None
        desired = self.compose(self.own).desired
        if not patches.difference(self.before, desired):
            return None
        return desired
