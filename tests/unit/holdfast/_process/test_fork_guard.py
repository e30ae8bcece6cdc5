"""A client works only in the process that created it. A fork does not disturb the parent."""

from __future__ import annotations

import asyncio

import holdfast
import pytest
from holdfast import Reason, RefusedError
from holdfast._process import fork_guard

from tests.unit.holdfast.scripted_node import ScriptedCluster
from tests.unit.holdfast.test_blocking import served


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
