"""Prints the statuses of six wrong logins in a row, for each limiter and cache, as JSON. Needs redis-server.

Each request writes a row and is rolled back, as with ATOMIC_REQUESTS and an exception of the REST framework.
"""

# ruff: noqa: T201 - a program

from __future__ import annotations

import json

import django
from django.conf import settings
from django.db import connection
from django.test import Client, override_settings
from django.urls import path

from tests.integration.django_programs import servers

urlpatterns = []


def add_views():
    """These libraries read the settings when they are imported."""
    from allauth.core import ratelimit
    from rest_framework import exceptions, throttling, views

    class Throttle(throttling.AnonRateThrottle):
        rate = "3/min"

    class OwnKeys(Throttle):
        cache_format = "attempts:%(scope)s:%(ident)s"

    class Login(views.APIView):
        def initial(self, request):
            connection.cursor().execute("INSERT INTO attempts VALUES (1)")
            super().initial(request)

        def post(self, request):
            if not self.throttle_classes and (refusal := ratelimit.consume_or_429(request, action="login")):
                return refusal
            raise exceptions.ValidationError("wrong password")

    for name, throttles in {"drf": [Throttle], "drf-own-keys": [OwnKeys], "allauth": []}.items():
        urlpatterns.append(path(name, Login.as_view(throttle_classes=throttles)))


def main():
    with servers() as (folder, cluster, url):
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder}/db", "ATOMIC_REQUESTS": True}
        settings.configure(
            SECRET_KEY="test",
            ALLOWED_HOSTS=["testserver"],
            ROOT_URLCONF=__name__,
            INSTALLED_APPS=[
                "django.contrib.auth",
                "django.contrib.contenttypes",
                "allauth",
                "allauth.account",
            ],
            MIDDLEWARE=["allauth.account.middleware.AccountMiddleware"],
            TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
            DATABASES={"default": database},
            ACCOUNT_RATE_LIMITS={"login": "3/m/ip"},
        )
        django.setup()
        add_views()
        connection.cursor().execute("CREATE TABLE attempts (n integer)")
        ours = {"BACKEND": "holdfast.django.HoldfastCache", "LOCATION": cluster.endpoints}
        caches = {
            "redis": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url},
            "default": {**ours, "OPTIONS": {"CACHE_TIMEOUT": 30}},
            "false": {**ours, "OPTIONS": {"CACHE_TIMEOUT": 30, "FOLLOW_TRANSACTIONS": False}},
        }
        found = {}
        for name, cache in caches.items():
            with override_settings(CACHES={"default": {**cache, "KEY_PREFIX": name}}):
                for view in urlpatterns:
                    statuses = [Client().post(f"/{view.pattern}").status_code for _ in range(6)]
                    found[f"{view.pattern} on {name}"] = statuses
        print(json.dumps(found))


if __name__ == "__main__":
    main()
