"""A client works only in the process that created it. A fork does not disturb the parent."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from types import SimpleNamespace

import holdfast
import holdfast.admin
import pytest
from holdfast import Reason, RefusedError
from holdfast._process import fork_guard
from holdfast.patterns import _transactions as transactions
from holdfast.patterns import cached

from tests.unit.holdfast.scripted_node import ScriptedCluster, served


def test_a_forked_process_cannot_use_its_parents_client(monkeypatch):
    """Calls are neither sent nor blocked. Closing the client there leaves the parent's streams open."""

    async def run():
        async with ScriptedCluster() as cluster:
            client = await holdfast.connect(cluster.endpoints)
            await client.put("k", "1")
            watch = client.watch(prefix="k")
            with monkeypatch.context() as child:
                child.setattr(fork_guard, "_process", (0, fork_guard.count()))
                messages = [await _refused(client.put("k", "2")), await _refused(client.get("k"))]
                with pytest.raises(RefusedError):
                    async with client.watch(prefix="k"):
                        pass
                messages += [await _refused(anext(watch))]
                await watch.aclose()
                await client.aclose()
            client._backend.closed = False  # the child's alone
            await client.put("k", "3")
            hellos, operations = list(cluster.nodes[0].hellos), len(cluster.nodes[0].operations)
            await client.aclose()
            return messages, hellos, operations

    messages, hellos, operations = asyncio.run(run())
    assert all("connect_blocking(wait=False)" in text for text in messages)
    assert (len(hellos), operations) == (1, 2)


async def _refused(call) -> str:
    with pytest.raises(RefusedError) as caught:
        await call
    assert caught.value.reason is Reason.STOPPED
    return str(caught.value)


def test_a_forked_process_does_not_wait_for_its_parents_thread(monkeypatch):
    """The thread of a blocking client does not exist in the child."""
    with served() as cluster, holdfast.connect_blocking(cluster.endpoints) as client:
        client.put("k", "1")
        with monkeypatch.context() as child:
            child.setattr(fork_guard, "_process", (0, fork_guard.count()))
            with pytest.raises(RefusedError, match="wait=False"):
                client.put("k", "2")
            client.close()
        client.put("k", "3")
        assert len(cluster.nodes[0].operations) == 2


def test_a_forked_process_does_not_wait_for_its_parent_to_install_hooks(monkeypatch):
    """Another thread of the parent was making the first cached call."""
    installing = threading.Thread(target=transactions._install, args=("installed already",), daemon=True)
    with transactions._installing.setdefault(fork_guard.count(), threading.RLock()):
        monkeypatch.setattr(fork_guard, "_process", (0, fork_guard.count()))
        installing.start()
        installing.join(60)
        assert not installing.is_alive()


HOOKS = "py-call-uwsgi-fork-hooks"


def _uwsgi(*, master=None, worker=0, processes=4, options=()):
    """The module that uWSGI gives its processes. master: its id, by default this process. 0: it has none."""
    master = os.getpid() if master is None else master
    return SimpleNamespace(
        masterpid=lambda: master, worker_id=lambda: worker, numproc=processes, opt=dict(options)
    )


@pytest.mark.parametrize(
    "process",
    [
        {},
        {"processes": 1},
        {"master": 0},
        {"options": {HOOKS: b"False"}},
        {"options": {HOOKS: True, "mules": b"1"}},
    ],
    ids=str,
)
def test_no_client_starts_in_a_process_that_uwsgi_forks_without_hooks(process, monkeypatch):
    """A worker would hang now and then, before any of our code runs there. The workers can use the client."""

    async def connect(module):
        await module.connect(cluster.endpoints)

    with served() as cluster, holdfast.connect_blocking(cluster.endpoints, wait=False) as client:
        monkeypatch.setitem(sys.modules, "uwsgi", _uwsgi(**process))
        threads = set(threading.enumerate())
        for call in (
            lambda: client.get("k"),
            cached(client, prefix="p/", ttl=60)(lambda: 1),
            lambda: holdfast.connect_blocking(cluster.endpoints),
            lambda: holdfast.admin.connect_blocking(cluster.endpoints),
            lambda: asyncio.run(connect(holdfast)),
            lambda: asyncio.run(connect(holdfast.admin)),
        ):
            with pytest.raises(holdfast.ClientUnusableError, match="--lazy-apps"):
                call()
        assert set(threading.enumerate()) <= threads

        monkeypatch.setitem(sys.modules, "uwsgi", _uwsgi(master=os.getppid(), worker=1))
        client.put("k", "v")


@pytest.mark.parametrize(
    "process",
    [
        {"options": {HOOKS: True}},
        {"options": {HOOKS: b"true"}},
        {"master": 0, "processes": 1},
        {"master": 0, "worker": 1},
        {"master": -1, "options": {"spooler": b"folder"}},
    ],
    ids=["hooks", "hooks in a file", "no forks", "first worker", "spooler"],
)
def test_clients_start_in_the_other_processes_of_uwsgi(process, monkeypatch):
    monkeypatch.setitem(sys.modules, "uwsgi", _uwsgi(**process))
    fork_guard.check_threads_allowed()
