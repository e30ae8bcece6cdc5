"""Django's settings, and backends on a fake cluster that can go down."""

from __future__ import annotations

import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from holdfast import Reason
from holdfast.django import HoldfastCache
from holdfast.errors import error
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._outages import invalidations, shards
from holdfast.patterns._outages.cluster import Cluster
from holdfast.testing import FakeBackend, FakeBlockingClient

from tests.unit.holdfast.django_database import atomic, connections, run  # noqa: F401 - fixtures


class Failing(FakeBackend):
    """Refuses everything while `is_down`. With a `gate`, it freezes at a write until that is set."""

    is_down = False
    is_frozen = False
    gate = None

    def is_cut_off(self, group, within_s):
        return self.is_down

    def ping(self, group):
        return self.gate or super().ping(group)

    async def _carry_out(self, namespace, operation, level):
        if self.gate and (self.is_frozen or not level):
            self.is_frozen = True
            await self.gate.wait()
        if self.is_down:
            raise error(Reason.NO_QUORUM, "the shard is down")
        return await super()._carry_out(namespace, operation, level)


class Site:
    def __init__(self, client):
        self.client, self.backend = client, client._fake.backend
        self.backend.__class__ = Failing

    def cache(self, options=(), **params):
        return HoldfastCache(
            "", {**params, "OPTIONS": {"CLIENT": self.client, "CACHE_TIMEOUT": 30, **dict(options)}}
        )

    def goes_down(self):
        self.backend.is_down = True
        assert self.cache().get("any") is None

    def returns(self):
        self.backend.is_down = False
        self.client.run(lambda client: Cluster.of(client).settled())


@pytest.fixture(autouse=True)
def configured():
    before, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    transactions.leave()
    yield
    settings._wrapped = before


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(shards, "HEAD_START_S", 0)
    monkeypatch.setattr(shards, "PAUSE_S", 0.002)
    monkeypatch.setattr(invalidations, "PAUSE_S", 0.002)
    with FakeBlockingClient(timeout_s=30) as client:
        yield (made := Site(client))
        made.returns()


@pytest.fixture
def cache(site):
    return site.cache()
