"""A source and its mirror in one cluster, and what a job does between them."""

from __future__ import annotations

from holdfast.v1 import changes_pb2
from holdfast.v1 import mirrors_pb2 as pb

PRIMARY = "eu at eu-1:7400"
CONSUMER = "mirror-us"


class Pair:
    """The clients of a source and of its mirror, and what a job does between them."""

    def __init__(self, cluster, source, mirror):
        self.source = source
        self.mirror = mirror
        self._cluster = cluster
        self._stubs = cluster.stubs(max(cluster.nodes))

    def reversed(self):
        return Pair(self._cluster, self.mirror, self.source)

    async def call(self, method, namespace=None, **fields):
        request = getattr(pb, f"Mirrors{method}Request")(
            namespace=namespace or self.mirror.namespace, **fields
        )
        return await getattr(self._stubs.mirrors, method)(request, timeout=60)

    async def consume(self, **how):
        return (await self._cluster.ask("SetNamespace", name=self.source.namespace, **how)).namespace

    async def follow(self, **more):
        space = await self.consume(set_consumer={"name": CONSUMER, "copies": True})
        page = (await self.take())["page"]
        identity = {"consumer_id": space.consumers[0].id, "incarnation": page.incarnation}
        return await self.call("Follow", **{"peer": PRIMARY, "hashed": space.hashed} | identity | more)

    async def take(self, start=b""):
        """The fields of an Apply."""
        asked_ms = (await self.call("Status")).clock_ms
        request = changes_pb2.ChangesTakeRequest(
            namespace=self.source.namespace, consumer=CONSUMER, **{"from": start}
        )
        return {"page": await self._stubs.changes.Take(request), "from": start, "asked_ms": asked_ms}

    async def apply_late(self, late_ms):
        """Applies a page as if it had been asked for this long ago."""
        taken = await self.take()
        await self.call("Apply", **taken | {"asked_ms": taken["asked_ms"] - late_ms})

    async def round(self):
        """Returns the last page."""
        start = b""
        while True:
            taken = await self.take(start)
            await self.call("Apply", **taken)
            if receipt := taken["page"].receipt:
                request = changes_pb2.ChangesConfirmRequest(namespace=self.source.namespace, receipt=receipt)
                await self._stubs.changes.Confirm(request)
            if not (start := taken["page"].next):
                return taken["page"]


async def pair_in(cluster, mirror_shards=None, **settings):
    """Creates the source `eu`, and `us` for its mirror."""
    admin = await cluster.admin_client()
    await admin.create_namespace("eu", **settings)
    await admin.create_namespace("us", **settings | ({"shards": mirror_shards} if mirror_shards else {}))
    return Pair(cluster, await cluster.client("eu"), await cluster.client("us"))
