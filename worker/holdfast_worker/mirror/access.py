"""Copies a source's revocations and audit settings to its mirror. The job and the command line share it."""

from __future__ import annotations

from typing import Final

from holdfast.errors import HoldfastError
from holdfast.v1.mirrors_pb2 import MirrorsCopyAccessRequest, MirrorsReadAccessRequest

from holdfast_worker.mirror.side import Side

ATTEMPTS: Final = 10
"""How often a copy is tried. The jobs of all mirrors of a source race for the same table."""


async def copy_access(source: Side, mirror: Side, known_version: int = 0) -> int:
    """Copies what the source has now, and returns its version there. Raises HoldfastError.

    Nothing is copied if the source still has `known_version`. The mirror's version is read before the source,
    so a copy that arrives late cannot undo a newer one.
    """
    if known_version:
        request = MirrorsReadAccessRequest(namespace=source.namespace, known_version=known_version)
        if (await source.admin.mirrors_read_access(request)).version == known_version:
            return known_version
    for _ in range(ATTEMPTS - 1):
        try:
            return await _copy(source, mirror)
        except HoldfastError as error:
            if error.field != "if_version":
                raise
    return await _copy(source, mirror)


async def _copy(source: Side, mirror: Side) -> int:
    ours = await mirror.admin.mirrors_read_access(MirrorsReadAccessRequest(namespace=mirror.namespace))
    theirs = await source.admin.mirrors_read_access(MirrorsReadAccessRequest(namespace=source.namespace))
    request = MirrorsCopyAccessRequest(
        namespace=mirror.namespace,
        if_version=ours.version,
        revocations=theirs.revocations,
        settings=theirs.settings,
    )
    await mirror.admin.mirrors_copy_access(request)
    return theirs.version
