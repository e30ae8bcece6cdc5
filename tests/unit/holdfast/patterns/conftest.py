"""Fixtures that the tests of caches share."""

from __future__ import annotations

import pytest
from holdfast.patterns._caches import reader
from holdfast.patterns._locks import leases
from holdfast.testing import FakeBlockingClient


@pytest.fixture
def no_pauses(monkeypatch):
    monkeypatch.setattr(reader, "REFRESH_SPREAD_S", 0)
    monkeypatch.setattr(leases, "PAUSE_S_MIN", 0)


@pytest.fixture
def client():
    with FakeBlockingClient() as fake:
        yield fake
