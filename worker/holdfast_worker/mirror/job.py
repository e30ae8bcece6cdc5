"""Runs a mirror's job, which follows the source and, after a promotion, fences the old primary.

Invariant: it follows only the consumer that `holdfast mirror create` made. If the source has lost changes,
the job stops, and the mirror keeps its keys until an operator decides which side is right.
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import Any, Final

from holdfast._shared import retry
from holdfast._shared.logged_errors import logged_error
from holdfast.changes._results import Backlog, backlog_of
from holdfast.errors import HoldfastError, MethodNotSupportedError
from holdfast.v1 import placement_pb2, types_pb2
from holdfast.v1.mirrors_pb2 import MirrorsRenewRequest, MirrorsStatusResponse
from holdfast.v1.placement_pb2 import Namespace

from holdfast_worker.destinations import Cluster
from holdfast_worker.mirror.access import HAS_ACCESS, Versions, copy_access
from holdfast_worker.mirror.groups import Revisions, copy_groups
from holdfast_worker.mirror.pages import Pace, Pages
from holdfast_worker.mirror.side import Role, Settings, Side, consumer_in, lag_s
from holdfast_worker.run import RetryError, Run, StoppedError

CHECK_S: Final = 0.5
CHECK_BEATS: Final = 3
"""The number of heartbeats between two checks of the source and the mirror.

Like a heartbeat, a check costs a log entry in each shard of the mirror.
"""
STATS_S: Final = 5.0
"""How long a queue's stats may still show a copy after it has finished."""
RETRY_S: Final = 0.25
RENEW_S: Final = 1.0
RENEWALS: Final = 6
"""The number of lease renewals within the time after which the source would refuse writes."""
_PROMOTED: Final = (Role.ROLE_PROMOTING, Role.ROLE_PROMOTED)
_SOURCE: Final = (Role.ROLE_LEASED, Role.ROLE_SUPERSEDED)


async def work(run: Run) -> None:
    """Runs one attempt of a mirror job, under the contract in run.py."""
    await _Job(run).work()


class _Job:
    def __init__(self, run: Run) -> None:
        assert isinstance(run.destination, Cluster), "checked by kinds.py"
        self._run, self._destination = run, run.destination
        self._settings, self._mirror = run.settings(Settings), Side(run.client)
        self._name = f"{run.job.namespace} --from {self._settings.source}"
        self._has_seen_consumer, self._copied_again_at = False, math.inf
        self._is_copying = True
        self._access: Versions | None = None
        self._groups: Revisions | None = None

    async def work(self) -> None:
        if await self._is_following():
            try:
                async with self._destination.connect(namespace=self._mirror.namespace) as client:
                    await self._follow(Side(client))
            except HoldfastError as error:
                if await self._is_following():
                    what = f"cannot follow {self._run.job.destination}"
                    raise RetryError(f"{what}: {error}", logged=f"{what}: {logged_error(error)}") from None
        unmeasured: dict[str, Any] = {"done": None, "total": None, "lag_s": None}
        while why := await self._announce_successor():
            self._run.report(doing="waiting for the old primary", details={"problem": why}, **unmeasured)
            await asyncio.sleep(RETRY_S)
        self._run.report(doing="promoted", details={}, **unmeasured)

    # ---- following ----

    async def _is_following(self) -> bool:
        """Returns True if the mirror follows and False if it was promoted, or else raises StoppedError."""
        namespace = await self._mirror.describe()
        return self._follows(namespace.mirror if namespace else types_pb2.Mirror())

    def _follows(self, mirror: types_pb2.Mirror) -> bool:
        settings = self._settings
        is_ours = (mirror.incarnation, mirror.consumer_id) == (settings.incarnation, settings.consumer_id)
        if mirror.role in _SOURCE or (is_ours and mirror.role in _PROMOTED):
            return False
        if not is_ours or mirror.role != Role.ROLE_FOLLOWING:
            raise StoppedError(
                f"namespace {self._mirror.namespace} is no longer the mirror that this job was made for. To"
                f" copy the source again: holdfast mirror create {self._name} --overwrite"
            )
        if mirror.is_broken:
            raise StoppedError(
                "this cluster was restored or recovered, so the mirror may lack changes that the source no"
                f" longer queues. To copy the source again: holdfast mirror create {self._name} --overwrite"
            )
        return True

    async def _follow(self, source: Side) -> None:
        """Follows the source until the mirror is promoted."""
        pages = Pages(source, self._mirror, self._settings.pinned, self._run.count)
        pace = await self._check(source, pages)
        while pace is not None:
            tasks = [asyncio.create_task(self._watch(source, pages, pace))]
            tasks += [
                asyncio.create_task(pages.follow(pace)),
                asyncio.create_task(self._renew(source, pages)),
            ]
            try:
                ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                pace = ended.pop().result()
            except HoldfastError:
                await self._check(source, pages)  # names the cause, if an operator must act
                raise
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)

    async def _watch(self, source: Side, pages: Pages, pace: Pace) -> Pace | None:
        """Checks the source and the mirror periodically, until the polling pace has to change.

        Returns the new pace, or None after a promotion.
        """
        while (wanted := await self._check(source, pages)) == pace:  # noqa: ASYNC110 - nodes announce nothing
            await asyncio.sleep(max(CHECK_S, CHECK_BEATS * pace.beat_s))
        return wanted

    async def _check(self, source: Side, pages: Pages) -> Pace | None:
        """Checks the mirror against its source, copies the source's settings, and reports progress.

        Returns the pace at which to follow, or None if the mirror was promoted.
        """
        theirs, ours = await source.describe(), await self._mirror.describe()
        if not self._follows(ours.mirror if ours else types_pb2.Mirror()):
            return None
        is_leased = theirs and (theirs.mirror.role, theirs.mirror.peer) == (
            Role.ROLE_LEASED,
            self._settings.successor,
        )
        if (
            theirs
            and is_leased
            and not any(each.name == self._settings.consumer for each in theirs.consumers)
        ):
            await source.set_successor("")  # the mirror was ended there, so nothing would renew the lease
        consumer = self._checked_consumer(source, theirs)
        assert ours is not None, "it follows"
        assert theirs is not None, "it has the consumer"
        pace, problem = Pace.of(theirs), next(iter(pages.problems.values()), self._fenced(theirs.mirror))
        problem = await self._copy_access(source, problem)
        problem, status = await self._copy_groups(source, problem), None
        try:
            # A cluster without its placement leader counts no shards.
            if theirs.shards and ours.shards and (changes := differences(theirs, ours)):
                await self._mirror.admin.set_namespace(
                    placement_pb2.SetNamespaceRequest(name=ours.name, from_source=True, **changes)
                )
            status = await self._mirror.status()
        except HoldfastError as failure:  # the other shards continue
            problem = problem or f"this cluster cannot check the namespace or copy its settings: {failure}"
        self._report(theirs, backlog_of(consumer, theirs), status, problem)
        return pace

    async def _copy_access(self, source: Side, problem: str) -> str:
        """Copies the source's revocations, and returns `problem`, or else why they are not copied."""
        try:
            self._access = await copy_access(source, self._mirror, self._access)
        except MethodNotSupportedError:  # no failure during an upgrade, but the report shows it
            self._access = None
        except HoldfastError as failure:  # the keys continue
            if not retry.is_transient(failure.reason):
                self._access = None
            return problem or f"the source's revocations and audit settings are not copied: {failure}"
        return problem

    async def _copy_groups(self, source: Side, problem: str) -> str:
        """Copies the source's groups, and returns `problem`, or else why they are not copied."""
        try:
            self._groups = await copy_groups(source, self._mirror, self._groups)
        except MethodNotSupportedError:
            self._groups = None
        except HoldfastError as failure:
            if not retry.is_transient(failure.reason):
                self._groups = None
            return problem or f"the source's groups are not copied: {failure}"
        return problem

    def _report(
        self, source: Namespace, backlog: Backlog, status: MirrorsStatusResponse | None, problem: str
    ) -> None:
        """Reports the job's progress.

        If neither side says whether the copy has finished, the previous state is kept.
        """
        lag, left = lag_s(status) if status else None, backlog.uncopied_keys
        if status is not None or backlog.copying_shards is not None:
            self._is_copying = bool(backlog.copying_shards) or (status is not None and lag is None)
        overflow = self._overflow(bool(backlog.copying_shards) and lag is not None)
        done = max(0, source.keys - left) if self._is_copying and left is not None else None
        lag_keys = None if backlog.keys is None or left is None else backlog.keys + left
        self._run.report(
            doing="copying" if self._is_copying else "following",
            done=done,
            total=None if done is None else source.keys,
            lag_s=lag,
            details={
                "lag_keys": lag_keys,
                "problem": problem or overflow,
                HAS_ACCESS: None not in (self._access, self._groups),
            },
        )

    def _overflow(self, is_copied_again: bool) -> str:
        """Returns a warning if a complete mirror is being copied again, or else an empty string."""
        now = time.monotonic()
        self._copied_again_at = min(self._copied_again_at, now) if is_copied_again else math.inf
        if now < self._copied_again_at + STATS_S:
            return ""
        return (
            "the source's queue was full, so the keys are copied again. If that does not end, run `holdfast"
            f" mirror create {self._name}` with a larger --queue-size"
        )

    def _fenced(self, source: types_pb2.Mirror) -> str:
        """Returns why the source refuses writes, or an empty string if it accepts them."""
        if source.role != Role.ROLE_SUPERSEDED:
            return ""
        namespace = self._mirror.namespace
        if source.peer == self._settings.successor:
            advice = f"If it was interrupted, run `holdfast mirror promote {namespace} --planned` again"
            return f"a handover has begun, and neither side accepts writes. {advice}"
        return (
            f"the source has the successor {source.peer}, whose changes do not come here. To follow that:"
            f" holdfast mirror create {namespace} --from SUCCESSOR --overwrite"
        )

    def _checked_consumer(self, source: Side, theirs: placement_pb2.Namespace | None) -> types_pb2.Consumer:
        """Returns the mirror's consumer at the source.

        Raises StoppedError or RetryError unless the source is the one that was copied, with all its changes.
        """
        settings, namespace = self._settings, self._mirror.namespace
        if source.cluster_id != settings.cluster_id:
            cause = (
                f"destination {self._run.job.destination} of this worker is cluster {source.cluster_id!r},"
                f" not {settings.cluster_id!r}. If that is a mistake, correct it and resume the job"
            )
        elif source.incarnation != settings.incarnation:
            cause = "the source was restored, recovered or created again, and may have lost keys"
        elif theirs is None:
            raise RetryError(
                f"the source has no namespace {namespace}, or gives this worker no permission on it"
            )
        elif consumer := consumer_in(theirs, settings):
            self._has_seen_consumer = True
            return consumer
        elif self._has_seen_consumer:  # a new connection shows whether the cluster is still the same
            raise RetryError(f"the source no longer has the mirror's consumer {settings.consumer}")
        else:
            cause = (
                f"the source has dropped the mirror's consumer {settings.consumer}, so changes are missing"
            )
        raise StoppedError(
            f"{cause}. The mirror keeps its keys. If they are right: holdfast mirror promote {namespace}"
            f" --force. If the source is right: holdfast mirror create {self._name} --overwrite"
        )

    async def _renew(self, source: Side, pages: Pages) -> None:
        """Keeps renewing the lease of a source that would otherwise fence itself. Never returns."""
        settings, is_leased, lifted_ms = self._settings, False, 0
        if not settings.fence_after_ms:
            await asyncio.Event().wait()
        while True:
            await asyncio.sleep(settings.fence_after_ms / 1000 / RENEWALS if is_leased else RETRY_S)
            try:
                # A lease that an operator has lifted returns only if the mirror still applies pages.
                if pages.complete_ms > lifted_ms and not is_leased:
                    await source.set_successor(settings.successor, silence_ms=settings.fence_after_ms)
                    is_leased = True
                if is_leased:
                    renewal = MirrorsRenewRequest(namespace=source.namespace, complete_ms=pages.complete_ms)
                    await source.admin.mirrors_renew(renewal, timeout_s=RENEW_S)
            except HoldfastError as error:  # a shard that is down must not hold up the others
                if error.field == "role":
                    is_leased, lifted_ms = False, pages.complete_ms

    # ---- after the promotion ----

    async def _announce_successor(self) -> str:
        """Makes the old primary refuse writes.

        Returns why that has to wait, or an empty string when it is done. Raises RetryError if the old primary
        is below the floor.
        """
        try:
            namespace = self._mirror.namespace
            async with self._destination.connect(namespace=namespace) as client:
                ours = await self._mirror.describe()
                if ours is None or ours.mirror.role not in _PROMOTED:  # the failback has begun
                    return ""
                return await fence_old_primary(Side(client), self._mirror, self._settings)
        except MethodNotSupportedError as error:  # only an upgrade helps, so the worker may pause longer
            raise RetryError(f"the old primary is not fenced yet: {error}") from None
        except HoldfastError as error:
            return f"the old primary is not fenced yet: {error}"


async def fence_old_primary(source: Side, mirror: Side, settings: Settings) -> str:
    """Fences the old primary if that is still needed.

    Returns why it cannot be fenced yet, or an empty string when nothing is left to do. Raises HoldfastError
    if a call fails.
    """
    theirs = await source.describe()
    if source.cluster_id != settings.cluster_id or source.is_same_cluster(mirror):
        return f"the old primary's address now leads to cluster {source.peer}"
    if theirs is None:
        return f"the old primary has no namespace {source.namespace}, or grants no permission on it"
    role = theirs.mirror.role
    # A rebuilt cluster may give the same owner's namespace a different `home`.
    is_other = settings.source_home not in (None, theirs.home) and source.incarnation == settings.incarnation
    if is_other and not role and not consumer_in(theirs, settings):
        return (
            f"the old primary has deleted {source.namespace}, and another namespace has its name. If nothing"
            f" writes there in place of this one, run `holdfast mirror delete {source.namespace}` here"
        )
    # If it has a role but not the consumer, the failback has begun, and it may be the primary again.
    if not role or (consumer_in(theirs, settings) and role != Role.ROLE_SUPERSEDED):
        await source.set_successor(settings.successor)
    return ""


def differences(source: Namespace, mirror: Namespace) -> dict[str, Any]:
    """Returns the SetNamespace fields that copy the source's settings, except replicas, to the mirror."""
    # The budget is per shard. With fewer shards, a promoted mirror would evict keys that fitted before.
    budget_bytes = max(source.budget_bytes, source.budget_bytes * source.shards // max(mirror.shards, 1))
    wanted = {"budget_bytes": budget_bytes, "eviction": source.eviction, "strict_ttl": source.strict_ttl}
    wanted |= {"leases": source.leases, "uncompressed": source.uncompressed}
    changes: dict[str, Any] = {
        name: value for name, value in wanted.items() if getattr(mirror, name) != value
    }
    if source.indexed_paths != mirror.indexed_paths:
        changes["indexed_paths"] = {"paths": source.indexed_paths}
    if source.eviction_policy != mirror.eviction_policy:
        changes["eviction_policy"] = source.eviction_policy or "clock"
    if source.limits != mirror.limits:
        own = [field.name for field, _ in mirror.limits.ListFields()]
        # The stubs accept only literal names of fields.
        dropped = [name for name in own if not source.limits.HasField(name)]  # type: ignore[arg-type]
        changes |= {"limits": source.limits, "drop_limits": dropped}
    return changes
