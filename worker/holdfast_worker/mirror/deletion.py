"""Ends a mirror, from either side, and reports what each side does now. See procedures.py.

Invariant: if the source still refuses writes afterwards, a successor accepts them or a warning is printed.
"""

from __future__ import annotations

from typing import NamedTuple

from holdfast.errors import HoldfastError
from holdfast.v1.placement_pb2 import Namespace

from holdfast_worker.mirror.clusters import Clusters, Stored, refusal
from holdfast_worker.mirror.setup import STEP_S
from holdfast_worker.mirror.side import KIND, Role, Side, consumer_in
from holdfast_worker.procedures import ProcedureError, RequestError


class Deleted(NamedTuple):
    """The result of deleting a mirror."""

    namespace: str
    source: str
    queue_dropped: bool


def detached_advice(name: str) -> str:
    """Returns the advice to print for a copy that no longer follows a source."""
    return (
        f"It refuses writes until `holdfast mirror promote {name} --force`. To follow again: `holdfast mirror"
        f" create {name} --from SOURCE --overwrite`"
    )


async def delete(
    clusters: Clusters, names: tuple[str, ...], source: str | None, *, force: bool
) -> list[Deleted]:
    """Ends the mirrors of these namespaces.

    `source` overrides the source's name that was given at creation. With `force`, a mirror is deleted even
    without the other side.
    """
    mirrors = []
    for name in names:
        ours, stored = await clusters.here(name).describe() or Namespace(name=name), await clusters.job(name)
        if stored is None or (force and _queues(ours) and ours.mirror.role != Role.ROLE_SUPERSEDED):
            _check_is_source(ours, force=force)
            stored = None  # the job dates from before this side became the source
        mirrors.append((ours, stored))
    return [
        await (
            _at_copy(clusters, ours, stored, source, force=force) if stored else _at_source(clusters, ours)
        )
        for ours, stored in mirrors
    ]


def _queues(source: Namespace) -> list[str]:
    return [each.name for each in source.consumers if each.name.startswith(f"{KIND}-") and each.starts_over]


def _check_is_source(ours: Namespace, *, force: bool) -> None:
    name, queues, role = ours.name, _queues(ours), ours.mirror.role
    if role == Role.ROLE_SUPERSEDED:
        raise refusal(
            f"{name} here is the old primary of {ours.mirror.peer}: follow it by"
            f" `holdfast mirror reverse {name}`,"
            f" or accept writes beside it with `holdfast mirror promote {name} --force`"
        )
    if not queues and role != Role.ROLE_LEASED:
        raise refusal(f"there is no job of a mirror for {name}")
    if len(queues) > 1:
        raise refusal(
            f"{name} here is the source of several mirrors ({', '.join(queues)}): run the command against the"
            f" cluster that has the copy, or `holdfast consumer drop NAME -n {name} --discard` here"
        )
    if not force:
        raise refusal(
            f"{name} here is the source: run the command against the cluster that has the copy. If that is"
            " lost, and was not promoted, add --force"
        )


async def _at_source(clusters: Clusters, ours: Namespace) -> Deleted:
    here = clusters.here(ours.name)
    for name in _queues(ours):  # first, or the mirror would set its lease again
        await here.client.changes.drop(name, discard=True, timeout_s=here.at_least(STEP_S))
    if ours.mirror.role == Role.ROLE_LEASED:
        await here.set_successor("", timeout_s=here.at_least(STEP_S))
    clusters.note(
        f"{ours.name} accepts writes, and has no mirror. The copy keeps its keys, and its job stops: run"
        f" `holdfast mirror delete {ours.name}` there too"
    )
    return Deleted(ours.name, here.cluster_id, bool(_queues(ours)))


async def _at_copy(
    clusters: Clusters, ours: Namespace, stored: Stored, given: str | None, *, force: bool
) -> Deleted:
    job, settings, name = stored.entry.job, stored.settings, ours.name
    is_dropped = False
    try:
        is_dropped = await _release(
            clusters, await clusters.source(given or settings.source, name), ours, stored
        )
    except (HoldfastError, RequestError) as error:
        if not force:
            advice = "Name its source with --from, or add --force if that is lost"
            raise ProcedureError(f"the mirror of {name} is not deleted: {error}. {advice}") from None
        fence = ""
        if settings.fence_after_ms:
            fence = ", and refuses writes,"
        clusters.note(
            f"warning: the source keeps consumer {settings.consumer}{fence} until you run `holdfast mirror"
            f" delete {name} --force` there: {error}"
        )
    await clusters.jobs.delete(job)
    text = f"{name} no longer follows {settings.source}; its keys stay"
    if _is_copy(ours):
        text += f". {detached_advice(name)}"
    clusters.note(text)
    return Deleted(name, settings.source, is_dropped)


def _is_copy(ours: Namespace) -> bool:
    return ours.mirror.role in (Role.ROLE_FOLLOWING, Role.ROLE_PROMOTING)


async def _release(clusters: Clusters, source: Side, ours: Namespace, stored: Stored) -> bool:
    """Pauses the job and detaches the source from the mirror.

    Returns whether the source's queue was dropped.
    """
    job, settings, name = stored.entry.job, stored.settings, ours.name
    theirs = await source.describe()
    is_ours = theirs is not None and theirs.mirror.peer == settings.successor
    if theirs and is_ours and theirs.mirror.role == Role.ROLE_SUPERSEDED and _is_copy(ours):
        raise refusal(
            f"a handover of {name} has begun, so neither side would accept writes. End it with `holdfast"
            f" mirror promote {name} --planned` here, or give it up with `promote --force` at the source"
        )
    await clusters.jobs.change(job, paused=True)  # or it would renew the fence
    await clusters.jobs.wait(job, lambda entry: entry.phase == "paused", source.at_least(STEP_S))
    theirs = await source.describe()
    role = theirs.mirror.role if theirs and theirs.mirror.peer == settings.successor else None
    if role == Role.ROLE_SUPERSEDED or (role == Role.ROLE_LEASED and ours.mirror.role == Role.ROLE_PROMOTED):
        await source.set_successor(settings.successor, timeout_s=source.at_least(STEP_S))
        clusters.note(
            f"the old primary refuses writes, and keeps its queue for `mirror reverse`. To use it apart"
            f" from this one, run `holdfast mirror promote {name} --force` there"
        )
        return False
    if role == Role.ROLE_LEASED:
        await source.set_successor("", timeout_s=source.at_least(STEP_S))
    if not consumer_in(theirs, settings):
        return False
    await source.client.changes.drop(settings.consumer, discard=True, timeout_s=source.at_least(STEP_S))
    clusters.note(f"the source no longer queues changes for {name} here, nor waits for it")
    return True
