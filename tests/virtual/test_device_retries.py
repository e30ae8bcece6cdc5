"""What the retry of a device's write gets from stubs and on a stream, and what a delayed attempt may do."""

from __future__ import annotations

import asyncio

import pytest
from holdfast import Reason
from holdfast._shared import system
from holdfast.errors import error
from holdfast.types import Outcome
from holdfast.v1 import devices_pb2 as pb
from holdfast_node.cache import sessions
from holdfast_node.devices.writer import DeviceWriter

from tests.virtual.devices import SPACE, Stream, call, fleet
from tests.virtual.scenarios import paused, slow_disks, with_cluster

pytestmark = pytest.mark.slow

DOCUMENT = {"desired": {"json": '{"a":1}'}}
WRITES = {
    "Update": {"desired": '{"a":1}'},
    "Sync": {"reported": '{"a":1}'},
    "Import": {"document": DOCUMENT, "overwrite": True},
    "Delete": {},
}


def operation(method, *, within_ms=60_000, **more):
    request = {"device": "lamp", **WRITES[method], **more}
    return {f"{method.lower()}_device": request, "not_after_ms": system.wall_ms() + within_ms}


async def replace_lamp(stub):
    await call(stub, "Delete", "lamp")
    await call(stub, "Update", "lamp", desired='{"b":1}')
    return await call(stub, "Get", "lamp")


@pytest.mark.parametrize("way", ["session", "forward"])
@with_cluster(1)
async def test_a_repeated_frame_gets_its_first_answers_and_spares_a_new_document(cluster, way):
    await fleet(cluster)
    stub = cluster.stubs(1).devices
    for method in WRITES:
        await replace_lamp(stub)
        stream, write = Stream(cluster, 1, way), operation(method)
        (first,) = await stream.ask(write)
        replaced = await replace_lamp(stub)

        (again,) = await stream.ask(write)
        (other,) = await stream.ask(operation("Update", desired='{"c":1}'))

        assert not again.HasField("error")
        assert again == first or method == "Sync"
        assert other.error.reason == Reason.SEQUENCE_REUSED
        assert await call(stub, "Get", "lamp") == replaced


@with_cluster(1)
async def test_a_write_that_arrives_after_its_deadline_has_no_effect(cluster):
    await fleet(cluster)
    before = await replace_lamp(stub := cluster.stubs(1).devices)
    writes = [operation(method, within_ms=100) for method in WRITES]
    # This one never reaches the log, and the record of an earlier attempt may be gone.
    writes.append(operation("Update", within_ms=100, desired='{"b":1}', first_attempt=True))
    await asyncio.sleep(0.5)

    results = await Stream(cluster, 1, "session").ask(*writes)

    assert [each.error.reason for each in results] == [Reason.TOO_LATE] * len(writes)
    assert await call(stub, "Get", "lamp") == before


@pytest.mark.parametrize("method", ["Update", "Import"])
@with_cluster(1)
async def test_a_retry_that_changes_nothing_stops_its_delayed_first_attempt(cluster, method):
    await fleet(cluster)
    stub, stream = cluster.stubs(1).devices, Stream(cluster, 1, "session")
    await call(stub, "Import", "lamp", **WRITES["Import"])
    delayed = operation(method)

    await stream.ask(operation(method, waited_ms=5) | {"not_after_ms": delayed["not_after_ms"]})
    await call(stub, "Update", "lamp", desired='{"a":2}')
    await stream.ask(delayed)

    assert (await call(stub, "Get", "lamp")).document.desired.json == '{"a":2}'


@with_cluster()
async def test_an_idempotency_key_makes_a_unary_write_count_once_at_any_node(cluster):
    await fleet(cluster)
    stub = cluster.stubs(1).devices
    for method in ("Update", "Import", "Delete"):
        await replace_lamp(stub)
        request = getattr(pb, f"Devices{method}Request")(namespace=SPACE, device="lamp", **WRITES[method])
        metadata = (("idempotency-key", method),)
        first = await getattr(stub, method)(request, metadata=metadata)
        replaced = await replace_lamp(stub)

        for node in cluster.nodes:
            assert await getattr(cluster.stubs(node).devices, method)(request, metadata=metadata) == first
        assert await call(stub, "Get", "lamp") == replaced
    await cluster.verify()


@pytest.mark.parametrize("method", ["Update", "Import"])
@with_cluster(1)
async def test_a_receipt_never_gives_the_version_of_another_write(cluster, method):
    await fleet(cluster)
    stub = cluster.stubs(1).devices

    def write():
        return call(stub, method, "lamp", request_id="once", **WRITES[method])

    assert [(await write()).version, (await write()).version] == [1, 1]
    await call(stub, "Update", "lamp", labels='{"site":"oslo"}')
    assert (await write()).version == 1


@with_cluster(1)
async def test_the_retry_of_a_row_that_took_effect_is_not_superseded(cluster):
    await fleet(cluster)
    stub = cluster.stubs(1).devices
    first = {"row": {"version": 1, "desired": '{"a":1}'}, "request_id": "first"}
    await call(stub, "Update", "lamp", **first)
    await call(stub, "Update", "lamp", row={"version": 2, "desired": '{"a":2}'})

    assert not (await call(stub, "Update", "lamp", **first)).superseded


@with_cluster()
async def test_updates_on_a_bare_stream_wait_out_a_stall(cluster):
    await fleet(cluster)
    await cluster.lead(1, (await cluster.shards(SPACE))[0].group)
    updates = [{"update_device": {"device": str(n), "reported": '{"a":1}'}} for n in range(300)]

    with paused(cluster.nodes[2], cluster.nodes[3]):
        asking = asyncio.create_task(Stream(cluster, 1, "bare").ask(*updates, timeout_ms=40_000))
        await asyncio.sleep(0.8)

    assert {each.update_device.version for each in await asking} == {1}


@pytest.mark.parametrize(("method", "more"), [("Update", {"first_attempt": True}), ("Import", {})])
@with_cluster(1)
async def test_an_idempotency_key_is_recorded_even_if_its_write_changes_nothing(cluster, method, more):
    """The node cannot tell which of two attempts was sent first."""
    await fleet(cluster)
    stub = cluster.stubs(1).devices
    await call(stub, "Import", "lamp", **WRITES["Import"])
    request = getattr(pb, f"Devices{method}Request")(namespace=SPACE, device="lamp", **WRITES[method], **more)

    await getattr(stub, method)(request, metadata=[("idempotency-key", "once")])
    await call(stub, "Update", "lamp", desired='{"a":2}')
    await getattr(stub, method)(request, metadata=[("idempotency-key", "once")])

    assert (await call(stub, "Get", "lamp")).document.desired.json == '{"a":2}'


@with_cluster(1)
async def test_a_delete_that_has_found_nothing_spares_a_later_document(cluster):
    client, stub = await fleet(cluster), cluster.stubs(1).devices
    request = pb.DevicesDeleteRequest(namespace=SPACE, device="lamp", if_version=1)

    first = await stub.Delete(request, metadata=[("idempotency-key", "once")])
    assert not (await client.devices.sync("lamp", "5.abcdef")).full, "it leaves no tombstone"
    again = await stub.Delete(request, metadata=[("idempotency-key", "once")])

    assert (first.deleted, again) == (False, first)
    assert (await call(stub, "Get", "lamp")).document.version == 1


@with_cluster(1)
async def test_a_session_whose_values_are_full_still_keeps_answers(cluster, monkeypatch):
    await fleet(cluster)
    monkeypatch.setattr(sessions, "REPEAT_SESSION_VALUE_BYTES_MAX", 0)
    stream, write = Stream(cluster, 1, "session"), operation("Update")

    (first,), (again,) = await stream.ask(write), await stream.ask(write)

    assert again.update_device.created
    assert again == first


@with_cluster(1)
async def test_the_retry_by_a_node_tells_that_the_document_was_created(cluster, monkeypatch):
    await fleet(cluster)
    stub, answer, answered = cluster.stubs(1).devices, DeviceWriter._answer, set()

    def lose_first_answer(self, call, *more):
        if call.op.key not in answered:
            answered.add(call.op.key)
            raise error(Reason.LEADERSHIP_LOST, "the answer was lost").under(Outcome.UNKNOWN)
        answer(self, call, *more)

    monkeypatch.setattr(DeviceWriter, "_answer", lose_first_answer)
    updated = await call(stub, "Update", "lamp", **WRITES["Update"])
    imported = await call(stub, "Import", "fan", **WRITES["Import"])

    assert (updated.created, updated.version) == (True, 1)
    assert (imported.result, imported.version) == (imported.RESULT_CREATED, 1)
    assert len(answered) == 2


async def racing_deletes(clients):
    return sorted(await asyncio.gather(*(client.devices.delete("lamp") for client in clients)))


@with_cluster(1)
async def test_of_two_deletes_that_begin_without_a_connection_only_one_finds_the_document(cluster):
    clients = [await fleet(cluster), await cluster.client(SPACE)]
    for client in clients:
        await client.devices.update("lamp", {"a": 1})
    await cluster.nodes[1].stop()
    cluster.nodes[1].start()

    with slow_disks(cluster.nodes[1], seconds=0.2):
        assert await racing_deletes(clients) == [False, True]
