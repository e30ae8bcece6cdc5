"""Copies a source's groups of devices to its mirror. The job and the command line share it."""

from __future__ import annotations

from typing import Final, NamedTuple

from holdfast._shared.documents.groups import Groups
from holdfast.errors import HoldfastError, MethodNotSupportedError
from holdfast.v1.mirrors_pb2 import (
    MirrorsCopyGroupsRequest,
    MirrorsReadGroupsRequest,
    MirrorsReadGroupsResponse,
)

from holdfast_worker.mirror.side import Side

ATTEMPTS: Final = 3
"""How often a copy is tried. The job and a command may race."""


class Revisions(NamedTuple):
    """The revisions at which the groups of both sides were equal."""

    source: int
    mirror: int


async def copy_groups(source: Side, mirror: Side, known: Revisions | None = None) -> Revisions:
    """Copies the groups that the source has now. Raises HoldfastError.

    Nothing is copied if both sides still have the `known` revisions. The mirror's revision is read before the
    source, so a copy that arrives late cannot undo a newer one.
    """
    for _ in range(ATTEMPTS - 1):
        try:
            return await _copy(source, mirror, known)
        except HoldfastError as error:
            if error.field != "if_revision":
                raise
    return await _copy(source, mirror, known)


async def count_groups(side: Side) -> int:
    return len(Groups.of((await _read(side, without_groups=False)).groups).live)


async def _copy(source: Side, mirror: Side, known: Revisions | None) -> Revisions:
    ours = await _read(mirror, without_groups=True)
    if known and known == ((await _read(source, without_groups=True)).revision, ours.revision):
        return known
    theirs = await _read(source, without_groups=False)
    request = MirrorsCopyGroupsRequest(
        namespace=mirror.namespace, if_revision=ours.revision, groups=theirs.groups
    )
    return Revisions(theirs.revision, (await mirror.admin.mirrors_copy_groups(request)).revision)


async def _read(side: Side, *, without_groups: bool) -> MirrorsReadGroupsResponse:
    request = MirrorsReadGroupsRequest(namespace=side.namespace, without_groups=without_groups)
    try:
        return await side.admin.mirrors_read_groups(request)
    except MethodNotSupportedError:  # 0.7.0 has no groups
        return MirrorsReadGroupsResponse()
