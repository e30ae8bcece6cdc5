"""Django's connections to a database, for tests of transactions. It needs a fixture `path` with the file."""

from __future__ import annotations

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.apps import apps
from django.conf import UserSettingsHolder, global_settings, settings
from django.db import transaction
from django.db.utils import ConnectionHandler
from holdfast.patterns._transactions import django_db

READ, WRITE = "SELECT price FROM product", "UPDATE product SET price = 20"


@pytest.fixture
def connections(path, monkeypatch):
    """Two aliases of the database. Django's settings are left as they were."""
    before, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    monkeypatch.setattr(apps, "ready", True)
    made = ConnectionHandler(
        {alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": path} for alias in ("default", "other")}
    )
    monkeypatch.setattr(transaction, "connections", made)
    monkeypatch.setattr(django_db, "connections", made)
    yield made
    made.close_all()
    settings._wrapped = before


@pytest.fixture
def run(connections):
    def execute(statement, alias="default"):
        with connections[alias].cursor() as cursor:
            cursor.execute(statement)

    return execute


@pytest.fixture
def atomic(run):
    """A transaction that has run a statement."""

    @contextlib.contextmanager
    def block(statement=WRITE, *, commits=True):
        with transaction.atomic():
            run(statement)
            yield
            transaction.set_rollback(not commits)

    return block


def elsewhere(call, *args):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(call, *args).result()
