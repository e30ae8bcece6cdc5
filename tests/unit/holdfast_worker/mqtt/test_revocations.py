"""What a bridge makes of the answers of nodes about revocations."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from holdfast._shared.device_names import revocation_key
from holdfast._shared.jobs.records import Job
from holdfast.errors import Reason, error
from holdfast.v1 import access_pb2 as pb
from holdfast_worker.mqtt import revocations
from holdfast_worker.run import RetryError, Run


def listing(version, *names):
    return pb.ListRevocationsResponse(version=version, keys=map(revocation_key, names))


@pytest.fixture
def nodes(monkeypatch):
    """They give `answer`. `known` is the list of a bridge."""

    async def list_revocations(_request, timeout_s):
        if isinstance(found.answer, Exception):
            raise found.answer
        return found.answer

    def after(answer):
        found.answer = answer
        asyncio.run(found.known.load())
        return "".join(filter(found.known.has, "abc"))

    known = revocations.Revocations(Run(Job(namespace="fleet", name="mqtt", kind="mqtt"), None))
    found = SimpleNamespace(list_revocations=list_revocations, after=after, incarnation=1, known=known)
    monkeypatch.setattr(revocations, "admin_of", lambda _: found)
    monkeypatch.setattr(revocations, "cluster_of", lambda _: found)
    return found


def test_only_newer_rights_let_a_thing_in_again(nodes):
    """An unchanged version comes without keys. After a recovery, versions cannot be compared."""
    assert nodes.after(listing(5, "a")) == "a"
    assert nodes.after(listing(5)) == "a"
    assert nodes.after(listing(4, "b")) == "ab"
    assert nodes.after(listing(0)) == "ab"
    assert nodes.after(listing(6, "c")) == "c"
    nodes.incarnation = 2
    assert nodes.after(listing(3, "a")) == "a"


@pytest.mark.parametrize("step", ["load", "follow"])
@pytest.mark.parametrize("reason", [Reason.DEADLINE, Reason.PERMISSION_DENIED])
def test_a_bridge_that_cannot_learn_the_list_stops(nodes, step, reason):
    """At its start, and later."""
    nodes.answer = error(reason, "no")

    with pytest.raises(RetryError, match="until it can find out which devices are revoked"):
        asyncio.run(nodes.known.load() if step == "load" else nodes.known.follow(print))
