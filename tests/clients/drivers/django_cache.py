"""Django's backend, with those methods of `Cached` that the Python driver calls."""

import asyncio
import warnings

import holdfast
from django.conf import settings
from django.core.cache import CacheKeyWarning
from holdfast.django import HoldfastCache

settings.configure()
warnings.simplefilter("ignore", CacheKeyWarning)  # as the manual advises


class DjangoCache:
    def __init__(self, client, prefix, ttl, cache_timeout, load=None, confirm_invalidations=True):
        connected = holdfast.connect_blocking(namespace=client.namespace, wait=False)
        options = {"CLIENT": connected, "CACHE_TIMEOUT": cache_timeout}
        if not confirm_invalidations:
            options["CONFIRM_DELETES"] = "none"
        self._load = load
        self._cache = HoldfastCache(None, {"KEY_PREFIX": prefix.decode(), "TIMEOUT": ttl, "OPTIONS": options})

    async def get_or_set(self, name, load):
        return await self._cache.aget_or_set(name, load)

    async def get(self, key):
        async def load():
            return await asyncio.to_thread(self._load, key)

        return await self.get_or_set(key.decode(), load)

    async def set(self, key, value):
        await self._cache.aset(key.decode(), value)

    async def invalidate(self, key):
        await self._cache.adelete(key.decode())

    async def invalidate_all(self):
        await self._cache.aclear()
