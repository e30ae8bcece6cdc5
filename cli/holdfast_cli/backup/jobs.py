"""Restores a backup's jobs. They come back paused, and never replace existing jobs.

A running job would write the old values of a backup over newer rows, perhaps from a copy made for a test.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import AbstractAsyncContextManager

from holdfast._admin.jobs import Jobs
from holdfast._shared.job_keys import DEFINITIONS, JOBS_NAMESPACE, LEASES, PARTS, STATUSES, WORKERS
from holdfast._shared.jobs.deletion import check_deletion
from holdfast._shared.jobs.entries import DEFINITION_BYTES_MAX, decoded, entries_in, entry_of
from holdfast._shared.jobs.records import Job
from holdfast.client import Client
from holdfast.errors import Reason, error
from holdfast.types import Item
from holdfast.v1 import backup_pb2 as pb
from holdfast_node.cache.keyspace.record import HEADER_BYTES
from holdfast_worker.write_behind.settings import KIND as WRITE_BEHIND

from holdfast_cli.backup.manifest import Image, image_ranges

type Connect = Callable[[str], AbstractAsyncContextManager[Client]]
"""Opens a client of a namespace."""

PAUSED = "jobs are restored paused, and without the changes that were queued: see `holdfast job list`"
KEPT = "this cluster has jobs, so those of the backup are not restored"


async def choose(
    connect: Connect, names: Mapping[str, str], known: pb.GetCatalogResponse
) -> tuple[Mapping[str, str], list[str]]:
    """Decides whether the jobs namespace is restored.

    Returns the namespaces to restore and notes for the operator. Raises HoldfastError if the request is
    refused.
    """
    if JOBS_NAMESPACE not in names.values():
        return names, []
    if names.get(JOBS_NAMESPACE) != JOBS_NAMESPACE:
        raise error(Reason.INVALID, f"{JOBS_NAMESPACE} is reserved for jobs: choose another name with --as")
    is_present = any(namespace.name == JOBS_NAMESPACE for namespace in known.catalog.namespaces)
    if is_present and JOBS_NAMESPACE not in known.restore.namespaces and not known.restore.whole_cluster:
        async with connect(JOBS_NAMESPACE) as client:
            if entries := await Jobs(client).entries_of(None):
                if len(names) == 1:
                    check_deletion(JOBS_NAMESPACE, entries)
                return {old: new for old, new in names.items() if old != JOBS_NAMESPACE}, [KEPT]
    return names, [PAUSED]


def of_other_namespaces(
    pages: Iterable[tuple[pb.Records, int]], names: Mapping[str, str], saved: pb.Catalog, present: pb.Catalog
) -> tuple[list[str], list[str]]:
    """Finds the jobs whose namespace name will refer to a different namespace after the restore.

    These jobs must be left out, because the administrators of that namespace could read their settings and
    resume them. Returns the jobs' paths and notes for the operator.
    """
    then, now = ({each.name: each.home for each in catalog.namespaces} for catalog in (saved, present))

    def is_of_other(job: Job) -> bool:
        if (name := job.namespace) in names.values():
            return names.get(name) != name
        home = then.get(name) if job.home is None else job.home
        return home is not None and home != now.get(name, home)

    items = (
        Item(key, record[HEADER_BYTES:], 0, 0)
        for page, _ in pages
        for key, record in zip(page.places, page.records, strict=True)
    )
    foreign_jobs = [each.job for each in entries_in(items) if is_of_other(each.job)]
    return [job.path for job in foreign_jobs], [
        f"the jobs of {name} are not restored: they belong to another namespace with this name, and can only"
        " be restored with that one"
        for name in sorted({job.namespace for job in foreign_jobs})
    ]


def restored(
    pages: Iterable[tuple[pb.Records, int]], left_out: Collection[str], images: Collection[Image] = ()
) -> list[tuple[pb.Records, int]]:
    """Rewrites the pages of the jobs namespace for a restore.

    Leases and workers are dropped, and unfinished jobs are paused. `left_out` holds the paths of jobs to
    drop, and `images` holds the images of the namespaces that are restored with the jobs.
    """
    pages, dropped = list(pages), {part + path for part in PARTS for path in left_out}
    values = {
        key.decode(errors="replace"): record[HEADER_BYTES:]
        for page, _ in pages
        for key, record in zip(page.places, page.records, strict=True)
    }
    changed = []
    for page, stamp_ms in pages:
        kept = pb.Records()
        for place, record in zip(page.places, page.records, strict=True):
            key = place.decode(errors="replace")
            if not key.startswith((LEASES, WORKERS)) and key not in dropped:
                kept.places.append(place)
                kept.records.append(record[:HEADER_BYTES] + _paused(key, values, images))
        changed.append((kept, stamp_ms))
    return changed


def _paused(key: str, values: Mapping[str, bytes], images: Collection[Image]) -> bytes:
    value, path = values[key], key.removeprefix(DEFINITIONS)
    document = decoded(value, dict) if key.startswith(DEFINITIONS) else None
    if document is None or entry_of(path, 0, value, values.get(STATUSES + path), None).phase == "done":
        return value
    if document.get("kind") == WRITE_BEHIND and isinstance(document.get("settings"), dict):
        # The job uses these revisions to tell whether a key or its row is newer.
        ranges = image_ranges(images, path.partition("/")[0])
        if revisions := [(b64encode(keys.start).decode(), image.revision) for keys, image in ranges if image]:
            fits = len(value) + len(json.dumps(revisions)) < DEFINITION_BYTES_MAX // 2
            document["settings"]["restored"] = revisions if fits else [["", None]]
    return json.dumps(document | {"paused": True}, ensure_ascii=False, separators=(",", ":")).encode()
