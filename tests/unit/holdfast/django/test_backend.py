"""Django's cache API, with and without its cluster."""

from __future__ import annotations

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest
from django.core.cache import CacheKeyWarning
from django.core.exceptions import ImproperlyConfigured
from holdfast import Outcome, Reason
from holdfast.django import HoldfastCache
from holdfast.patterns import InvalidationError, bypass
from holdfast.patterns._outages import invalidations

from tests.integration.process_cluster import eventually


@pytest.mark.parametrize("value", [None, True, 0, -7, 2**63, 10**5000, 1.5, "7", b"", {1: (2,)}], ids=type)
def test_values_come_back_with_their_type(cache, value):
    """By `set` and by `get_or_set`, which store the same form."""
    cache.set("set", value)
    cache.get_or_set("loaded", lambda: value)

    for found in (cache.get("set", "no"), cache.get("loaded", "no"), cache.get_or_set("set", pytest.fail)):
        assert (type(found), found) == (type(value), value)
    assert cache.get_many(["set", "other"]) == {"set": value}


def test_timeouts(site, cache):
    """None and huge ones never end; 0 and negative ones delete; fractions count."""
    timeouts = {"none": None, "huge": 10**400, "zero": 0, "negative": -1, "tiny": 0.001, "half": 1.3}
    for key, timeout in timeouts.items():
        cache.set(key, "old")
        cache.set(key, "new", timeout)
    cache.get_or_set("loaded", lambda: None, None)
    site.client.advance(400)

    assert {key: cache.ttl(key) for key in cache.keys("*")} == {
        "none": None,
        "huge": None,
        "half": 1,
        "loaded": None,
    }
    assert cache.get_or_set("none", pytest.fail) == "new"
    assert (cache.touch("none", 5), cache.persist("half"), cache.touch("zero")) == (True, True, False)
    assert (cache.ttl("none"), cache.ttl("half"), cache.ttl("zero")) == (5, None, 0)


@pytest.mark.parametrize("start", [0, 2**63 - 5, Decimal("0.5")])
def test_incr_is_atomic_and_keeps_the_timeout(cache, start):
    """Also for numbers that the cluster cannot add."""
    cache.get_or_set("n", lambda: start, 60)
    with ThreadPoolExecutor(4) as threads:
        totals = set(threads.map(cache.incr, ["n"] * 20))

    assert (len(totals), cache.decr("n", 20), cache.ttl("n")) == (20, start, 60)
    with pytest.raises(ValueError, match="not found"):
        cache.incr("missing")
    assert cache.incr("missing", ignore_key_check=True) == 1


def test_a_key_that_is_loading_is_missing_and_a_delete_wins(cache):
    """No method takes the marker of a load for a value."""

    def load():
        assert (cache.get("k"), cache.touch("k"), cache.ttl("k"), cache.keys("*")) == (None, False, 0, [])
        with pytest.raises(ValueError, match="not found"):
            cache.incr("k")
        assert cache.add("k", 1)
        cache.delete("k")
        return "old"

    assert cache.get_or_set("k", load) == "old"
    assert "k" not in cache


def test_get_or_set_raises_only_what_its_function_raises(cache):
    """There is no circuit breaker. `bypass` calls the function."""

    def load():
        raise ConnectionError

    for _ in range(8):
        with pytest.raises(ConnectionError):
            cache.get_or_set("k", load)
    assert (cache.get_or_set("k", 1), cache.get_or_set("k", 2)) == (1, 1)
    with bypass():
        assert cache.get_or_set("k", lambda: 3) == 3


def test_the_async_methods_need_no_threads(cache):
    """Concurrent callers share one load."""
    loads = []

    async def load():
        loads.append(1)
        return 5

    async def work():
        assert await asyncio.gather(*(cache.aget_or_set("k", load) for _ in range(5))) == [5] * 5
        assert (await cache.aincr("k"), await cache.aincr_version("k"), await cache.aget("k", version=2)) == (
            6,
            2,
            6,
        )
        assert await cache.aset_many({"a": 1, "b": 2}) == []
        assert (await cache.adelete("a"), await cache.aadd("b", 3), await cache.ahas_key("b")) == (
            True,
            False,
            True,
        )
        await cache.aclear()
        assert await cache.aget_many(["b"]) == {}

    asyncio.run(work())
    assert loads == [1]


def test_any_key_can_be_used(cache):
    """Long keys that differ at their end stay apart. Django warns of them, as with its own backends."""
    data = {
        key: number for number, key in enumerate(["", "a b\n\0", "\ud800", 7, "é" * 5000, "é" * 5000 + "x"])
    }

    with pytest.warns(CacheKeyWarning, match="memcached"):
        assert (cache.set_many(data), cache.get_many(data)) == ([], data)


def test_clear_deletes_only_the_keys_of_its_prefix(site):
    """Also if one prefix begins another, or the key function leaves it out."""
    prefixes = ["a", "", "a:1", "ab", "a" * 3000]
    caches = [site.cache(KEY_PREFIX=prefix, KEY_FUNCTION=lambda key, *_: key) for prefix in prefixes]
    site.client.put("a:1:k", "theirs")
    for cache in caches:
        cache.set("k", 1)

    caches[0].clear()

    assert ["k" in cache for cache in caches] == [False, True, True, True, True]
    assert site.client.get("a:1:k")


def test_large_and_unreadable_values_are_no_errors(site, cache):
    """A large page is compressed. What cannot be stored leaves no old value."""
    cache.set_many({"page": "old", "noise": "old", "broken": "old"})
    site.client.put("django:::1:broken", b"\x80\x05cgone\nClass\n.")

    assert cache.set_many({"page": "<p>" * 10**6, "noise": os.urandom(1100_000)}) == ["noise"]
    assert cache.get_many(["page", "noise", "broken"]) == {"page": "<p>" * 10**6}
    assert cache.get_or_set("broken", lambda: "new") == "new"


def test_get_many_answers_each_spelling_of_a_key(cache):
    cache.set(1, "one")
    assert cache.get_many([1, "1"]) == {1: "one", "1": "one"}


def test_patterns_and_locks_as_in_django_redis(site, cache):
    """In an outage a pattern drops the keys that begin as it does."""
    cache.set_many({"user:1:a": 1, "user:1:b": 1, "user:2:a": 1, "other": 1})
    with cache.lock("job") as lease:
        assert cache.delete_pattern("user:*:a") == 2
        assert list(cache.iter_keys("*")) == ["other", "user:1:b"]
        assert lease.is_held
    site.goes_down()
    with pytest.raises(InvalidationError):
        cache.delete_pattern("user:*:b")
    site.returns()
    assert cache.keys("*") == ["other"]


@pytest.mark.parametrize(
    ("location", "options", "advice"),
    [
        ("redis://:secret@host:6379/1", {}, "write the nodes"),
        ("", {"CLIENT_CLASS": "x", "PASSWORD": "secret"}, "CLIENT_CLASS: remove it.*write API_TOKEN"),
        ("", {"CACHE_TIMEOUT": 0}, "CACHE_TIMEOUT"),
        ("", {"CONFIRM_DELETES": True}, '"sessions", "all" or "none"'),
        ("", {"TLS": {"ca": "ca.pem"}}, "cannot be a dict"),
        ("host:port", {}, "host:port"),
    ],
)
def test_wrong_settings_say_what_to_write(location, options, advice):
    """They show no password."""
    with pytest.raises(ImproperlyConfigured, match=advice) as raised:
        HoldfastCache(location, {"OPTIONS": options})
    assert "secret" not in str(raised.value)


def test_aliases_and_threads_share_a_client():
    """Creating it connects to nothing."""
    first, second = (HoldfastCache(["127.0.0.1:7400"], {"KEY_PREFIX": prefix}) for prefix in "ab")

    assert first.client is second.client
    assert "not used" in repr(first.client)


# ---- outages ----


def test_an_outage_leaves_no_old_value_and_keeps_counters(site, cache):
    """Nothing raises but `incr` and deletes, and nobody gets a lock."""
    cache.set_many({"set": "old", "deleted": "old", "counter": 5, "lock": 1})
    site.goes_down()

    assert (cache.get("set", "no"), cache.get_or_set("k", lambda: 1), cache.get_or_set("k", 2)) == (
        "no",
        1,
        2,
    )
    assert cache.set_many({"set": "new"}) == ["set"]
    assert (cache.add("lock", 2), cache.add("free", 2), cache.touch("counter")) == (False, False, False)
    with pytest.raises(ValueError, match="does not answer"):
        cache.incr("counter")
    with pytest.raises(InvalidationError):
        cache.delete("deleted")
    site.returns()

    assert cache.get_many(["set", "deleted", "counter", "lock", "free"]) == {"counter": 5, "lock": 1}


@pytest.mark.parametrize("method", ["set", "add"])
def test_a_pending_delete_does_not_undo_a_later_write(site, cache, monkeypatch, method):
    """The write waits for it."""
    monkeypatch.setattr(invalidations, "PAUSE_S", 0.1)
    cache.set("k", "old")
    site.client.fail_next("delete", Outcome.UNKNOWN, times=2)
    site.cache({"CONFIRM_DELETES": "none"}).delete("k")

    assert getattr(cache, method)("k", "new")
    site.returns()
    assert cache.get("k") == "new"


def test_a_write_does_not_wait_long_for_a_delete_that_is_refused(site):
    """As in a mirror. Its client would wait for ten minutes."""
    cache = site.cache({"CACHE_TIMEOUT": 0.01, "CONFIRM_DELETES": "none"})
    site.client._client.timeout_s = 600
    site.client.fail_next("delete", Reason.READ_ONLY, times=10**6)
    cache.delete("k")

    assert not cache.add("k", 1)
    site.backend.injections["delete"].clear()


def test_a_late_add_gives_its_lock_back(site, cache):
    """Its caller was told that it does not have it."""
    site.backend.gate = asyncio.Event()
    assert not site.cache({"CACHE_TIMEOUT": 0.01}).add("lock", 1, None)

    site.client._call(site.backend.gate.set)
    eventually(lambda: site.backend.store.revision == 2, "the lock is taken and released")
    site.returns()
    assert cache.add("lock", 2)


@pytest.mark.parametrize("timeout", [None, 5000])
def test_a_new_version_keeps_the_timeout(cache, timeout):
    """As in django-redis."""
    cache.set("k", "v", timeout)
    assert (cache.incr_version("k"), asyncio.run(cache.adecr_version("k", version=2))) == (2, 1)
    assert (cache.get("k"), cache.ttl("k"), cache.has_key("k", version=2)) == ("v", timeout, False)
    with pytest.raises(ValueError, match="not found"):
        cache.incr_version("missing")


@pytest.mark.parametrize(
    ("pattern", "keys"),
    [("[^a]", "!*b"), ("[!a]", "!a"), ("\\*", "*"), ("[b-a]", "ab"), ("??", "é"), ("*a" * 30 + "b", "")],
)
def test_patterns_are_those_of_redis(cache, pattern, keys):
    """They match bytes. Many stars do not make them slow."""
    cache.set_many(dict.fromkeys([*"!*abé", "a" * 200], 1))
    assert (cache.keys(pattern), cache.delete_pattern(pattern)) == (list(keys), len(keys))


def test_patterns_see_sessions(cache):
    """Not those that have ended. `delete_many` counts as well."""
    sessions = [f"django.contrib.sessions.cache{number}" for number in range(2)]
    cache.set_many(dict.fromkeys(["a", "b", *sessions], "value"), 7200)
    assert cache.delete_many(["a", "missing", sessions[0]]) == 2
    assert cache.keys("*") == ["b", sessions[1]]


def test_jitter_spreads_the_timeouts_of_loaded_values(site):
    """Those of `set` stay exact."""
    cache = site.cache({"JITTER": 0.2})
    for key in map(str, range(30)):
        cache.get_or_set(key, int, 1000)
    cache.set("set", 1, 1000)
    ttls = {cache.ttl(str(key)) for key in range(30)}
    assert (min(ttls) >= 800, max(ttls) <= 1000, len(ttls) > 15, cache.ttl("set")) == (True, True, True, 1000)


@pytest.mark.parametrize("follows", [None, True])
def test_a_stale_value_is_served_while_it_is_refreshed(site, follows):
    """What `set` has stored is never refreshed, and a loaded number can still be incremented."""
    cache = site.cache({"STALE_FOR": 100, "FOLLOW_TRANSACTIONS": follows})
    cache.set("code", "set", 50)
    assert (cache.get_or_set("price", lambda: 1, 10), cache.get_or_set("price", pytest.fail, 10)) == (1, 1)
    site.client.advance(11_000)
    assert (cache.get_or_set("code", str, 10), cache.get_or_set("price", lambda: 2, 10)) == ("set", 1)
    site.returns()
    assert (cache.get("code"), cache.ttl("price"), cache.incr("price")) == ("set", 110, 3)


@pytest.mark.parametrize(
    "options", [{"JITTER": 1}, {"STALE_FOR": -1}, {"STALE_FOR": 1, "FOLLOW_TRANSACTIONS": False}]
)
def test_wrong_options_of_loads_are_named(site, options):
    """When the backend is made."""
    with pytest.raises(ImproperlyConfigured, match=next(iter(options))):
        site.cache(options)
