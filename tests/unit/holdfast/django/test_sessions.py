"""Login sessions, through Django's own store and middleware."""

from __future__ import annotations

import pytest
from django.conf import settings
from django.contrib.sessions.backends import cache as engine
from django.contrib.sessions.middleware import SessionMiddleware
from django.http import HttpRequest, HttpResponse
from holdfast import HoldfastError, Reason
from holdfast.errors import error
from holdfast.patterns import InvalidationError
from holdfast.patterns._outages import invalidations

COPY = "django.contrib.sessions.cached_dbkey"


@pytest.fixture
def login(cache, monkeypatch):
    """The key of a session of the engine `cache`."""
    monkeypatch.setattr(engine, "caches", {"default": cache})
    settings.SESSION_ENGINE = engine.__name__
    session = engine.SessionStore()
    session["user"] = "anna"
    session.save()
    return session.session_key


def user_of(key):
    return engine.SessionStore(key).get("user")


@pytest.mark.parametrize("saves_always", [False, True])
def test_an_outage_logs_nobody_out(site, login, saves_always):
    """The request is anonymous, but the cookie and the session stay."""
    settings.SESSION_SAVE_EVERY_REQUEST = saves_always
    request = HttpRequest()
    request.COOKIES["sessionid"] = login
    site.goes_down()

    response = SessionMiddleware(lambda request: HttpResponse(request.session.get("user", "nobody")))(request)
    site.returns()

    assert response.content == b"nobody"
    assert [cookie.value for cookie in response.cookies.values()] == [login] * saves_always
    assert user_of(login) == "anna"


def test_a_save_that_fails_raises_and_keeps_the_session(site, login):
    """A session that could not be read never replaces the real one."""
    read, unread = engine.SessionStore(login), engine.SessionStore(login)
    read["cart"] = 1
    site.goes_down()
    unread["cart"] = 2

    for save in (read.save, engine.SessionStore().create):
        with pytest.raises(HoldfastError, match="not saved"):
            save()
    site.returns()
    with pytest.raises(HoldfastError, match="could not be read"):
        unread.save()
    assert engine.SessionStore(login).load() == {"user": "anna"}


def test_a_logout_in_an_outage_raises_and_is_repeated(site, cache, login):
    """Also after the request has failed to read its session. An option keeps it from raising."""
    cache.set(COPY, {"user": "anna"})
    site.goes_down()
    session = engine.SessionStore(login)
    session.get("user")

    for logout in (session.flush, lambda: cache.delete(COPY)):
        with pytest.raises(InvalidationError):
            logout()
    site.cache({"CONFIRM_DELETES": "none"}).delete(COPY)
    site.returns()

    assert (user_of(login), cache.get(COPY)) == (None, None)


@pytest.mark.parametrize("key", [COPY, engine.KEY_PREFIX + "key"])
def test_a_request_under_way_does_not_undo_a_logout(cache, key):
    """Neither by saving the session, nor by caching what it has read from the database."""
    cache.set(key, {"user": "anna"})
    assert cache.delete(key)

    cache.set(key, {"user": "anna"})
    assert cache.get(key) is None
    cache.set(key, {"user": "anna"})
    assert key not in cache


def test_a_copy_from_the_database_does_not_replace_a_newer_save(site, cache):
    """The `set` after a miss only fills a gap."""
    assert cache.get(COPY) is None
    site.client.put(f"django-session:::1:{COPY}", "2")

    cache.set(COPY, 1)
    assert cache.get(COPY) == 2
    cache.set(COPY, 3)
    assert cache.get(COPY) == 3


def test_sessions_stay_when_too_many_deletes_drop_all_values(site, cache, login, monkeypatch):
    """Only `clear` deletes them too."""
    monkeypatch.setattr(invalidations, "KEPT_MAX", 2)
    cache.set("value", 1)
    site.goes_down()
    for key in range(4):
        with pytest.raises(InvalidationError):
            cache.delete(key)
    site.returns()

    assert (cache.get("value"), user_of(login)) == (None, "anna")
    cache.clear()
    assert user_of(login) is None


@pytest.mark.parametrize(
    ("reason", "field"), [(Reason.OUT_OF_SPACE, "limits.bytes"), (Reason.BUSY, "limits.bytes_per_s")]
)
def test_a_limit_of_the_namespace_is_named(site, cache, login, caplog, reason, field):
    """By the error of a save or a login. Other writes only return False, so the log names it once."""
    for method in ("put", "compare_and_set"):
        site.client.fail_next(method, error(reason, "the limit is 1 KiB", field=field), times=3)
    for key in (login, None):
        session = engine.SessionStore(key)
        session["cart"] = 1
        with pytest.raises(HoldfastError, match="the limit is 1 KiB"):
            session.save()
    assert [cache.set("a", 1), cache.add("b", 1)] == [False, False]
    warnings = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert sum("the limit is 1 KiB" in text for text in warnings) == 1


def test_nothing_reaches_the_database_of_write_behind(site, cache, request):
    """Neither sessions nor any other write of the backend."""
    site.client.changes.create("db", stores=True)
    engine.SessionStore(request.getfixturevalue("login")).delete()
    cache.set_many({"whole": 1, "part": 0.5})
    assert cache.add("added", 1)
    assert (cache.incr("whole"), cache.incr("part"), cache.get_or_set("loaded", lambda: 3)) == (2, 1.5, 3)
    cache.clear()

    assert site.client.changes.take("db").changes == ()
