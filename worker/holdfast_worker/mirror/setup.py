"""Sets a mirror up, in either direction. See procedures.py.

All namespaces are checked before one is changed. Each step is safe to retry, so the same command continues
after an interruption.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Any, Final, NamedTuple

from holdfast._shared.jobs import entries
from holdfast._shared.jobs.records import Job
from holdfast._shared.text import count_text
from holdfast.errors import HoldfastError, Reason
from holdfast.v1.mirrors_pb2 import MirrorsFollowRequest
from holdfast.v1.placement_pb2 import CreateNamespaceRequest, Namespace, SetNamespaceRequest
from holdfast.v1.types_pb2 import Consumer

from holdfast_worker.mirror.clusters import Clusters, Stored, for_all, refusal
from holdfast_worker.mirror.groups import count_groups
from holdfast_worker.mirror.side import KIND, Role, Settings, Side, consumer_in, lag_s
from holdfast_worker.procedures import ProcedureError

STEP_S: Final = 30.0
"""The timeout of a call that waits for all shards."""
Save = Callable[[Side, Side, str | None, int], Awaitable[None]]
"""A callback that saves the keys of the first side before a copy of the second replaces them.

The first side refuses writes by then. The other arguments are the consumer that holds the unmirrored changes
(or None if any key may differ) and the number of keys.
"""


class MirrorOptions(NamedTuple):
    """The options of `create`.

    Attributes:
        source: The source's name for `Clusters.source`.
        destination: The source's name in the workers' configuration.
        is_destination_chosen: If False, an existing job with the same source keeps its destination.
        queue_bytes: The queue's size, or None for the previous or default value. None means the same for
            `fence_after_ms`.
        overwrite: Whether the namespace in this cluster may already have keys.
        reverses: Whether the namespace in this cluster must be the source's old primary.
        needs_worker: Whether to require that, if any workers are running, one of them can run the job.
    """

    source: str
    destination: str
    is_destination_chosen: bool
    queue_bytes: int | None
    fence_after_ms: int | None
    overwrite: bool
    reverses: bool
    needs_worker: bool = False


class _Pair(NamedTuple):
    """The state of one namespace in the source cluster (`theirs`) and in this cluster (`ours`).

    `ours` is None if the namespace does not exist here.
    """

    source: Side
    here: Side
    theirs: Namespace
    ours: Namespace | None
    stored: Stored | None

    @property
    def consumer(self) -> str:
        """The name of the mirror's consumer at the source."""
        return _consumer_name(self.here)

    @property
    def is_following(self) -> bool:
        """Whether the namespace is already an intact mirror of this source."""
        if self.ours is None or (mirror := self.ours.mirror).role != Role.ROLE_FOLLOWING or mirror.is_broken:
            return False
        known = {
            (self.source.incarnation, each.id) for each in self.theirs.consumers if each.name == self.consumer
        }
        return (mirror.incarnation, mirror.consumer_id) in known

    @property
    def old_consumer(self) -> Consumer | None:
        """The local queue consumer through which the source used to mirror this cluster, if any."""
        consumers = (
            each for each in (self.ours.consumers if self.ours else ()) if each.name.startswith(KIND)
        )
        # Restoring this cluster changes the id, and restoring the other one changes the name.
        name, number = _consumer_name(self.source), self.theirs.mirror.consumer_id
        return next((each for each in consumers if each.name == name or each.id == number), None)

    @property
    def lease_ms(self) -> int:
        """How long this cluster may be silent before the source refuses writes, or 0 for no limit."""
        mirror = self.theirs.mirror
        is_ours = mirror.peer in (self.here.peer, self.stored and self.stored.settings.successor)
        return mirror.silence_ms if is_ours else 0

    @property
    def layout(self) -> dict[str, Any]:
        return {name: getattr(self.theirs, name) for name in ("hashed", "unit_parts", "unit_separator")}


def _consumer_name(mirror: Side) -> str:
    """Returns the name of a mirror's consumer.

    It includes the incarnation, because two clusters may have the same name.
    """
    cluster = re.sub(r"[^a-z0-9._-]", "-", mirror.cluster_id.lower())[:40]
    return f"{KIND}-{cluster}-{mirror.incarnation:x}"


async def create(clusters: Clusters, names: tuple[str, ...], options: MirrorOptions, save: Save) -> list[Job]:
    """Sets up a mirror of each namespace, and returns the jobs. The first copies may still be under way."""
    for name in names:
        entries.check(Job(namespace=name, name=KIND, kind=KIND, destination=options.destination))
    jobs = []
    for pair in await for_all(_checked(clusters, name, options) for name in names):
        try:
            await _make_mirror(clusters, pair, options, save)
            jobs.append(await _store_job(clusters, pair, options))
        except HoldfastError as error:
            advice = "When that is solved, run the same command again"
            raise ProcedureError(f"{pair.here.namespace} is not set up: {error}. {advice}", error) from None
    return jobs


# ---- checks ----


async def _checked(clusters: Clusters, name: str, options: MirrorOptions) -> _Pair:
    """Describes a namespace on both sides, or raises ObstacleError if it cannot be mirrored."""
    source, here = await clusters.source(options.source, name), clusters.here(name)
    if source.is_same_cluster(here):
        raise refusal(
            f"{options.source} is this cluster ({here.peer}), and a namespace cannot mirror itself:"
            " choose the"
            " cluster of the copy with --context or --endpoints"
        )
    if (theirs := await source.describe()) is None:
        raise refusal(
            f"the source {options.source} has no namespace {name}, or gives you no permission on it"
        )
    pair = _Pair(source, here, theirs, await here.describe(), await clusters.job(name))
    if pair.stored is None and await clusters.jobs.get(name, KIND):
        raise refusal(f"another job has the mirror's name: run `holdfast job delete {name}/{KIND}`")
    if obstacle := _source_obstacle(pair, options) or _own_obstacle(pair, options):
        raise refusal(obstacle)
    if options.needs_worker:
        job = Job(namespace=name, name=KIND, kind=KIND, destination=_destination(pair.stored, options))
        await clusters.tracker.check_can_run(job)
    consumer = Consumer(name=pair.consumer, copies=True, starts_over=True)
    await source.admin.set_namespace(SetNamespaceRequest(name=name, set_consumer=consumer, dry_run=True))
    if pair.ours is not None and not options.overwrite and not pair.is_following:
        try:
            await _follow(pair, dry_run=True)
        except HoldfastError as error:
            if error.reason is not Reason.CONDITION_FAILED:
                raise
            raise refusal(
                f"{error.message}. The option is --overwrite, which first saves the keys that differ"
            ) from None
    return pair


def _source_obstacle(pair: _Pair, options: MirrorOptions) -> str:
    name, mirror = pair.here.namespace, pair.theirs.mirror
    if mirror.role in {Role.ROLE_FOLLOWING, Role.ROLE_PROMOTING}:
        return (
            f"{name} at {options.source} is itself a mirror, of {mirror.peer}. Mirrors cannot form a chain or"
            " a cycle: follow the primary, or promote that mirror first"
        )
    if mirror.role == Role.ROLE_SUPERSEDED:
        return (
            f"{name} at {options.source} is an old primary, whose successor is {mirror.peer}: follow that one"
        )
    if options.reverses and mirror.role != Role.ROLE_PROMOTED and not pair.is_following:
        return (
            f"{name} at {options.source} is not a promoted mirror. Run `mirror reverse` against the old"
            " primary, with --from the promoted side"
        )
    if options.fence_after_ms and mirror.role == Role.ROLE_LEASED and not pair.lease_ms:
        return f"{name} at {options.source} depends on {mirror.peer}: only one mirror can have --fence-after"
    return ""


def _own_obstacle(pair: _Pair, options: MirrorOptions) -> str:
    name, ours = pair.here.namespace, pair.ours
    if ours is None or pair.is_following:
        return ""
    if differing := [field for field, value in pair.layout.items() if getattr(ours, field) != value]:
        return (
            f"namespace {name} here differs from the source's in {', '.join(differing)}, which cannot change:"
            f" run `holdfast namespace delete {name}`, and this command creates it"
        )
    known = {(pair.source.incarnation, each.id) for each in pair.theirs.consumers}
    is_successor = (
        ours.mirror.role == Role.ROLE_PROMOTED and (ours.mirror.incarnation, ours.mirror.consumer_id) in known
    )
    if options.reverses and is_successor:
        return (
            f"{name} here has taken over from {options.source}: run `mirror reverse` against {options.source}"
        )
    if pair.old_consumer and not options.overwrite:
        return f"{name} here is the old primary of {options.source}: use `holdfast mirror reverse {name}`"
    if others := [each.name for each in ours.consumers if each != pair.old_consumer]:
        return (
            f"namespace {name} here has consumers ({', '.join(others)}), and a mirror can have none: delete"
            f" their jobs or mirrors, or drop them with `holdfast consumer drop NAME -n {name}`"
        )
    return ""


# ---- steps ----


async def _make_mirror(clusters: Clusters, pair: _Pair, options: MirrorOptions, save: Save) -> None:
    source = pair.source
    overwrites = options.overwrite and pair.ours is not None and not pair.is_following
    if pair.ours is None:
        await _create_namespace(pair)
    elif overwrites:
        await _fence_and_save(clusters, pair, pair.ours, save)
    if not pair.is_following:  # changes confirmed by an earlier consumer may be missing here
        earlier = pair.stored and consumer_in(pair.theirs, pair.stored.settings)
        for each in pair.theirs.consumers:
            if each.name == pair.consumer or each == earlier:
                await source.client.changes.drop(each.name, discard=True, timeout_s=source.at_least(STEP_S))
    consumer = await source.client.changes.create(
        pair.consumer,
        copies=True,
        starts_over=True,
        bytes_max=options.queue_bytes,
        timeout_s=source.at_least(STEP_S),
    )
    await _follow(pair, consumer_id=consumer.id, overwrite=overwrites)
    if not pair.is_following and (count := await count_groups(pair.here)):
        clusters.note(f"{pair.here.namespace}: the source's groups replace its {count_text(count, 'group')}")
    await clusters.copy_rules(source, pair.here)


async def _follow(
    pair: _Pair, *, consumer_id: int = 0, overwrite: bool = False, dry_run: bool = False
) -> None:
    request = MirrorsFollowRequest(
        namespace=pair.here.namespace, peer=pair.source.peer, incarnation=pair.source.incarnation,
        consumer_id=consumer_id, overwrite=overwrite, dry_run=dry_run, **pair.layout,
    )  # fmt: skip
    await pair.here.admin.mirrors_follow(request, timeout_s=pair.here.at_least(STEP_S))


async def _create_namespace(pair: _Pair) -> None:
    source, here = pair.source, pair.here
    wanted = Namespace()
    wanted.CopyFrom(pair.theirs)
    for field in ("mirror", "home", "consumers"):
        wanted.ClearField(field)
    request = CreateNamespaceRequest(namespace=wanted, cuts=await source.cuts())
    await here.admin.create_namespace(request, timeout_s=here.at_least(STEP_S))


async def _fence_and_save(clusters: Clusters, pair: _Pair, ours: Namespace, save: Save) -> None:
    """Stops writes to the local namespace, and saves the values that mirroring will overwrite."""
    here, name = pair.here, pair.here.namespace
    if ours.mirror.role not in {Role.ROLE_FOLLOWING, Role.ROLE_PROMOTING}:
        await here.set_successor(pair.source.peer, timeout_s=here.at_least(STEP_S))
    elif lag_s(await here.status()) is None:
        clusters.note(f"{name}: no value is saved, because an incomplete copy cannot be read")
        return
    # After a restore or recovery, the queue does not show what was mirrored.
    old, followed = pair.old_consumer, (pair.theirs.mirror.incarnation, pair.theirs.mirror.consumer_id)
    consumer = old.name if old and followed == (here.incarnation, old.id) else None
    await save(here, pair.source, consumer, ours.keys)
    if old:
        await here.client.changes.drop(old.name, discard=True, timeout_s=here.at_least(STEP_S))


def _destination(stored: Stored | None, options: MirrorOptions) -> str:
    if stored and stored.settings.source == options.source and not options.is_destination_chosen:
        return stored.entry.job.destination
    return options.destination


async def _store_job(clusters: Clusters, pair: _Pair, options: MirrorOptions) -> Job:
    mirror = (await pair.here.status()).mirror
    stored = await clusters.job(pair.here.namespace)  # creating the namespace removed any earlier job
    kept_ms = stored.settings.fence_after_ms if stored and pair.is_following else 0
    settings = Settings(
        source=options.source,
        cluster_id=pair.source.cluster_id,
        consumer=pair.consumer,
        consumer_id=mirror.consumer_id,
        incarnation=mirror.incarnation,
        successor=pair.here.peer,
        fence_after_ms=options.fence_after_ms or kept_ms or pair.lease_ms,  # a lease must be renewed
        source_home=pair.theirs.home,
    )
    fields: dict[str, Any] = {"settings": asdict(settings), "destination": _destination(stored, options)}
    if stored is not None:
        return (await clusters.jobs.change(stored.entry.job, paused=False, **fields)).job
    return (
        await clusters.jobs.create(Job(namespace=pair.here.namespace, name=KIND, kind=KIND, **fields))
    ).job
