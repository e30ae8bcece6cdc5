"""A write shows nothing to a user who may not read, and a new device inherits nothing with its name."""

from __future__ import annotations

import json

import holdfast
import pytest
from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.documents.store import SCHEMA_KEY
from holdfast.errors import Reason
from holdfast.v1 import access_pb2, changes_pb2, devices_pb2
from holdfast.v1.access_pb2_grpc import AccessStub
from holdfast.v1.devices_pb2_grpc import DevicesStub

from tests.virtual import consumers
from tests.virtual.devices import SPACE, Stream, call, credential, fleet, update
from tests.virtual.scenarios import with_cluster
from tests.virtual.stubs import error_of

pytestmark = pytest.mark.slow

SCHEMA = {"properties": {"pin": {"maxLength": 4}, "level": {"maximum": 100}}}


@pytest.mark.usefixtures("_permissions_without_tls")
@with_cluster()
async def test_a_user_who_may_only_write_learns_no_stored_value(cluster):
    client = await fleet(cluster)
    await client.devices.update("invalid", {"pin": "SECRET"})
    await client.devices.update("valid", {"a": 1})
    await client.devices.set_schema(SCHEMA)
    access = AccessStub(cluster.stubs(1).channel)
    writer = await credential(access, "writers", "WRITE")
    await access.EnableAccess(access_pb2.EnableAccessRequest())

    def guess(value, **fields):
        document = {"desired": {"json": json.dumps({"a": value})}}
        return {"import_device": {"device": "valid", "document": document, "request_id": "id", **fields}}

    for node in cluster.nodes:
        for way in ("session", "forward", "bare"):

            async def ask(operation, node=node, way=way):
                (result,) = await Stream(cluster, node, way, writer).ask(operation)
                return result

            if (await ask(update("lamp", desired='{"SECRET":1}'))).error.reason == Reason.NOT_LEADER:
                continue
            replaced = await ask(update("lamp", desired='{"a":1}', replace=True))
            refused = await ask(update("invalid", desired='{"level":1}'))
            assert (bool(replaced.update_device.version), refused.error.reason) == (True, Reason.INVALID)
            assert "SECRET" not in f"{replaced} {refused}"
            assert "500 is greater" in (await ask(update("lamp", desired='{"level":500}'))).error.message
            for fields in ({}, {"dry_run": True}, {"dry_run": True, "overwrite": True}):
                right, wrong = [(await ask(guess(value, **fields))).import_device for value in (1, 2)]
                assert (right, bool(right.result)) == (wrong, True)
        request = devices_pb2.DevicesUpdateRequest(namespace=SPACE, device="valid", desired='{"a":1}')
        response = await DevicesStub(cluster.stubs(node).channel).Update(request, metadata=writer)
        assert not response.HasField("changes")

    for text, reason in (("{}", Reason.PERMISSION_DENIED), (json.dumps(SCHEMA, separators=(",", ":")), 0)):
        put = {"key": SCHEMA_KEY, "put": {"value": text.encode()}}
        (result,) = await Stream(cluster, 1, "bare", writer).ask(put)
        assert result.error.reason == reason


@with_cluster(1)
async def test_a_new_device_has_neither_the_versions_nor_the_history_of_its_name(cluster):
    client = await fleet(cluster)
    stub = DevicesStub(cluster.stubs(1).channel)
    for name, delete in (("lamp", client.devices.delete), ("valve", client.delete)):
        old = await client.devices.update(name, {"password": "former"})
        await delete(name)
        assert len((await call(stub, "History", name)).changes) == 2
        await client.devices.update(name, {"a": 1})

        with pytest.raises(holdfast.ConditionFailedError):
            await client.devices.update(name, {"a": 2}, if_version=old.version)
        assert [each.path for each in (await call(stub, "History", name)).changes] == ["/a"]

    await client.put("lamp", (await client.get("valve")).value)
    assert [each.value for each in (await call(stub, "History", "lamp")).changes] == ["1"]


@with_cluster(1)
async def test_junk_in_a_reserved_key_is_refused_in_every_kind_of_write(cluster):
    client = await fleet(cluster)
    await client.devices.set_schema(SCHEMA)
    revision = (await client.get(SCHEMA_KEY)).revision

    for write in (
        lambda: client.put(SCHEMA_KEY, bytes(1 << 20)),
        lambda: client.put_many({SCHEMA_KEY: "junk", SCHEMA_KEY + b"2": "other"}),
        lambda: client.compare_and_set(SCHEMA_KEY, revision, '{"type": 5}'),
        lambda: client.increment(DELETED_PREFIX),
    ):
        with pytest.raises(holdfast.HoldfastError, match="is reserved for devices"):
            await write()
    (result,) = await Stream(cluster, 1, "bare").ask({"txn": {"then": [{"key": SCHEMA_KEY, "put": {}}]}})

    assert "is reserved for devices" in result.error.message
    assert await client.devices.get_schema() == SCHEMA
    await client.put(
        SCHEMA_KEY, json.dumps({"pattern": r"\p{L}{1,20}", "propertyNames": {"pattern": r"\w{1,30}"}})
    )


@with_cluster(1)
async def test_settings_say_whether_they_are_partial(cluster):
    client = await fleet(cluster)
    devices = client.devices

    async def is_partial():
        settings, document = await devices.get_desired("lamp"), await devices.get("lamp")
        assert settings.partial is document.desired.partial
        return settings.partial

    await devices.update("lamp", {"a": 1, "b": 2}, row_version=1)
    assert not await is_partial()
    await client.delete("lamp")
    await devices.sync("lamp")
    assert await is_partial()
    await devices.update("lamp", {"a": 1})
    assert await is_partial()
    await devices.update("lamp", {"a": 1}, replace=True)
    assert not await is_partial()


@pytest.mark.usefixtures("_permissions_without_tls")
@with_cluster(1)
async def test_only_a_reader_learns_why_the_database_has_refused_a_write(cluster):
    await cluster.create(consumers.SPACE)
    consumer, access = await consumers.consuming(cluster, stores=True), AccessStub(cluster.stubs(1).channel)
    await consumer.put("row")
    await consumer.confirm(await consumer.take(), refusals=[{"key": b"row", "reason": "row has SECRET"}])
    users = {it: await credential(access, it.lower(), it, space=consumers.SPACE) for it in ("READ", "WRITE")}
    await access.EnableAccess(access_pb2.EnableAccessRequest())

    for permission, metadata in users.items():
        request = changes_pb2.ChangesWaitRequest(namespace=consumers.SPACE, key=b"row")
        refusal = await error_of(cluster.stubs(1).changes.Wait(request, metadata=metadata))
        assert (refusal.reason, "SECRET" in refusal.message) == (Reason.NOT_STORED, permission == "READ")
