"""What a rollout must know besides a document: other rollouts, the schema and the MQTT bridge.

The node that serves a call can look all of it up. A shard knows only what that node has told it, and leaves
the other documents to the node. See docs/internals/rollouts.md.
"""

from __future__ import annotations

from functools import partial
from typing import NoReturn, Protocol

from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents import schema
from holdfast._shared.documents.inputs import Inputs, Lacking
from holdfast._shared.documents.marks import Mark
from holdfast._shared.documents.settings import Conditions
from holdfast._shared.rollouts import mark_id

from holdfast_node.rollouts.change import Change
from holdfast_node.rollouts.records import Record, Records
from holdfast_node.v1.rollout_search_pb2 import RolloutSearch


class Surroundings(Protocol):
    """Methods raise Lacking if the answer is not at hand, and so does `conditions.schema`."""

    namespace: str
    has_schema: bool

    @property
    def conditions(self) -> Conditions: ...

    def bridge_run(self) -> int: ...

    def is_active(self, mark: Mark) -> bool:
        """Returns whether the rollout that made a mark may still give its change."""


class LookedUp:
    """The surroundings during one call. Each job is read when it is first needed.

    Attributes:
        inputs: Devices are judged by its `groups`, which need not be stored yet.
        run, ended: What it has found out so far, for `RolloutSearch`.
    """

    def __init__(self, inputs: Inputs, records: Records, own: Record, rules: str) -> None:
        """`rules` is the namespace's schema."""
        self.inputs = inputs
        self._records = records
        self._rules = rules
        self.has_schema = bool(rules)
        self.ended: set[int] = set()
        self.namespace = own.job.namespace
        self.run: int | None = None

    def change_of(self, record: Record) -> Change:
        return Change(record.plan, record.job.name, record.job.id)

    @property
    def conditions(self) -> Conditions:
        return Conditions(self.inputs.rules, self._schema)

    def _schema(self) -> str:
        if self._rules and schema.is_slow(self._rules):
            self.inputs.make_way()
        return self._rules

    def bridge_run(self) -> int:
        self.run = self.inputs.bridge_run()
        return self.run

    def is_active(self, mark: Mark) -> bool:
        is_active = self.inputs.fetched((self, mark.id), partial(self._read_is_active, mark))
        if not is_active:
            self.ended.add(mark.id)
        return is_active

    async def _read_is_active(self, mark: Mark) -> bool:
        record = await self._records.find(mark.name)
        return record is not None and mark_id(record.job.id) == mark.id and record.is_active


class Told:
    """The surroundings at a shard."""

    namespace = "NAMESPACE"  # a search is not told it

    def __init__(self, search: RolloutSearch, rules: DeviceRules) -> None:
        self._search = search
        self._ended = set(search.ended)
        self.has_schema = search.has_schema
        self.conditions = Conditions(rules, leave_to_caller if self.has_schema else str)

    def bridge_run(self) -> int:
        if self._search.HasField("run"):
            return self._search.run
        return leave_to_caller()

    def is_active(self, mark: Mark) -> bool:
        if mark.id in self._ended:
            return False
        return leave_to_caller()


def leave_to_caller() -> NoReturn:
    async def never() -> None:
        raise AssertionError("a shard waits for nothing")

    raise Lacking(never)
