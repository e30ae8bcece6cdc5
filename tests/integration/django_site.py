"""A small Django site for gunicorn. Its cluster is that of HOLDFAST_ENDPOINTS."""

from __future__ import annotations

import os
import uuid

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, JsonResponse
from django.urls import path
from django.views.decorators.cache import cache_page
from holdfast.patterns import cached

BACKEND = "holdfast.django.HoldfastCache"
settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    SESSION_CACHE_ALIAS="sessions",
    CACHES={
        "default": {"BACKEND": BACKEND, "OPTIONS": {"CACHE_TIMEOUT": 30, "NEAR_CACHE_MS": 1000}},
        "sessions": {"BACKEND": BACKEND, "KEY_PREFIX": "sessions"},
    },
)
application = get_wsgi_application()
cache.set("count", 0)  # in the master, before it forks


@cached(cache.client, ttl=600, cache_timeout=30)
def motto() -> str:
    return uuid.uuid4().hex


def count(_):
    number = cache.incr("count")
    return JsonResponse({"number": number, "read": cache.get("count"), "motto": motto(), "pid": os.getpid()})


@cache_page(600)
def page(_):
    return HttpResponse(uuid.uuid4().hex * 50_000)


def visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(request.session["visits"])


urlpatterns = [path(view.__name__, view) for view in (count, page, visit)]
