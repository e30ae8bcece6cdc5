"""Sends writes on a stream, and creates a user who may make some of them."""

from __future__ import annotations

from holdfast._shared import system
from holdfast.v1 import access_pb2
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.access_pb2_grpc import AccessStub

from tests.virtual.world import until


class Stream:
    """Sends frames without waiting for their results."""

    def __init__(self, call, not_after_ms):
        self._call, self._not_after_ms = call, not_after_ms
        self._sequence = 0
        self._results = {}

    @classmethod
    async def open(cls, cluster, node, metadata=()):
        call = cluster.stubs(node).cache.Stream(metadata=metadata)
        await call.write(pb.StreamRequest(hello=pb.Hello(session=system.random_bytes(16))))
        return cls(call, max(each.stamp_ms for each in (await call.read()).welcome.stamps) + 60_000)

    async def send(self, *operations, **frame):
        """operations: the fields of each. Returns their sequences."""
        first = self._sequence + 1
        self._sequence += len(operations)
        encoded = [
            pb.Operation(
                sequence=sequence, not_after_ms=0 if "get" in fields else self._not_after_ms, **fields
            )
            for sequence, fields in enumerate(operations, first)
        ]
        await self._call.write(pb.StreamRequest(operations=encoded, **frame))
        return list(range(first, self._sequence + 1))

    async def results(self, sequences):
        while not self._results.keys() >= set(sequences):
            for answers in (await self._call.read()).answers:
                for result in answers.results:
                    assert result.sequence not in self._results, "a second answer"
                    self._results[result.sequence] = result
        return [self._results[sequence] for sequence in sequences]

    async def ask(self, *operations, **frame):
        return await self.results(await self.send(*operations, **frame))


def put(key, value=b"1"):
    return {"key": key, "put": {"value": value}}


async def hold_nothing(contexts):
    def is_idle():
        return not any(each.traffic.in_flight_operations or each.traffic.in_flight_bytes for each in contexts)

    await until(is_idle, "nothing counts as unanswered")


async def writer_of(cluster):
    """Switches permissions on. Returns the metadata of a user who may write a and z, and read only z."""
    access = AccessStub(cluster.stubs(1).channel)
    rights = [
        {"permission": f"PERMISSION_{permission}", "namespace": "hashed", "prefix": prefix}
        for permission, prefix in (("WRITE", b"a"), ("WRITE", b"z"), ("READ", b"z"))
    ]
    await access.SetRole(access_pb2.SetRoleRequest(name="some", create=True, grant=rights))
    await access.SetUser(access_pb2.SetUserRequest(name="some", create=True, grant=["some"]))
    secret = (await access.CreateToken(access_pb2.CreateTokenRequest(user="some", never_expires=True))).secret
    await access.EnableAccess(access_pb2.EnableAccessRequest())
    return (("authorization", f"Bearer {secret}"),)
