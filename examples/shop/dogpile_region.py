"""dogpile.cache over Redis, as a careful user sets it up: short timeouts, no retries, errors are misses."""

import logging
from collections.abc import Callable
from typing import Any

from dogpile.cache import CacheRegion, make_region
from dogpile.cache.api import NO_VALUE
from dogpile.cache.proxy import ProxyBackend
from redis import RedisError
from redis.backoff import NoBackoff
from redis.retry import Retry

from examples.shop import CACHE_URL, REDIS_TIMEOUT, TTL


def _attempt(call: Callable[..., Any], *arguments: object) -> Any:
    try:
        return call(*arguments)
    except RedisError as error:
        logging.getLogger(__name__).warning("Redis has failed: %s", error)
        return NO_VALUE


class IgnoreErrors(ProxyBackend):
    """Treats Redis errors as misses. Otherwise every request would fail while Redis is down."""

    def get_serialized(self, key: str) -> Any:
        return _attempt(self.proxied.get_serialized, key)

    def set_serialized(self, key: str, value: bytes) -> None:
        _attempt(self.proxied.set_serialized, key, value)

    def delete(self, key: str) -> None:
        _attempt(self.proxied.delete, key)


def redis_region() -> CacheRegion:
    arguments = {
        "url": CACHE_URL,
        "redis_expiration_time": 2 * TTL,
        "socket_timeout": REDIS_TIMEOUT,
        "socket_connect_timeout": REDIS_TIMEOUT,
        "connection_kwargs": {"retry": Retry(NoBackoff(), 0)},
    }
    return make_region().configure("dogpile.cache.redis", TTL, arguments, wrap=[IgnoreErrors])
