"""Examines all devices of rollouts before they are stored."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import aclosing, suppress
from typing import Final

from holdfast._shared.documents.document import Document
from holdfast._shared.documents.groups import GroupRule, Groups
from holdfast._shared.documents.selection import DAMAGE
from holdfast._shared.documents.store import Store
from holdfast._shared.documents.walk import SCAN_KEYS, visit_all
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import DeadlineError, InvalidError, Reason, error
from holdfast.keys import KeyRange
from holdfast.v1.device_record_pb2 import DeviceSearch

from holdfast_node.rollouts import sweeps
from holdfast_node.rollouts.change import Change
from holdfast_node.rollouts.claims import overlap_error
from holdfast_node.rollouts.group_edit import key_of
from holdfast_node.rollouts.records import Record
from holdfast_node.rollouts.selecting import Selector
from holdfast_node.rollouts.surroundings import LookedUp
from holdfast_node.rollouts.ties import Ties, shape_of
from holdfast_node.v1.rollout_search_pb2 import RolloutSearch

NAMED_MAX: Final = 3
WIDE_SEARCHES_MAX: Final = 4
"""More searches that would each read the whole namespace are replaced by one pass over it."""


class Forecast:
    """The devices of one rollout. Methods raise INVALID if it cannot start."""

    def __init__(self, record: Record, around: LookedUp, rivals: list[Change], ties: Ties | None) -> None:
        """`rivals` are the rollouts in their stages that may collide with this one."""
        self.plan = record.plan
        self._namespace = around.namespace
        self._rivals = rivals
        self._ties = ties
        has_rivals = bool(rivals or (ties and record.plan.group in ties.open))
        search = RolloutSearch(is_forecast=True, has_rivals=has_rivals)
        self._selector = Selector(record, around, DeviceSearch(), search)

    @property
    def counts(self) -> Counter[str]:
        """The devices by outcome."""
        return self._selector.survey.tally.counts

    @property
    def ranks(self) -> Counter[int]:
        """The waiting devices by rank."""
        return self._selector.survey.tally.ranks

    async def search(self) -> None:
        selector = self._selector

        async def examine(places: KeyRange) -> None:
            async with aclosing(selector.read(places, lambda: SCAN_KEYS)) as steps:
                async for documents, _ in steps:
                    for document in documents:
                        await self.count(document)

        await visit_all(selector.ranges(), examine)
        missing = selector.missing
        if missing:
            named = ", ".join(map(repr, missing[:NAMED_MAX]))
            if len(missing) > NAMED_MAX:
                named += f", nor {len(missing) - NAMED_MAX} more of the list"
            raise invalid("devices", f"there is no device {named}")
        if not self.counts and not self.plan.standing:
            advice = f"try the selection with `holdfast device list -n {self._namespace}`"
            raise invalid("selection", f"matches no device: check the namespace, and {advice}")

    async def count(self, document: Document) -> None:
        selector = self._selector
        if not selector.survey.concerns(document):
            return
        for rival in self._rivals:
            if rival.selects(document):
                path = selector.survey.fleet.change.shared_path(rival.values)
                assert path is not None, "a rival sets a common field"
                raise overlap_error(self._namespace, rival.name, path, document.device)
        if self._ties:
            self._ties.check_member(self.plan.group, document)
        try:
            await selector.count(document)
        except InvalidError as exc:
            if exc.field == "overlap":
                raise
            whom = f"device {document.device!r}"
            if self.plan.standing:
                whom += f" of group {self.plan.group}"
            message = f"{exc.message} (for {whom}, and perhaps others)"
            raise error(Reason.INVALID, message, field=exc.field) from None


async def run_forecasts(store: Store, forecasts: Sequence[Forecast]) -> None:
    """Examines the devices of rollouts. Only those that change groups come several at a time."""
    try:
        wide = {}
        if len(forecasts) > WIDE_SEARCHES_MAX:
            wide = await _wide_ones(store, forecasts)
        if len(wide) > WIDE_SEARCHES_MAX:
            await _count_in_one_pass(store, wide)
            forecasts = [each for each in forecasts if each.plan.group not in wide]
        for forecast in forecasts:
            await forecast.search()
    except DeadlineError:
        examined = sum(each.counts.total() for each in forecasts)
        message = f"the deadline passed after {examined} devices were examined: give it more time"
        raise error(Reason.DEADLINE, message) from None


async def _wide_ones(store: Store, forecasts: Sequence[Forecast]) -> dict[str, Forecast]:
    """Returns the forecasts that no index serves, by the names of their groups."""
    wide = {}
    is_narrow = {}
    for forecast in forecasts:
        assert forecast.plan.standing, "only changes of groups come several at a time"
        shape = shape_of(_stand_in(forecast))
        if shape not in is_narrow:
            is_narrow[shape] = await sweeps.is_narrow(store, forecast.plan.selection)
        if not is_narrow[shape]:
            wide[forecast.plan.group] = forecast
    return wide


def _stand_in(forecast: Forecast) -> GroupRule:
    """Returns a rule with a forecast's selection. It has a value, even if the group is being deleted."""
    return GroupRule(forecast.plan.group, *key_of(forecast.plan.selection), values='{"any":0}')


async def _count_in_one_pass(store: Store, forecasts: dict[str, Forecast]) -> None:
    groups = Groups(tuple(map(_stand_in, forecasts.values())))

    async def visit(document: Document) -> None:
        rules = []
        with suppress(*DAMAGE):
            rules = groups.of_device(document.device, document.values("labels"))
        for rule in rules:
            await forecasts[rule.name].count(document)

    await sweeps.visit_fleet(store, visit)
