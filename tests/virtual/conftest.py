"""Fixtures that tests in virtual time share."""

from __future__ import annotations

import pytest
from holdfast_node.process.identity import IdentityRules
from holdfast_node.rpc.cache.service import CacheService
from holdfast_node.rpc.placement.access_service import AccessWriter


@pytest.fixture
def contexts(monkeypatch):
    """Those of the nodes that start in this test."""
    found, create = [], CacheService.__init__

    def creating(service, context, *more):
        found.append(context)
        create(service, context, *more)

    monkeypatch.setattr(CacheService, "__init__", creating)
    return found


@pytest.fixture
def _permissions_without_tls(monkeypatch):
    """The virtual network has none."""
    monkeypatch.setattr(AccessWriter, "check_nodes", lambda *_, **__: None)
    monkeypatch.setattr(IdentityRules, "check_tls", lambda *_: None)
