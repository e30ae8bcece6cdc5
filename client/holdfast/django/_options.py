"""Validates a Django cache's settings, and shares one client among caches with the same settings."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from django.core.exceptions import ImproperlyConfigured

from holdfast._shared.protocol.argument_types import invalid, real, wrong_type
from holdfast._shared.protocol.arguments import BOUND_MS_MAX
from holdfast.blocking import BlockingClient, connect_blocking
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.patterns._arguments import count, duration_ms
from holdfast.patterns._outages.shards import CACHE_TIMEOUT_S
from holdfast.types import NearCache

_REDIS_SCHEMES: Final = ("redis:", "rediss:", "valkey:", "valkeys:", "unix:")
_INSTEAD: Final = {
    "IGNORE_EXCEPTIONS": "remove it: an outage is a miss by default",
    "PASSWORD": "write API_TOKEN",
    "SOCKET_TIMEOUT": "write CACHE_TIMEOUT",
    "SOCKET_CONNECT_TIMEOUT": "write CACHE_TIMEOUT",
    "TIMEOUT": "write it beside OPTIONS",
    "KEY_PREFIX": "write it beside OPTIONS",
}

_clients: dict[tuple[object, ...], BlockingClient] = {}


class Options(NamedTuple):
    """A Django cache's LOCATION and OPTIONS, with lower-case names. docs/guide/django.md explains them."""

    location: str | tuple[str, ...] | None
    namespace: str = DEFAULT_NAMESPACE
    tls: Any = None
    api_token: Any = None
    cache_timeout: float = CACHE_TIMEOUT_S
    near_cache_ms: int | None = None
    near_cache_bytes: int = NearCache().max_bytes
    confirm_deletes: str = "all"
    follow_transactions: bool | None = None
    lock_namespace: str = "locks"
    client: BlockingClient | None = None
    jitter: float = 0
    stale_for: float = 0

    @property
    def limit_s(self) -> float:
        return duration_ms(self.cache_timeout, "CACHE_TIMEOUT") / 1000

    def check(self) -> None:
        """Raises InvalidError if an option is invalid. `connect` validates the connection options."""
        if self.near_cache_ms is not None:
            count(self.near_cache_ms, "NEAR_CACHE_MS", BOUND_MS_MAX)
        if self.confirm_deletes not in {"sessions", "all", "none"}:
            given = self.confirm_deletes
            raise invalid("CONFIRM_DELETES", f'must be "sessions", "all" or "none", not {given!r}')
        if not isinstance(self.follow_transactions, bool | None):
            raise wrong_type("FOLLOW_TRANSACTIONS", "True, False or None", self.follow_transactions)
        if not 0 <= real(self.jitter, "JITTER") < 1:
            raise invalid("JITTER", f"is a share of the timeout, from 0 to below 1, not {self.jitter}")
        if duration_ms(self.stale_for, "STALE_FOR", or_zero=True) and self.follow_transactions is False:
            why = "a refresh must know whether the connection has chosen a tenant"
            raise invalid("STALE_FOR", f"does not work with FOLLOW_TRANSACTIONS False, as {why}: remove one")
        if not isinstance(self.client, BlockingClient | None):
            raise wrong_type("CLIENT", "a blocking client, such as FakeBlockingClient()", self.client)

    def connect(self, namespace: str, near_prefix: bytes | None = None) -> BlockingClient:
        """Returns the shared client for these options, which connects on first use. Raises InvalidError."""
        if self.client is not None:
            return self.client
        near = NearCache(near_prefix, self.near_cache_bytes) if near_prefix and self.near_cache_ms else None
        known = (self.location, namespace, self.tls, self.api_token, near)
        return _clients.get(known) or _clients.setdefault(
            known,
            connect_blocking(
                self.location,
                namespace=namespace,
                tls=self.tls,
                api_token=self.api_token,
                near_cache=near,
                name="django",
                wait=False,
            ),
        )


_NAMES: Final = tuple(name.upper() for name in Options._fields[1:])


def options_of(location: str | Iterable[str] | None, given: Mapping[str, Any]) -> Options:
    """Parses LOCATION and OPTIONS into hashable `Options`. Raises ImproperlyConfigured."""
    location = (location if isinstance(location, str | None) else tuple(location)) or None
    errors = [
        f"OPTIONS has no {name}: {_INSTEAD.get(name, 'remove it')}" for name in given if name not in _NAMES
    ]
    if errors:
        errors.append(f"The options are {', '.join(_NAMES)}")
    errors += [
        f"OPTIONS[{name!r}] cannot be a {type(value).__name__}: see docs/guide/django.md"
        for name, value in given.items()
        if name in _NAMES and isinstance(value, dict | list | set)
    ]
    addresses = [location] if isinstance(location, str) else location or ()
    if any(str(each).startswith(_REDIS_SCHEMES) for each in addresses):  # not shown: it may have a password
        errors.append(
            'LOCATION is a Redis URL: write the nodes, as in "10.0.0.1:7400,10.0.0.2:7400". '
            "Give each alias that had its own database number its own KEY_PREFIX"
        )
    if errors:
        raise misconfigured(". ".join(errors))
    return Options(location, **{name.lower(): value for name, value in given.items()})


def misconfigured(message: object) -> Exception:
    made: Exception = ImproperlyConfigured(f"HoldfastCache in CACHES: {message}")
    return made
