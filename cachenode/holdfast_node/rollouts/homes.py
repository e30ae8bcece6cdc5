"""Checks whether a rollout began in the current namespace of its name, or in an earlier one.

jobs/guards.py explains how the two can differ, and `Job.home` tells them apart. A restore and a recovery keep
the home of a namespace. Where the two homes differ, or the job has none because 0.3.0 stored it, only the
devices can prove that the rollout belongs here.
"""

from __future__ import annotations

from typing import Final

from holdfast._shared.documents import marks
from holdfast._shared.documents.search import Search
from holdfast._shared.documents.store import Store
from holdfast._shared.documents.walk import SCAN_KEYS, Walk
from holdfast._shared.jobs.records import Job
from holdfast._shared.rollouts import mark_id
from holdfast.errors import HoldfastError, Reason, error
from holdfast.units import EVERYWHERE
from holdfast.v1.device_record_pb2 import DeviceSearch
from holdfast.v1.devices_pb2 import DeviceSelection

from holdfast_node.rollouts.records import Record
from holdfast_node.rollouts.survey import document_in

FIRST_HOMES: Final = (0, 1)
"""The `Namespace.home` values of namespaces that are older than any rollout.

A release without homes has created them, or they date from the start of the cluster.
"""


async def belongs(record: Record, store: Store, home: int) -> bool:
    """Returns whether a rollout belongs to this namespace although its job does not name `home`.

    `store` holds the namespace's devices.
    """
    job = record.job
    mark = mark_id(record.job.id)
    if mark in store.groups.by_change:
        return True
    if job.home is None and (home in FIRST_HOMES or not job.settings["total"]):
        return True  # it began without devices, so none could serve as proof
    prefix = record.plan.selection.prefix
    selection = DeviceSelection(prefix=prefix, deleted_rows=DeviceSelection.DELETED_ROWS_INCLUDE)
    query = DeviceSearch(selection=selection)
    names = {each.encode() for each in record.plan.devices}
    with Walk(store, query, Search(query), EVERYWHERE, SCAN_KEYS) as walk:
        while True:
            for item in (await walk.next_part(SCAN_KEYS)).items:
                document = document_in(item.key, item.value, item.revision, store.now_ms, store.home)
                if document is None or (names and item.key not in names):
                    continue
                is_older = job.home is None and document.record.created_ms <= job.created_ms
                if is_older or marks.find(document, mark) is not None:
                    return True
            if not walk.place:
                return False


def other_home(job: Job) -> HoldfastError:
    message = (
        f"rollout {job.name} began in an earlier namespace of the name {job.namespace}, and does nothing in"
        f" this one: run `holdfast job delete {job.path} --confirm {job.name}`"
    )
    return error(Reason.CONDITION_FAILED, message, field="home")
