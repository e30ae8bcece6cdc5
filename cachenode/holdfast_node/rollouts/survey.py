"""Judges the devices in the pages of a rollout's search, and counts their outcomes.

A shard counts the devices that it can judge alone. It returns the documents of the others, and the caller's
node then applies the same rules to them (selecting.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from google.protobuf.message import DecodeError
from holdfast._shared.device_prefixes import DEFLATED, PLAIN
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.fitting import WITHHELD
from holdfast._shared.documents.groups import NO_GROUPS, GroupRule, Groups
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.inheritance import Inheritance
from holdfast._shared.documents.inputs import Lacking
from holdfast._shared.documents.search import KEY_WORK, WORK_MAX, PageResult
from holdfast._shared.documents.selection import DAMAGE
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.rollouts import Outcome, Vacancy, verdict_of
from holdfast.errors import HoldfastError, InvalidError, RefusedError
from holdfast.v1.device_record_pb2 import DeviceSearch
from holdfast.v1.rollouts_pb2 import RolloutDevice

from holdfast_node.rollouts import plans
from holdfast_node.rollouts.change import Change
from holdfast_node.rollouts.fleet import Fleet
from holdfast_node.rollouts.ranks import rank_of
from holdfast_node.rollouts.surroundings import Told
from holdfast_node.rollouts.verdicts import Judgment
from holdfast_node.v1.rollout_search_pb2 import RolloutSearch, RolloutTally

JUDGMENT_WEIGHT: Final = 4
"""How much more work it is to judge a document and its patch than to parse them."""


class Tally:
    """The sums of `RolloutTally`. `slots` is its field `places`: the devices that hold a slot in a stage."""

    def __init__(self) -> None:
        self.counts = Counter[str]()
        self.unmarked = Counter[str]()
        self.ranks = Counter[int]()
        self.step = 0
        self.kept_bad = 0
        self.slots = 0
        self.devices: list[RolloutDevice] = []

    def add(self, other: RolloutTally) -> None:
        self.counts.update(dict(other.counts))
        self.unmarked.update(dict(other.unmarked))
        self.ranks.update(dict(other.ranks))
        self.devices += other.devices
        self.slots += other.places
        self.add_figures(other.step, other.kept_bad)

    def add_figures(self, step: int, kept_bad: int) -> None:
        self.step = max(self.step, step)
        self.kept_bad += kept_bad

    def fields(self) -> dict[str, Any]:
        """Returns the fields that RolloutTally shares with RolloutsSurveyResponse."""
        return {
            "counts": self.counts,
            "unmarked": self.unmarked,
            "step": self.step,
            "kept_bad": self.kept_bad,
            "places": self.slots,
            "devices": self.devices,
        }


class Survey:
    """The rules of one search, and its tally so far."""

    def __init__(self, fleet: Fleet, query: DeviceSearch, search: RolloutSearch) -> None:
        self.fleet = fleet
        self.tally = Tally()
        self._search = search
        self._marks = set(query.marks)
        self._only_marked = query.only_marked
        self._wanted = set(search.outcomes)

    def concerns(self, document: Document) -> bool:
        if any(mark.id in self._marks for mark in document.record.marks[:]):
            return True
        return not self._only_marked and self.fleet.change.selects(document)

    def judgment(self, document: Document) -> Judgment | None:
        """Judges a device that the search concerns. Raises Lacking, and in a forecast also INVALID."""
        fleet = self.fleet
        search = self._search
        try:
            if search.is_forecast:
                return self._prospect(document)
            if search.HasField("rank_max"):
                return fleet.candidate(document, search.rank_max)
            if Vacancy.VACANT in self._wanted:
                vacancy = fleet.vacancy(document)
                if vacancy and vacancy in self._wanted:
                    return Judgment(vacancy)
            return fleet.judgment(document)
        except HoldfastError:
            raise
        except (LookupError, *DAMAGE):
            return None

    def _prospect(self, document: Document) -> Judgment:
        """A member whose defaults are already withheld must not stop every change of its group."""
        try:
            return self.fleet.prospect(document)
        except InvalidError as refusal:
            problem = Inheritance.of(document.record).problems.get(self._search.plan.group, "")
            if refusal.field == "overlap" or not problem.startswith(WITHHELD):
                raise
        return Judgment(Outcome.WAITING)

    def count(self, document: Document, judgment: Judgment | None) -> None:
        tally = self.tally
        mark = self.fleet.mark_in(document)
        if mark is not None and mark.HasField("given_ms"):
            tally.slots += 1
        if judgment is None:
            return
        outcome = judgment.outcome
        tally.counts[outcome] += 1
        verdict = verdict_of(outcome, self.fleet.state, is_bad=judgment.is_bad)
        if outcome in self._wanted or verdict in self._wanted:
            tally.devices.append(
                RolloutDevice(
                    device=document.device, outcome=outcome, detail=judgment.detail, verdict=verdict
                )
            )
        if mark is None:
            tally.unmarked[outcome] += 1
        else:
            tally.add_figures(mark.step, judgment.is_bad)
        if self._search.is_forecast and outcome is Outcome.WAITING:
            tally.ranks[rank_of(document, self.fleet.began_ms, judgment.is_partial)] += 1


class ShardSurvey:
    """The `Examiner` for a search with `rollout`. It follows changes of the query."""

    def __init__(self, query: DeviceSearch, groups: Groups, rules: DeviceRules) -> None:
        """`groups` and `rules` are those of the shard."""
        self._query = query
        self._groups = groups
        self._rules = rules

    def listed_in(self, tally: bytes) -> int:
        return len(RolloutTally.FromString(tally).devices)

    def run(
        self, items: Sequence[tuple[Any, ...]], now_ms: int, limit: int, key_offset: int = 0
    ) -> PageResult:
        try:
            search = RolloutSearch.FromString(self._query.rollout)
        except DecodeError:
            raise invalid("scan.device_search", "is for nodes: call Rollouts.Survey") from None
        plans.complete(search.plan)
        change = Change(search.plan, "", search.job_id)
        told = Told(search, self._rules)
        fleet = Fleet(change, search.state, search.created_ms, told, has_stood=search.has_stood)
        groups = self._groups
        if search.HasField("rule"):
            groups = _with_rule(groups, GroupRule.of(search.rule))
        is_behind = search.plan.standing and (
            groups.revision < search.groups_revision or not groups.is_adopted
        )
        survey = Survey(fleet, self._query, search)
        home = Home(*(getattr(search.home, it) for it in Home._fields))
        left = list[int]()
        work = 0
        examined = 0
        for key, value, revision, *_ in items:
            if work >= 2 * WORK_MAX or len(left) + len(survey.tally.devices) >= max(1, limit):
                break
            examined += 1
            document = document_in(key[key_offset:], value, revision, now_ms, home, groups)
            if document is None:
                continue
            size = KEY_WORK + document.record.ByteSize()
            work += size
            if survey.concerns(document):
                work += JUDGMENT_WEIGHT * (size + len(search.plan.desired))
                if search.has_rivals or is_behind or not _has_counted(survey, document):
                    left.append(examined - 1)
        tally = RolloutTally(**survey.tally.fields(), ranks=survey.tally.ranks)
        return PageResult(left, tally, examined, work)


def _with_rule(groups: Groups, rule: GroupRule) -> Groups:
    others = (each for each in groups.rules if each.name != rule.name)
    return Groups((*others, rule), groups.revision, groups.is_adopted)


def document_in(
    key: bytes, value: bytes, revision: int, now_ms: int, home: Home, groups: Groups = NO_GROUPS
) -> Document | None:
    """Returns None if a key is missing, or holds another kind of value."""
    if not value.startswith((PLAIN, DEFLATED)):
        return None
    try:
        document = Document(key.decode(), value, revision, now_ms, home)
    except (RefusedError, LookupError, *DAMAGE):
        return None
    document.groups = groups
    return document


def _has_counted(survey: Survey, document: Document) -> bool:
    """Counts a device, or returns False if the caller must see its document."""
    try:
        judgment = survey.judgment(document)
    except Lacking, HoldfastError:
        return False
    survey.count(document, judgment)
    return True
