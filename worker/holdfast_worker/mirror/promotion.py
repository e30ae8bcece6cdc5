"""Checks whether a mirror may take over, and promotes it. See procedures.py.

Invariants:
- Without --force, a mirror is promoted only if its source is fenced, or answers neither the command nor a
  worker.
- All namespaces are checked before one is changed. With --planned all are fenced before one is promoted.
- A fence is never lifted here, because another run of the command may have relied on it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import Final

from holdfast._admin.jobs import Jobs
from holdfast._shared import retry
from holdfast.errors import HoldfastError
from holdfast.v1.cache_pb2 import MirrorRange
from holdfast.v1.mirrors_pb2 import MirrorsPromoteRequest
from holdfast.v1.placement_pb2 import Namespace

from holdfast_worker.mirror.access import NOT_COPIED, is_copied
from holdfast_worker.mirror.clusters import Clusters, Stored, for_all, refusal
from holdfast_worker.mirror.job import fence_old_primary
from holdfast_worker.mirror.pages import Pages
from holdfast_worker.mirror.side import Role, Side, consumer_in, lag_s
from holdfast_worker.mirror.unstored import positions, unstored
from holdfast_worker.procedures import ProcedureError, RequestError, UnfinishedError

SILENT_S: Final = 3.0
"""The time without an applied page after which a mirror counts as cut off from its source."""
FENCE_S: Final = 15.0
PROMOTE_S: Final = 60.0


@dataclass
class Mirror:
    """A namespace that is being promoted.

    Attributes:
        description: The namespace's description at the start of the command.
        source: The source, or None if it is unreachable or unknown.
        is_drained: Whether the mirror has all of the source's writes.
        is_fenced: Whether the source refuses writes.
        is_access_checked: Whether this command has copied the source's revocations and groups, or said why
            it cannot.
        ranges: How complete each range was at the promotion. Empty for a source that accepts writes again.
        storing: In a handover, the source's consumers that write to a database.
        positions: The write-behind positions to store in `Settings.positions`.
    """

    here: Side
    description: Namespace
    stored: Stored | None
    source: Side | None = None
    is_drained: bool = False
    is_fenced: bool = False
    is_access_checked: bool = False
    ranges: Sequence[MirrorRange] = ()
    storing: Sequence[str] = ()
    positions: tuple[tuple[str, int], ...] = ()

    @property
    def name(self) -> str:
        return self.here.namespace

    @property
    def is_following(self) -> bool:
        return self.description.mirror.role == Role.ROLE_FOLLOWING


async def promote(
    clusters: Clusters, names: tuple[str, ...], source: str | None, *, planned: bool, force: bool
) -> list[Mirror]:
    """Promotes these namespaces so that they accept writes.

    `source` overrides the source's name that was given at creation.
    """
    mirrors = await for_all(_checked(clusters, name, source, planned=planned, force=force) for name in names)
    if planned:
        await _hand_over(clusters, [each for each in mirrors if each.is_following])
    await for_all(_promote(clusters, each, force=force) for each in mirrors)
    for each in (each for each in mirrors if each.storing):
        clusters.note(
            f"warning: jobs and consumers are not mirrored, so no database gets the writes to {each.name}."
            f" Before you move the clients, create these here: {', '.join(each.storing)}"
        )
    return mirrors


# ---- checks ----


async def _checked(clusters: Clusters, name: str, given: str | None, *, planned: bool, force: bool) -> Mirror:
    """Returns the state of one namespace, or raises ObstacleError if it may not be promoted."""
    here, began = clusters.here(name), time.monotonic()
    ours = await here.describe()
    if ours is None or not ours.mirror.role:
        raise refusal(
            f"{name} is not a mirror in this cluster: run the command against the cluster that has the copy"
        )
    if ours.mirror.role in {Role.ROLE_SUPERSEDED, Role.ROLE_LEASED}:
        if not force:
            raise refusal(
                f"{name} here is the source of {ours.mirror.peer}, not a mirror. If that one was promoted,"
                f" the way back is `holdfast mirror reverse {name}`. If it is lost, or was not promoted, add"
                " --force"
            )
        return Mirror(here, ours, None)
    mirror = Mirror(here, ours, await clusters.job(name))
    if mirror.is_following and not force and lag_s(await here.status()) is None:
        raise refusal(
            f"the first copy of {name} is not complete, so keys are missing. To accept that, add --force"
        )
    failure = await _reach_source(clusters, mirror, given)
    if ours.mirror.role == Role.ROLE_PROMOTING and not force:
        await _check_not_given_up(mirror)
    elif mirror.is_following and planned:
        await _check_handover(mirror, failure)
    elif mirror.is_following and not force:
        await _check_lost(mirror, failure, began)
    return mirror


async def _reach_source(clusters: Clusters, mirror: Mirror, given: str | None) -> Exception | None:
    """Connects to the source and sets `mirror.source`. Returns the error if that fails."""
    if mirror.stored is None:
        return LookupError("the mirror has no job, so its source is not known")
    settings = mirror.stored.settings
    try:
        source = await clusters.source(given or settings.source, mirror.name)
    except (HoldfastError, RequestError) as error:
        return error
    if source.cluster_id != settings.cluster_id or source.is_same_cluster(mirror.here):
        return LookupError(
            f"{given or settings.source} is cluster {source.peer}, not {mirror.description.mirror.peer}"
        )
    mirror.source = source
    return None


async def _check_lost(mirror: Mirror, failure: Exception | None, began: float) -> None:
    peer = mirror.description.mirror.peer
    advice = (
        "For a handover without loss add --planned. To give up the writes that have not arrived, add --force"
    )
    if failure is None:
        raise refusal(f"the source of {mirror.name}, {peer}, is alive. {advice}")
    if not (isinstance(failure, HoldfastError) and retry.is_transient(failure.reason)):
        raise refusal(
            f"cannot tell whether the source of {mirror.name} is alive: {str(failure).rstrip('.')}. Name it"
            " with --from, or add --force if you know that it is lost"
        )
    await asyncio.sleep(began + SILENT_S + 0.5 - time.monotonic())
    if min(each.age_ms for each in (await mirror.here.status()).ranges) < 1000 * SILENT_S:
        raise refusal(
            f"the source of {mirror.name}, {peer}, is alive: this command cannot reach it, but a worker does."
            f" {advice}"
        )


async def _check_not_given_up(mirror: Mirror) -> None:
    """Refuses to resume an interrupted promotion if the source is reachable and not fenced.

    The mirror has applied no page since its promotion began.
    """
    theirs = mirror.source and await mirror.source.describe()
    if theirs and theirs.mirror.role != Role.ROLE_SUPERSEDED:
        raise refusal(
            f"the promotion of {mirror.name} was interrupted, and its source may have taken writes since. To"
            " give these up, add --force. To follow the source again, run"
            f" `holdfast mirror create {mirror.name}` with"
            " --overwrite"
        )


async def _check_handover(mirror: Mirror, failure: Exception | None) -> None:
    if mirror.source is None or mirror.stored is None:
        raise refusal(
            f"--planned needs the source of {mirror.name}: {failure}. If it is lost, leave --planned out"
        )
    settings, theirs = mirror.stored.settings, await mirror.source.describe()
    is_same = mirror.source.incarnation == settings.incarnation and consumer_in(theirs, settings)
    if theirs is None or not is_same or mirror.description.mirror.is_broken:
        raise refusal(
            f"the mirror of {mirror.name} cannot catch up, because one side was restored, recovered or"
            " created again, or its queue was dropped: see `holdfast mirror status`"
        )
    if theirs.mirror.role == Role.ROLE_SUPERSEDED and theirs.mirror.peer != settings.successor:
        raise refusal(f"the source of {mirror.name} already has the successor {theirs.mirror.peer}")
    mirror.storing = [each.name for each in theirs.consumers if each.stores]
    is_writable = theirs.mirror.role != Role.ROLE_SUPERSEDED
    if is_writable and (job := await Jobs(mirror.source.client).live_rollout(mirror.name)):
        raise refusal(
            f"rollout {job.name} has not ended at the source, and no job would stop or undo it here. First"
            f" run `holdfast rollout abort {job.name} -n {mirror.name}` or `undo` there"
        )
    if why := await unstored(mirror.source):
        state = "" if is_writable else ". The source refuses writes until you run this command again"
        raise refusal(f"{why}{state}")


# ---- steps ----


async def _hand_over(clusters: Clusters, mirrors: list[Mirror]) -> None:
    """Fences the sources, and waits until the mirrors and databases have all their writes.

    Draining once before the fence keeps the time without writes short.
    """
    await _copy_rules(clusters, mirrors)
    await for_all(map(_drain, mirrors))
    try:
        await for_all(map(_fence, mirrors))
        await for_all(map(_drain, mirrors))
        await for_all(map(_wait_until_stored, mirrors))
        await _copy_rules(clusters, mirrors)
    except (HoldfastError, UnfinishedError) as error:
        if (
            isinstance(error, HoldfastError) and error.field == "role"
        ):  # giving up now would make both sides writable
            raise ProcedureError(f"another command is in progress: {error}. Run this one again") from None
        names = " ".join(each.name for each in mirrors)
        raise UnfinishedError(
            f"the handover is not complete, and the source may refuse writes: {error}. Run this command"
            f" again. To give up, run `holdfast mirror promote {names} --force` against the source"
        ) from None
    for each in mirrors:
        each.is_drained = each.is_fenced = each.is_access_checked = True


async def _copy_rules(clusters: Clusters, mirrors: list[Mirror]) -> None:
    for mirror in mirrors:  # one at a time, because they change the same table
        assert mirror.source is not None, "it was checked"
        await clusters.copy_rules(mirror.source, mirror.here)


async def _drain(mirror: Mirror) -> None:
    assert mirror.source is not None, "it was checked"
    assert mirror.stored is not None, "it was checked"
    await Pages(mirror.source, mirror.here, mirror.stored.settings.pinned).drain()


async def _wait_until_stored(mirror: Mirror) -> None:
    assert mirror.source is not None, "it was checked"
    if why := await unstored(mirror.source, is_fenced=True):
        raise UnfinishedError(why)
    mirror.positions = await positions(mirror.source)


async def _fence(mirror: Mirror) -> None:
    assert mirror.source is not None, "it was checked"
    assert mirror.stored is not None, "it was checked"
    await mirror.source.set_successor(
        mirror.stored.settings.successor, timeout_s=mirror.source.at_least(FENCE_S)
    )


async def _promote(clusters: Clusters, mirror: Mirror, *, force: bool) -> None:
    here, stored = mirror.here, mirror.stored
    if mirror.description.mirror.role in {Role.ROLE_SUPERSEDED, Role.ROLE_LEASED}:
        await here.set_successor("", timeout_s=here.at_least(FENCE_S))
        return
    if stored and mirror.source and not mirror.is_fenced:
        with suppress(HoldfastError):
            mirror.is_fenced = not await fence_old_primary(mirror.source, here, stored.settings)
        if mirror.source.incarnation == stored.settings.incarnation:  # a rebuilt one may have lost some
            with suppress(HoldfastError):  # --force accepts the loss of what has not arrived
                await clusters.copy_rules(mirror.source, here)
                mirror.is_access_checked = True
    has_access = mirror.is_access_checked or (stored is not None and is_copied(stored.entry))
    if mirror.is_following and not has_access:
        clusters.note(f"warning: {mirror.name} {NOT_COPIED}")
    wait_ms = stored.settings.fence_after_ms if stored and not mirror.is_fenced else 0
    request = MirrorsPromoteRequest(namespace=mirror.name, incomplete=force, wait_ms=wait_ms)
    try:
        status = await here.admin.mirrors_promote(
            request, timeout_s=here.at_least(PROMOTE_S) + 2 * wait_ms / 1000
        )
    except HoldfastError as error:
        advice = "It may refuse writes until you run this command again"
        raise UnfinishedError(f"the promotion of {mirror.name} is not complete: {error}. {advice}") from None
    if stored is not None:
        mirror.is_drained |= stored.settings.drained
        mirror.is_fenced |= stored.entry.phase == "done"
        if stored.entry.phase != "done":  # a stopped or paused job must start again, to tell the old primary
            reached = mirror.positions or stored.settings.positions
            settings = asdict(replace(stored.settings, drained=mirror.is_drained, positions=reached))
            try:
                await clusters.jobs.change(stored.entry.job, settings=settings, paused=False)
            except HoldfastError as error:
                raise UnfinishedError(
                    f"{mirror.name} accepts writes, but its job, which fences the old primary, is not"
                    f" restarted: {error}. Run this command again"
                ) from None
    mirror.ranges = status.ranges
