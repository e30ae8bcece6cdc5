"""Get, update and delete of a device as operations of Cache.Stream."""

from __future__ import annotations

import json

import pytest
from holdfast import Reason
from holdfast.v1 import access_pb2, types_pb2
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.access_pb2_grpc import AccessStub

from tests.virtual.devices import SPACE, Stream, call, credential, desired, fleet, get, update
from tests.virtual.scenarios import with_cluster
from tests.virtual.writes import hold_nothing

pytestmark = pytest.mark.slow

WAYS = ("session", "forward", "bare")


@with_cluster()
async def test_the_operations_of_a_device_keep_their_order_and_retries_count_once(cluster, contexts):
    await fleet(cluster)
    for node, way in [(node, way) for node in cluster.nodes for way in WAYS]:
        stream, name = Stream(cluster, node, way), f"{way}-{node}"
        first = update(name, desired='{"n":0}')
        later = [update(name, desired=json.dumps({"n": n})) for n in range(1, 5)]
        old_token = types_pb2.Token(cluster_id=contexts[0].cluster_id)

        *updated, read = await stream.ask(first, *later, get(name, level="LEVEL_SESSION"), token=old_token)
        retried, after_retry = await stream.ask(first, get(name))
        removal = {"delete_device": {"device": name, "created_ms": read.get_device.document.created_ms}}
        deleted, after_delete = await stream.ask(removal, get(name))

        assert [each.update_device.version for each in updated] == [1, 2, 3, 4, 5]
        assert desired(read) == desired(after_retry) == {"n": 4}
        assert retried.update_device.repeated
        assert deleted.delete_device.deleted
        assert after_delete == pb.Result(sequence=2, get_device={})
    await hold_nothing(contexts)


@with_cluster()
async def test_a_get_gives_what_the_unary_call_gives_at_each_level_and_view(cluster):
    client, stub = await fleet(cluster), cluster.stubs(1).devices
    await call(
        stub, "Update", "lamp", desired='{"a":1,"b":{"c":2}}', reported='{"a":1.0}', labels='{"x":"y"}'
    )
    await call(stub, "Update", "large", desired=json.dumps({"a": "x" * 9000}))
    await client.put("copy", (await client.get("lamp")).value)  # its first read must write
    levels = [
        {},
        {"level": "LEVEL_SESSION"},
        {"level": "LEVEL_BOUNDED", "bound_ms": 9000},
        {"level": "LEVEL_ANY"},
    ]
    asked = [
        (name, {"view": view, **level})
        for name in ("lamp", "large", "copy", "none")
        for view in range(3)
        for level in levels
    ]
    await Stream(cluster, 1, "session").ask(get("copy"))
    await cluster.stubs(1).get("copy", namespace=SPACE)  # now this replica has applied all

    for way in WAYS:
        results = await Stream(cluster, 1, way).ask(*(get(name, **fields) for name, fields in asked))

        assert not any(result.HasField("error") for result in results)
        assert [each.get_device for each in results] == [
            await call(stub, "Get", name, **how) for name, how in asked
        ]
    everything, only_desired, values = (each.get_device.document for each in results[:12:4])
    assert (len(everything.desired.fields), len(values.desired.fields), values.delta) == (
        2,
        0,
        '{"b":{"c":2}}',
    )
    assert [field.name for field, _ in only_desired.ListFields()] == [
        "device",
        "desired",
        "created_ms",
        "version",
    ]


@with_cluster(1)
async def test_an_invalid_operation_is_refused_alone_and_names_its_field(cluster, contexts):
    await (await fleet(cluster)).put("text", "no document")
    invalid = [
        (get(""), "device"),
        (get("x" * 769), "device"),
        (get("text"), "device"),
        (get("a", view=9), "view"),
        (get("a", level="LEVEL_BOUNDED"), "bound_ms"),
        (get("a", namespace="other"), "namespace"),
        (get("a", token=b"x"), "token"),
        (get("a") | {"key": b"a"}, "key"),
        (update("a", desired="[]"), "desired"),
        (update("a", desired="{}") | {"not_after_ms": 2**63}, "not_after_ms"),
        (update("a", desired="{}", if_version=3), "if_version"),
    ]
    for way in WAYS:
        stream = Stream(cluster, 1, way)

        *refused, valid = await stream.ask(*(operation for operation, _ in invalid), get("a"))
        (evicting,) = await stream.ask(get("a"), namespace="default")
        unnamed = await stream.ask(
            update("b", desired="{}", request_id=""), {"delete_device": {"device": "b"}}
        )

        assert [each.error.field for each in refused] == [field for _, field in invalid]
        assert valid.HasField("get_device")
        assert "evicts keys" in evicting.error.message
        assert [each.error.field for each in unnamed] == (
            ["", ""] if way == "bare" else ["request_id", "created_ms"]
        )
    await hold_nothing(contexts)


@with_cluster(1)
async def test_documents_that_are_much_larger_than_their_values_leave_in_small_responses(cluster):
    await fleet(cluster)
    stream = Stream(cluster, 1, "session")
    await stream.ask(update("a", desired=json.dumps({"a": "x" * 3500})))

    results = await stream.ask(*[get("a")] * 200)

    assert [result.sequence for result in results] == list(range(1, 201))
    assert max(stream.response_sizes) < 100_000 < sum(stream.response_sizes) / 10


@with_cluster(1)
async def test_a_retry_that_waits_until_its_receipt_is_gone_is_not_applied_again(cluster):
    await cluster.create(SPACE, limits={"operations_per_s": 20}, eviction="EVICTION_NOEVICT")
    stream = Stream(cluster, 1, "bare")
    await stream.ask(update("a", desired='{"n":"first"}', request_id="first"))
    others = [update("a", desired=json.dumps({"n": n})) for n in range(90)]

    results = await stream.ask(
        *others, update("a", desired='{"n":"first"}', request_id="first", waited_ms=50)
    )

    assert results[-1].error.reason == Reason.TOO_LATE


@pytest.mark.usefixtures("_permissions_without_tls")
@with_cluster(1)
async def test_each_operation_is_authorized_by_its_fields(cluster):
    await fleet(cluster)
    await call(cluster.stubs(1).devices, "Update", "lamp", desired='{"a":1}', labels='{"site":"oslo"}')
    access = AccessStub(cluster.stubs(1).channel)
    operations = {
        "get": get("lamp"),
        "fetch": get("lamp", fetch=True),
        "report": update("lamp", reported='{"a":1}'),
        "set": update("lamp", desired='{"a":1}'),
        "row": update("lamp", row={"version": 1, "desired": '{"a":1}'}),
        "label": update("lamp", labels="{}"),
        "delete": {"delete_device": {"device": "lamp", "created_ms": 1}},
        "get other": get("other"),
        "report other": update("other", reported="{}"),
        "get key": {"key": b"lamp", "get": {}},
    }
    permitted = {
        await credential(access, "readers", "READ", b"la"): {"get", "get key"},
        await credential(access, "writers", "WRITE", b"la"): {"report", "set", "row", "label", "delete"},
        (device := await credential(access, "lamps", "DEVICE", device="lamp")): {"get", "fetch", "report"},
    }
    await access.EnableAccess(access_pb2.EnableAccessRequest())

    for way in WAYS:
        for metadata, names in permitted.items():
            results = await Stream(cluster, 1, way, metadata).ask(*operations.values())
            assert [each.error.reason for each in results] == [
                0 if name in names else Reason.PERMISSION_DENIED for name in operations
            ]
        (own,) = await (stream := Stream(cluster, 1, way, device)).ask(get("lamp"))
        assert not own.get_device.document.HasField("labels")
        assert stream.answers[0].token.end == stream.answers[0].token.start + b"\0"
