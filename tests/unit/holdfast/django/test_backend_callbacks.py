"""The application's code runs where Django's own backends run it, so each request sees its own tenant."""

from __future__ import annotations

import asyncio
import threading
from decimal import Decimal

import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.core.cache.backends.locmem import LocMemCache
from django.utils.functional import lazystr
from holdfast.django import HoldfastCache, _values
from holdfast.errors import ClientUnusableError
from holdfast.patterns._transactions import django_db
from holdfast.testing import FakeBlockingClient

request = threading.local()


def tenant():
    return getattr(request, "tenant", "nobody")


def key_of_tenant(key, prefix, version):
    assert tenant() != "nobody", "the key is made outside the request's thread"
    return f"{tenant()}:{prefix}:{version}:{key}"


def under_wsgi(name, view):
    request.tenant = name
    try:
        return async_to_sync(view)()
    finally:
        del request.tenant


def under_asgi(name, view):
    async def handle():
        async with ThreadSensitiveContext():
            await sync_to_async(setattr)(request, "tenant", name)
            return await view()

    return asyncio.run(handle())


@pytest.fixture(params=[under_wsgi, under_asgi])
def serve(request):
    """Runs an async view for a tenant, which a synchronous middleware has stored in its thread."""
    return request.param


class Witness:
    """Records for which tenant it was pickled and unpickled."""

    def __init__(self, *tenants):
        self.tenants = tenants

    def __reduce__(self):
        return unpickle_witness, (tenant(),)

    def __add__(self, _delta):
        return self


def unpickle_witness(pickled_for):
    return Witness(pickled_for, tenant())


class Named:
    def __str__(self):
        return tenant()


class TenantCache(HoldfastCache):
    def make_key(self, key, version=None):
        return key_of_tenant(key, self.key_prefix, version or self.version)


def test_async_methods_give_each_tenant_the_results_of_djangos_own_backend(site, serve):
    async def use(cache, name):
        await cache.aset_many({"a": name, "n": 1, "gone": 1, "django.contrib.sessions.cache1": name})
        return [
            await cache.aadd("added", name),
            await cache.aget_or_set("loaded", lambda: name),
            await cache.aget_or_set("given", name),
            await cache.aincr("n", 2),
            await cache.adecr("n", 0.5),
            await cache.atouch("a"),
            await cache.aincr_version("a"),
            await cache.aget("a", version=2),
            await cache.adelete("added"),
            await cache.adelete_many(iter(["gone"])) and None,
            await cache.ahas_key("gone"),
            await cache.aget_many(iter(["n", "loaded", "django.contrib.sessions.cache1"])),
        ]

    ours, djangos = site.cache(KEY_FUNCTION=key_of_tenant), LocMemCache("", {"KEY_FUNCTION": key_of_tenant})
    djangos.clear()
    for name in ("ann", "bob"):

        async def view(name=name):
            assert await use(ours, name) == await use(djangos, name)

        serve(name, view)


def test_async_patterns_see_only_the_keys_of_their_tenant(site, serve):
    cache = site.cache(KEY_FUNCTION=key_of_tenant)

    async def view():
        await cache.aset_many({"a": 1, "b": 2}, 50)
        return await cache.adelete_pattern("a*"), await cache.akeys("*"), await cache.attl("b")

    assert serve("ann", view) == serve("bernard", view) == (1, ["b"], 50)


@pytest.mark.parametrize("way", ["subclass", "prefix", "key"])
def test_other_code_that_makes_keys_also_sees_the_tenant(site, serve, way):
    cache, key = site.cache(), Named() if way == "key" else "k"
    if way == "subclass":
        cache.__class__ = TenantCache
    elif way == "prefix":
        cache.key_prefix = lazystr(Named())

    async def view():
        return await cache.aadd(key, 1)

    assert [serve(name, view) for name in ("ann", "bob", "ann")] == [True, True, False]


def test_a_lazy_prefix_follows_the_request_wherever_the_backend_was_built(site, serve):
    prefix = lazystr(Named())
    built_elsewhere, plain = site.cache(KEY_PREFIX=prefix), site.cache(KEY_PREFIX="ann")

    async def view():
        built_here = await sync_to_async(site.cache)(KEY_PREFIX=prefix)
        await sync_to_async(built_here.set_many)({"a": 1, "b": 2})
        return await built_elsewhere.adelete("a"), await built_elsewhere.akeys("*")

    assert serve("ann", view) == (True, ["b"])
    serve("bob", built_elsewhere.aclear)
    assert plain.get_many(["a", "b"]) == {"b": 2}
    serve("ann", built_elsewhere.aclear)
    assert plain.get("b") is None


def test_async_methods_unpickle_in_the_thread_of_the_request(cache, serve):
    async def view():
        await cache.aset("k", Witness())
        return [
            await cache.aget("k"),
            (await cache.aget_many(["k"]))["k"],
            await cache.aget_or_set("k", pytest.fail),
            await cache.aget_or_set("k", None),
            await cache.aincr("k"),
            await cache.aget("k"),
        ]

    assert [each.tenants for each in serve("ann", view)] == [("ann", "ann")] * 6


def test_incr_pickles_in_the_thread_of_its_caller(cache, monkeypatch):
    monkeypatch.setattr(request, "tenant", "ann", raising=False)
    cache.set("k", Witness())
    assert cache.incr("k").tenants == cache.get("k").tenants == ("ann", "ann")


def test_an_async_lock_belongs_to_the_tenant_of_its_request(site, serve):
    cache = site.cache(KEY_FUNCTION=key_of_tenant)

    async def view():
        async with cache.lock("job"):
            return await sync_to_async(lambda: cache.lock("job").locked())()

    assert serve("ann", view)


def test_a_decorated_function_takes_the_lock_of_the_tenant_that_calls_it(site, serve):
    cache = site.cache(KEY_FUNCTION=lambda key, *_: f"{tenant()}:{key}")
    is_locked = sync_to_async(lambda: cache.lock("job").locked())

    @cache.lock("job")
    async def view():
        return await is_locked()

    assert serve("ann", view)
    assert serve("bob", sync_to_async(cache.lock("job")(async_to_sync(is_locked))))


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("has_key_function", [False, True])
def test_a_stale_value_of_a_tenant_is_reloaded_by_its_request(
    site, serve, monkeypatch, is_async, has_key_function
):
    """A refresh in the background would load the value for no tenant, or for another one."""
    if not has_key_function:
        monkeypatch.setattr(django_db, "has_tenant", lambda: tenant() != "nobody")
    cache = site.cache({"STALE_FOR": 100}, KEY_FUNCTION=key_of_tenant if has_key_function else None)
    versions = iter([1, 2])

    def load():
        return tenant(), next(versions)

    async def view():
        if is_async:
            return await cache.aget_or_set("k", sync_to_async(load), 10)
        return await sync_to_async(cache.get_or_set)("k", load, 10)

    assert serve("ann", view) == ("ann", 1)
    site.client.advance(11_000)
    assert serve("ann", view) == ("ann", 2)


def test_async_calls_without_application_code_stay_on_the_event_loop(cache, monkeypatch):
    monkeypatch.setattr(_values, "sync_to_async", None)

    async def view():
        await cache.aset("k", "v")
        async with cache.lock("job"):
            return await cache.aget("k"), await cache.aget_or_set("k", pytest.fail), await cache.akeys("*")

    assert asyncio.run(view()) == ("v", "v", ["k"])


@pytest.mark.parametrize("way", ["method", "lock"])
def test_an_async_function_of_a_blocking_call_cannot_wait_for_the_blocked_thread(site, serve, way):
    cache = site.cache(KEY_FUNCTION=key_of_tenant)

    async def load():
        async with asyncio.timeout(5):
            return await (cache.aget("inner") if way == "method" else cache.lock("job").__aenter__())

    with pytest.raises(ClientUnusableError, match="use `aget_or_set`"):
        serve("ann", sync_to_async(lambda: cache.get_or_set("outer", load)))


def test_an_async_function_of_a_blocking_call_can_use_the_objects_of_another_cluster(cache, serve):
    async def load():
        async with asyncio.timeout(5):
            return await other.aget_or_set("inner", Witness), await other.aget("inner")

    with FakeBlockingClient() as client:
        other = HoldfastCache("", {"OPTIONS": {"CLIENT": client, "STALE_FOR": 100, "CACHE_TIMEOUT": 30}})
        values = serve("ann", sync_to_async(lambda: cache.get_or_set("outer", load)))

    assert [type(each) for each in values] == [Witness, Witness]


def test_a_load_of_plain_data_ends_while_the_requests_thread_waits_for_it(cache, serve):
    has_returned = threading.Event()

    async def view():
        is_busy, loop, waits = asyncio.Event(), asyncio.get_running_loop(), []

        def wait():
            loop.call_soon_threadsafe(is_busy.set)
            return has_returned.wait(5)

        async def load():
            waits.append(asyncio.create_task(sync_to_async(wait)()))
            await is_busy.wait()
            return {"a": [1]}

        value = await cache.aget_or_set("k", load)
        has_returned.set()
        return value, await waits[0]

    assert serve("ann", view) == ({"a": [1]}, True)


def test_a_refresh_pickles_its_value_after_the_request_has_ended(site):
    """A synchronous middleware lends its thread to an async view only until the view returns."""
    cache, versions = site.cache({"STALE_FOR": 100}), iter([1, 2])

    async def view():
        return await cache.aget_or_set("k", lambda: Decimal(next(versions)), 10)

    async def server():
        handle = sync_to_async(async_to_sync(view))
        await handle()
        await asyncio.to_thread(site.client.advance, 11_000)
        before = asyncio.all_tasks()
        assert await handle() == 1
        await asyncio.gather(*asyncio.all_tasks() - before)

    asyncio.run(server())
    assert cache.get("k") == 2
