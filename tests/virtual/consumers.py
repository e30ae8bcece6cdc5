"""A consumer that follows the changes of a namespace."""

from __future__ import annotations

import asyncio

from holdfast.v1 import cache_pb2, placement_pb2
from holdfast.v1 import changes_pb2 as pb

from tests.virtual.world import until

SPACE = "shop"


class Consumer:
    """The consumer `c`. It calls the last node."""

    def __init__(self, cluster, namespace=SPACE):
        self._cluster = cluster
        self._namespace = namespace

    @property
    def stubs(self):
        return self._cluster.stubs(max(self._cluster.nodes))

    async def set(self, *, timeout_s=60, **fields):
        request = placement_pb2.SetNamespaceRequest(name=self._namespace, **fields)
        return await self.stubs.placement.SetNamespace(request, timeout=timeout_s)

    async def page(self, **fields):
        request = pb.ChangesTakeRequest(namespace=self._namespace, consumer="c", text=True, **fields)
        return await self.stubs.changes.Take(request, timeout=60)

    async def take(self, **fields):
        """The pages of one round."""
        pages = [await self.page(**fields)]
        while pages[-1].next:
            pages.append(await self.page(**fields | {"from": pages[-1].next}))
        return pages

    async def confirm(self, pages, **fields):
        confirmed = 0
        for page in pages:
            if page.receipt:
                request = pb.ChangesConfirmRequest(namespace=self._namespace, receipt=page.receipt, **fields)
                confirmed += (await self.stubs.changes.Confirm(request, timeout=60)).confirmed
        return confirmed

    async def put(self, key, value="v", **fields):
        return (await self.stubs.put(key, value, namespace=self._namespace, **fields)).revision

    async def delete(self, key, **fields):
        named = {"namespace": self._namespace, "key_text": key}
        await self.stubs.cache.Delete(cache_pb2.DeleteRequest(key=named, delete=fields))

    def wait(self, key, revision=0, timeout_s=60):
        """Starts the call, and returns its task."""
        request = pb.ChangesWaitRequest(namespace=self._namespace, key_text=key, revision=revision)
        return asyncio.create_task(self.stubs.changes.Wait(request, timeout=timeout_s))

    async def reported(self, is_wanted):
        """Waits until the placement leader has such figures."""

        async def has_come():
            spaces = (await self._cluster.ask("ListNamespaces")).namespaces
            return is_wanted(
                next(each.consumers[0].figures for each in spaces if each.name == self._namespace)
            )

        await until(has_come, "a report")


async def consuming(cluster, namespace=SPACE, **settings):
    consumer = Consumer(cluster, namespace)
    await consumer.set(set_consumer={"name": "c", **settings})
    return consumer


def seen(pages):
    return {each.key_text: (each.kind, each.value_text) for page in pages for each in page.changes}
