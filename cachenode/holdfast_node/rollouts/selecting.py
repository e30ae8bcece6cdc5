"""Reads the devices of a rollout at the node that serves a call: by a walk, or by their names."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Sequence
from functools import partial
from typing import Final

from holdfast._shared.documents import gate
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.groups import State
from holdfast._shared.documents.walk import SCAN_KEYS, Walk
from holdfast._shared.rollouts import has_passed
from holdfast.keys import KeyRange
from holdfast.v1.device_record_pb2 import DeviceSearch

from holdfast_node.gather_all import gather_all
from holdfast_node.rollouts.change import scaled
from holdfast_node.rollouts.fleet import Fleet
from holdfast_node.rollouts.records import Record
from holdfast_node.rollouts.surroundings import LookedUp
from holdfast_node.rollouts.survey import ShardSurvey, Survey, document_in
from holdfast_node.v1.rollout_search_pb2 import RolloutSearch, RolloutTally

SURVEY_KEYS: Final = 200
"""The most documents that one scan examines at a shard."""
LISTED_READS_MAX: Final = 1000
"""A longer list is searched by its marks. A shorter one is quick to read, also when the index is missing."""
INDEX_BYTES: Final = 4
"""The size of an index into a list of names."""

Found = tuple[list[Document], bytes]
"""The documents that one step of a search leaves to this node, and where it continues, or b'' at its end."""


def fleet_of(record: Record, around: LookedUp) -> Fleet:
    """Raises BUSY for a group's rollout until the namespace has adopted its groups."""
    if record.plan.standing and not around.inputs.groups.is_adopted:
        raise gate.not_finalized(around.namespace, f"rollout {record.job.name} changes a group")
    has_stood = has_passed(record.job.settings, record.saved)
    return Fleet(around.change_of(record), record.state, record.job.created_ms, around, has_stood=has_stood)


class Selector:
    """One search for a rollout's devices.

    Attributes:
        survey: Its tally has the devices that shards have counted. The owner counts the others.
        missing: The listed names that have no document.
        stands: As in RolloutsSurveyResponse.
    """

    def __init__(
        self, record: Record, around: LookedUp, query: DeviceSearch, search: RolloutSearch,
        names: Sequence[str] = (),
    ) -> None:  # fmt: skip
        """`query` and `search` say what to look for, and the rollout's own fields are filled in.

        With `names`, only those devices are read. So are those that the plan lists, unless they are many and
        only the written ones are wanted.
        """
        self._store = around.inputs.store
        self._around = around
        self._query = query
        self._search = search
        self._plan = record.plan
        job = record.job
        is_by_marks = query.only_marked and len(record.plan.devices) > LISTED_READS_MAX
        self._names = names
        if not names and not is_by_marks:
            self._names = record.plan.devices
        query.selection.CopyFrom(record.plan.selection)
        search.plan.CopyFrom(record.plan)
        search.plan.ClearField("devices")
        search.job_id = job.id
        search.state = record.state
        search.created_ms = job.created_ms
        # Without `seals`, a node of 0.7.0 would judge documents as if they had no versions.
        search.home.CopyFrom(RolloutSearch.Home(seals=True, **self._store.home._asdict()))
        search.has_schema = around.has_schema
        self.survey = Survey(fleet_of(record, around), query, search)
        self.missing: list[str] = []
        search.has_stood = has_passed(job.settings, record.saved)
        self.stands = False
        change_id = self.survey.fleet.change.id
        rule = around.inputs.groups.by_change.get(change_id)
        if rule:
            self.stands = any(it.id == change_id and it.state is State.STANDING for it in rule.changes)
            if search.is_forecast:
                search.rule.CopyFrom(rule.message())
            else:
                search.groups_revision = rule.revision

    @property
    def is_by_names(self) -> bool:
        return bool(self._names)

    def ranges(self) -> list[KeyRange]:
        """Returns ranges of places that can be read at the same time."""
        if self._names:
            return [KeyRange(b"", b"")]
        return self._store.ranges_of(self._plan.selection.prefix)

    def read(self, places: KeyRange, limit: Callable[[], int]) -> AsyncGenerator[Found]:
        """Yields the steps of the search in a range. `limit` gives the most documents for the next one."""
        size = scaled(SCAN_KEYS, self._plan)
        read = self._read_names if self._names else self._walk
        return read(places, lambda: min(limit(), size))

    async def count(self, document: Document) -> None:
        """Judges a device that the search concerns, and adds it to the tally."""
        document.groups = self._around.inputs.groups
        judgment = await self._around.inputs.supply(partial(self.survey.judgment, document))
        self.survey.count(document, judgment)

    async def _walk(self, places: KeyRange, limit: Callable[[], int]) -> AsyncGenerator[Found]:
        store = self._store
        query = self._query
        around = self._around
        self._tell_shards()
        examiner = ShardSurvey(query, around.inputs.groups, around.inputs.rules)
        with Walk(store, query, examiner, places, SURVEY_KEYS) as walk:
            while True:
                items, counts, following = await walk.next_part(limit())
                self.survey.tally.add(RolloutTally.FromString(counts))
                documents = [self._document(it.key, it.value, it.revision) for it in items]
                yield [each for each in documents if each is not None], following
                if not following:
                    return
                self._tell_shards()

    def _tell_shards(self) -> None:
        """Puts what this node has found out into the query, so that shards leave fewer devices to it."""
        if self._around.run is not None:
            self._search.run = self._around.run
        self._search.ended[:] = sorted(self._around.ended)
        self._query.rollout = self._search.SerializeToString()

    async def _read_names(self, places: KeyRange, limit: Callable[[], int]) -> AsyncGenerator[Found]:
        first = int.from_bytes(places.start)
        while first < len(self._names):
            names = self._names[first : first + limit()]
            first += len(names)
            documents = await gather_all(map(self._read_name, names))
            self.missing += [name for name, each in zip(names, documents, strict=True) if each is None]
            found = [each for each in documents if each is not None and self.survey.concerns(each)]
            following = first.to_bytes(INDEX_BYTES) if first < len(self._names) else b""
            yield found, following

    async def _read_name(self, device: str) -> Document | None:
        key = device.encode()
        return self._document(key, *await self._store.read(key))

    def _document(self, key: bytes, value: bytes, revision: int) -> Document | None:
        store = self._store
        return document_in(key, value, revision, store.now_ms, store.home)
