"""Copies a source's revocations and audit settings to its mirror. The job and the command line share it."""

from __future__ import annotations

from typing import Final, NamedTuple

from holdfast._shared.jobs.entries import Entry
from holdfast.errors import HoldfastError
from holdfast.v1.mirrors_pb2 import MirrorsCopyAccessRequest, MirrorsReadAccessRequest

from holdfast_worker.mirror.side import Side

ATTEMPTS: Final = 10
"""How often a copy is tried. The jobs of all mirrors of a source race for the same table."""
HAS_ACCESS: Final = "has_access"
"""The detail of a job's progress that says whether its last copy of these and of the groups was complete."""
NOT_COPIED: Final = (
    "may lack its source's revocations, `auth namespace` settings and groups. After a failover, revoked"
    " devices may work here until you revoke them again, and new devices get no defaults until you apply the"
    " groups. They are copied once the source and the worker run 0.8.0 and this cluster is finalized"
)


class Versions(NamedTuple):
    """The versions of the two access tables that a copy has read."""

    source: int
    mirror: int


def is_copied(job: Entry) -> bool:
    """Returns whether a mirror's job has last reported a complete copy. A worker of 0.7.0 never does."""
    return job.status is not None and job.status.progress.details.get(HAS_ACCESS) is True


async def copy_access(source: Side, mirror: Side, known: Versions | None = None) -> Versions:
    """Copies what the source has now. Raises HoldfastError.

    Nothing is copied if both sides still have the `known` versions. The mirror's version is read before the
    source, so a copy that arrives late cannot undo a newer one.
    """
    if known and await _still_has(source, known.source) and await _still_has(mirror, known.mirror):
        return known
    for _ in range(ATTEMPTS - 1):
        try:
            return await _copy(source, mirror)
        except HoldfastError as error:
            if error.field != "if_version":
                raise
    return await _copy(source, mirror)


async def _still_has(side: Side, version: int) -> bool:
    request = MirrorsReadAccessRequest(namespace=side.namespace, known_version=version)
    return (await side.admin.mirrors_read_access(request)).version == version


async def _copy(source: Side, mirror: Side) -> Versions:
    ours = await mirror.admin.mirrors_read_access(MirrorsReadAccessRequest(namespace=mirror.namespace))
    theirs = await source.admin.mirrors_read_access(MirrorsReadAccessRequest(namespace=source.namespace))
    request = MirrorsCopyAccessRequest(
        namespace=mirror.namespace,
        if_version=ours.version,
        revocations=theirs.revocations,
        settings=theirs.settings,
    )
    await mirror.admin.mirrors_copy_access(request)
    return Versions(theirs.version, ours.version)
