"""Stores the sessions of Django's `cache` and `cached_db` session engines in the cluster.

A deleted session leaves the mark ENDED, which `set` never replaces. So a request that has read the session
before the logout cannot bring it back. Sessions are never read from the near cache.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from holdfast._shared.cached_values import RESERVED
from holdfast.django._options import Options
from holdfast.django._store import Store, put_if, together
from holdfast.django._values import data_of
from holdfast.errors import HoldfastError, Reason, error
from holdfast.patterns._caching import caching
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._outages.invalidations import Scope
from holdfast.patterns._outages.shards import WaitPolicy
from holdfast.types import Outcome, Reading

SESSION: Final = "django.contrib.sessions.cache"  # how the keys of both engines begin
COPY: Final = "django.contrib.sessions.cached_db"
ENDED: Final = RESERVED + b"ended"
ENDED_MS: Final = 3_600_000  # longer than a request takes


class Unread(dict[str, Any]):
    """A stand-in for a session of the `cache` engine that cannot be read during an outage.

    If Django got None or an exception, it would delete the user's cookie, and a logout would delete nothing.
    """

    def __init__(self, key: bytes) -> None:
        self.key = key

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)  # a login moves its content to a new key


def not_saved(why: str = "the cluster does not take it") -> HoldfastError:
    message = f"the session is not saved: {why}. With the engine cached_db, sessions do not need the cache"
    return error(Reason.DEADLINE, message, outcome=Outcome.UNKNOWN)


def _is_alive(seen: Reading) -> bool:
    return seen.value != ENDED


class SessionCopies(Store):
    """The store for the `cached_db` session engine. The database has the session, so a miss is harmless."""

    wait_policy = WaitPolicy.INSIST

    def __init__(self, prefix: bytes, options: Options) -> None:
        super().__init__(prefix, options)
        self.confirms = options.confirm_deletes != "none"
        self.mark_ms = ENDED_MS

    async def set(self, cluster: Cluster, key: bytes, data: bytes, ttl_ms: int | None) -> bool:
        put = partial(put_if, cluster.client, key, data, ttl_ms, _is_alive)
        return bool(await cluster.write(self.prefix, key, put, self.limit_s, wait_policy=self.wait_policy))

    async def fill(self, cluster: Cluster, key: bytes, data: bytes, ttl_ms: int | None) -> bool:
        """Caches a session after a miss, without waiting for an election or overwriting a save or logout."""
        is_free = lambda seen: _is_alive(seen) and data_of(seen) is None
        put = partial(put_if, cluster.client, key, data, ttl_ms, is_free)
        return bool(await cluster.attempt(key, put, self.limit_s))

    async def delete(self, cluster: Cluster, scope: Scope, *, may_raise: bool = True) -> int:
        if scope.keys is None:
            return await super().delete(cluster, scope, may_raise=may_raise)
        calls = [partial(self._end, cluster, key, may_raise) for key in scope.keys]
        return sum(await together(calls))

    async def _end(self, cluster: Cluster, key: bytes, may_raise: bool) -> int:
        put = partial(caching(cluster.client).put, key, ENDED, ttl_ms=ENDED_MS, return_previous=True)
        wait_policy = self.delete_wait_policy(may_raise)
        done = await cluster.write(self.prefix, key, put, self.limit_s, wait_policy=wait_policy)
        if done is None:
            return await super().delete(cluster, Scope(self.prefix, frozenset([key])), may_raise=may_raise)
        return done.previous is not None and not done.previous.startswith(RESERVED)


class Sessions(SessionCopies):
    """The store for the `cache` session engine.

    There is no other copy of a session, so reads wait for an election and a failed write raises.
    """

    reads_wait = True
    raises_limits = True

    async def set(self, cluster: Cluster, key: bytes, data: bytes, ttl_ms: int | None) -> bool:
        put = partial(put_if, cluster.client, key, data, ttl_ms, _is_alive)
        revision = await cluster.attempt(
            key, put, self.limit_s, wait_policy=self.wait_policy, raises_limits=True
        )
        if revision is None:
            raise not_saved()
        return bool(revision)

    async def add(
        self, cluster: Cluster, key: bytes, data: bytes, ttl_ms: int | None, *, is_of_read: bool = False
    ) -> int:
        if (revision := await super().add(cluster, key, data, ttl_ms, is_of_read=is_of_read)) is None:
            raise not_saved()  # if `add` returned False, Django would try 10,000 other keys
        return revision
