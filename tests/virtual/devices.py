"""A namespace of devices, and their calls by stubs and on a stream."""

from __future__ import annotations

import json

from holdfast._shared import system
from holdfast.v1 import access_pb2, devices_pb2
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.devices_pb2_grpc import DevicesStub

from tests.virtual.stubs import StubChannel

SPACE = "fleet"
DEVICE_PORT = 7600
WITH_DEVICE_PORT = f"device_port = {DEVICE_PORT}"


async def fleet(cluster):
    """Creates the namespace, and returns a client."""
    admin = await cluster.admin_client()
    await admin.create_namespace(SPACE, hashed=True, shards=1, eviction="noevict")
    return await cluster.client(SPACE, timeout_s=60)


def device_stubs(cluster):
    """One for the device port of each node."""
    channels = [StubChannel(f"{node.spec.public_host}:{DEVICE_PORT}") for node in cluster.nodes.values()]
    for channel in channels:
        cluster.at_end.push_async_callback(channel.close)
    return [DevicesStub(channel) for channel in channels]


def call(stub, method, device, **fields):
    request = getattr(devices_pb2, f"Devices{method}Request")(namespace=SPACE, device=device, **fields)
    return getattr(stub, method)(request)


class Stream:
    """answers: those of the latest frame. response_sizes: of all frames."""

    def __init__(self, cluster, node, way, metadata=()):
        self._call = cluster.stubs(node).cache.Stream(metadata=metadata)
        self._frame = {"namespace": SPACE, "forward": way == "forward"}
        if way != "bare":
            self._frame["hello"] = {"session": system.random_bytes(16)}
        self.answers, self.response_sizes = [], []

    async def ask(self, *operations, **frame):
        numbered = [{"sequence": at, **each} for at, each in enumerate(operations, 1)]
        await self._call.write(pb.StreamRequest(operations=numbered, **self._frame | frame))
        results, self.answers = [], []
        while len(results) < len(operations):
            response = await self._call.read()
            self.response_sizes.append(response.ByteSize())
            self.answers += response.answers
            results += [result for answers in response.answers for result in answers.results]
        return sorted(results, key=lambda result: result.sequence)


def get(device, **fields):
    return {"get_device": {"device": device, **fields}}


def update(device, **fields):
    return {"update_device": {"device": device, "request_id": system.random_bytes(8).hex(), **fields}}


def desired(result):
    return json.loads(result.get_device.document.desired.json)


async def credential(access, name, permission, prefix=b"", device="", space=SPACE):
    right = {"permission": f"PERMISSION_{permission}", "namespace": space, "prefix": prefix}
    await access.SetRole(access_pb2.SetRoleRequest(name=name, create=True, grant=[right]))
    await access.SetUser(access_pb2.SetUserRequest(name=name, create=True, grant=[name]))
    if device:
        created = await access.CreateDeviceToken(
            access_pb2.CreateDeviceTokenRequest(user=name, device=device, never_expires=True)
        )
    else:
        created = await access.CreateToken(access_pb2.CreateTokenRequest(user=name, never_expires=True))
    return (("authorization", f"Bearer {created.secret}"),)
