"""Caller x right x path x read level, on the leader, a follower and a node without a replica.

Each call is made over gRPC and as JSON over HTTP.
What each caller may do is written out here by hand, independently of the code that decides it.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import time
import uuid

import grpc
import pytest
from google.protobuf.message_factory import GetMessageClass
from holdfast import Reason
from holdfast.v1 import (
    access_pb2,
    backup_pb2,
    changes_pb2,
    cluster_pb2,
    devices_pb2,
    group_rules_pb2,
    groups_pb2,
    mirrors_pb2,
    placement_pb2,
    recovery_pb2,
    rollouts_pb2,
    tables_pb2,
    tracing_pb2,
)
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub, WatchStub
from holdfast.v1.changes_pb2_grpc import ChangesStub
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast.v1.rollouts_pb2_grpc import RolloutsStub
from holdfast.v1.tables_pb2_grpc import TablesStub
from holdfast.v1.tracing_pb2_grpc import TracingStub

from tests.hashed_keys import hashed
from tests.integration.http_channel import HttpChannel
from tests.integration.prefix_client import PrefixClient
from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import secured

pytestmark = pytest.mark.slow

OWN, NEAR, ALL = b"dev-1/", b"dev-10/", b""
NAMESPACES = ("default", "hashed")
# Caller -> what it may do with the keys of each of these prefixes. None: it is nobody.
MAY = {
    "admin": {OWN: "rw", NEAR: "rw", ALL: "rw"},
    "owner": {OWN: "rw", NEAR: "rw", ALL: "rw"},
    "saver": {OWN: "r", NEAR: "r", ALL: "r"},
    "reader": {OWN: "r"},
    "writer": {OWN: "w"},
    "device by token": {OWN: "rw"},
    "device by certificate": {OWN: "rw"},
    "named device": {},  # of a user that is an administrator
    "observer": {},
    "neighbour": {},
    "stranger": None,
    "expired": None,
    "revoked": None,
    "forged": None,
}
LEVELS = [{"level": f"LEVEL_{name}"} for name in ("LINEARIZABLE", "SESSION", "ANY")]
LEVELS.append({"level": "LEVEL_BOUNDED", "bound_ms": 60_000})
REFUSALS = {"UNAUTHENTICATED", "PERMISSION_DENIED"}
# Tests take all methods from these protos, so also one that is added later.
COMPARED = (devices_pb2, tracing_pb2)
OTHERS = (
    group_rules_pb2,
    placement_pb2,
    access_pb2,
    backup_pb2,
    recovery_pb2,
    mirrors_pb2,
    rollouts_pb2,
    groups_pb2,
    cluster_pb2,
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    closed = {"AUTH_OPEN_METRICS": "false", "AUTH_OPEN_HEALTH": "false"}
    with secured(tmp_path_factory.mktemp("rights"), WEB_MODE="on", **closed) as found:
        for line in (
            "plan pause --all",
            "namespace create hashed --hashed --unit 1",
            "namespace create hidden --noevict",
            "namespace create fleet --noevict",
        ):
            found.run(line)
        found.join()
        both = lambda right: [f"{right} -n {name}" for name in (*NAMESPACES, "fleet")]
        found.tokens = {
            "admin": found.token,
            "owner": found.user("owner", *both("admin")),
            "saver": found.user("saver", "read monitor -n *"),
            "reader": found.user("reader", *both("read --prefix dev-1/")),
            "writer": found.user("writer", *both("write --prefix dev-1/")),
            "observer": found.user("observer", "monitor -n *"),
            "neighbour": found.user("neighbour", "read write -n hidden"),
            "revoked": found.user("device", *both("read write --prefix {user}/")),
            "expired": found.run("token create admin --ttl 1ms")["secret"],
            "forged": found.token[:-4] + "zzzz",
        }
        found.run("user create dev-* --role device")
        found.run(f"token revoke {found.tokens['revoked']}")
        found.tokens["device by token"] = found.run("token create dev-1")["secret"]
        found.user("lamps", "admin device -n *")
        signed = found.run(f"token create lamps --device dev-1 --key {found.home / 'lamps.key'}")
        found.tokens["named device"] = signed["secret"]
        found.settle()
        yield found


def ways(cluster, caller):
    """A channel to each node and then one over HTTP, with the caller's metadata.

    Every caller also claims to speak for admin.
    """
    tls = cluster.certificates.client("dev-1" if caller == "device by certificate" else "stranger")
    token = cluster.tokens.get(caller)
    metadata = [("holdfast-for", "admin:"), *([("authorization", f"Bearer {token}")] if token else [])]
    for node in cluster.nodes.values():
        with node.channel(tls) as channel:
            yield channel, {"metadata": metadata, "timeout": 30}
    with HttpChannel(cluster.address(4), tls) as channel:
        yield channel, {"metadata": metadata, "timeout": 30}


def methods_of(module):
    return [method for service in module.DESCRIPTOR.services_by_name.values() for method in service.methods]


def path_of(method):
    return f"/{method.containing_service.full_name}/{method.name}"


def status(call, *arguments, **options):
    try:
        answer = call(*arguments, **options)
    except grpc.RpcError as failure:
        return failure.code().name
    return answer if isinstance(answer, str) else "OK"


def expected(caller, prefix, needs):
    if MAY[caller] is None:
        return "UNAUTHENTICATED"
    return "OK" if set(needs) <= set(MAY[caller].get(prefix, "")) else "PERMISSION_DENIED"


def operations(prefix, keys):
    """What each needs, its kind, and its fields."""
    key = prefix + b"k"
    yield from (("r", "get", level) for level in LEVELS)
    yield from (("r", "scan", {"range": keys, **level}) for level in LEVELS)
    yield "w", "delete", {"range": keys if prefix else {**keys, "start": b"\0"}}
    yield "w", "compare_and_set", {"value": b"1"}
    yield "w", "put", {"value": b"1"}
    yield "rw", "put", {"value": b"1", "return_previous": True}
    yield "rw", "increment", {"by": 1}
    yield "w", "touch", {"ttl_ms": 60_000}
    yield "r", "txn", {"compares": [{"key": key, "exists": True}]}
    yield "r", "txn", {"otherwise": [{"key": key, "get": {}}]}
    yield "w", "txn", {"then": [{"key": key, "put": {"value": b"1"}}]}
    yield "rw", "delete", {"return_previous": True}
    yield "w", "delete", {}


def unary(channel, options, namespace, key, kind, fields):
    name = kind.title().replace("_", "")
    request = getattr(pb, f"{name}Request")
    where = (
        {"namespace": namespace}
        if kind in ("scan", "txn")
        else {"key": {"namespace": namespace, "key": key or None}}
    )
    getattr(CacheStub(channel), name)(request(**where, **{kind: fields}), **options)


def streamed(channel, options, namespace, key, kind, fields):
    until = 0 if kind in ("get", "scan") else int(time.time() * 1000) + 60_000
    operation = pb.Operation(sequence=1, key=key, not_after_ms=until, **{kind: fields})
    frame = pb.StreamRequest(
        hello={"session": os.urandom(16)}, namespace=namespace, operations=[operation], forwarded_for="admin:"
    )
    (answers,) = [
        a for response in CacheStub(channel).Stream(iter([frame]), **options) for a in response.answers
    ]
    return routed(answers.results[0].error.reason)


def watched(channel, options, namespace, keys):
    request = pb.WatchRequest(watch=1, start={"namespace": namespace, "range": keys})
    call = WatchStub(channel).Watch(iter([request]), **options)
    reason = next(call).cancelled.reason
    call.cancel()
    return routed(reason)


def watched_prefix(channel, options, namespace, prefix):
    watch = PrefixClient(namespace=namespace, prefix=prefix).open(channel, **options)
    watch.take()
    watch.close()


def routed(reason):
    """On a stream, a node that cannot serve a permitted operation names another one."""
    return "OK" if reason in (0, Reason.NOT_LEADER, Reason.WRONG_SHARD) else Reason(reason).name


@pytest.mark.parametrize("caller", MAY)
def test_permissions_of_key_operations(cluster, caller):
    """Nothing leaks, and nothing allowed is refused."""
    wrong = []
    for node, (channel, options) in enumerate(ways(cluster, caller), 1):
        for namespace, prefix in itertools.product(NAMESPACES, (OWN, NEAR, ALL)):
            keys = {"prefix": prefix, **({"places": {}} if namespace == "hashed" else {})}
            history = pb.HistoryRequest(key={"namespace": namespace, "key": prefix + b"k"})
            seen = [
                ("r", "watch", status(watched, channel, options, namespace, keys)),
                ("r", "watch prefix", status(watched_prefix, channel, options, namespace, prefix)),
                ("r", "history", status(CacheStub(channel).History, history, **options)),
            ]
            for path, (needs, kind, fields) in itertools.product((unary, streamed), operations(prefix, keys)):
                key = b"" if kind == "txn" or "range" in fields else prefix + b"k"
                found = status(path, channel, options, namespace, key, kind, fields)
                seen.append((needs, f"{path.__name__} {kind} {fields}", found))
            wrong += [(node, namespace, prefix, *s) for s in seen if s[2] != expected(caller, prefix, s[0])]
    assert wrong == []


@pytest.mark.parametrize("caller", MAY)
def test_plain_paths_of_keys(cluster, caller):
    """A refusal comes before a condition, and a write with an ETag needs no right to read."""
    names = {401: "UNAUTHENTICATED", 403: "PERMISSION_DENIED"} | dict.fromkeys(
        (200, 201, 204, 304, 404, 412), "OK"
    )
    conditions = ({}, {"If-Match": '"1-00000000"'}, {"If-None-Match": "*"})
    needs = {"PUT": "w", "GET": "r", "HEAD": "r", "DELETE": "w"}
    for channel, options in ways(cluster, caller):
        if not isinstance(channel, HttpChannel):
            continue
        for namespace, prefix, condition, verb in itertools.product(
            NAMESPACES, (OWN, NEAR), conditions, needs
        ):
            headers = dict(options["metadata"]) | condition
            answer = channel.key(verb, prefix + b"plain", headers=headers, namespace=namespace)
            assert names[answer.status] == expected(caller, prefix, needs[verb]), (verb, prefix, condition)


@pytest.mark.parametrize("caller", MAY)
def test_devices_and_traces_have_the_same_rights_over_http(cluster, caller):
    """Their own tests say what is right over gRPC."""
    calls = []
    for module in COMPARED:
        for method, device in itertools.product(methods_of(module), ("dev-1", "dev-10")):
            named = {"device": device} if "device" in method.input_type.fields_by_name else {}
            request = GetMessageClass(method.input_type)(namespace="hashed", **named)
            calls.append((path_of(method), request.SerializeToString()))

    over_grpc, over_http = (
        {call: REFUSALS & {status(first_answer, channel, *call, options)} for call in calls}
        for channel, options in itertools.islice(ways(cluster, caller), 3, None)
    )
    assert over_http == over_grpc
    assert caller in ("admin", "owner") or any(over_http.values())


@pytest.fixture(scope="module")
def fleets(cluster):
    """Two namespaces, each with three devices and a rollout."""
    for namespace in ("fleet", "hidden"):
        with cluster.connect(cluster.token, namespace=namespace) as client:
            for device in ("dev-1/lamp", "dev-10/lamp", "dev-1"):
                client.devices.update(device, {"mtu": 1})
            client.rollouts.start(f"of-{namespace}", {"mtu": 2}, prefix="dev-")


@pytest.mark.usefixtures("fleets")
@pytest.mark.parametrize("caller", MAY)
def test_histories_of_devices_and_the_list_of_all_rollouts(cluster, caller):
    """A device may not read its own history, which names users. The list is filtered, not refused."""
    everywhere = rollouts_pb2.RolloutsListRequest(all_namespaces=True)
    visible = {"admin": {"of-fleet", "of-hidden"}, "owner": {"of-fleet"}}.get(caller, set())
    for channel, options in ways(cluster, caller):
        for device, prefix in (("dev-1/lamp", OWN), ("dev-10/lamp", NEAR), ("dev-1", ALL)):
            history = devices_pb2.DevicesHistoryRequest(namespace="fleet", device=device)
            assert status(DevicesStub(channel).History, history, **options) == expected(caller, prefix, "r")
        if MAY[caller] is None:
            assert status(RolloutsStub(channel).List, everywhere, **options) == "UNAUTHENTICATED"
        else:
            listed = RolloutsStub(channel).List(everywhere, **options).rollouts
            assert {rollout.name for rollout in listed} == visible


@pytest.mark.parametrize("caller", ["observer", "neighbour", "writer", "stranger", "revoked"])
def test_every_user_gets_the_time(cluster, caller):
    """Whether a namespace is hidden from it or does not exist."""
    found = {
        status(CacheStub(channel).GetTime, pb.GetTimeRequest(key={"namespace": namespace}), **options)
        for channel, options in ways(cluster, caller)
        for namespace in ("hidden", "none")
    }
    assert found == {"UNAUTHENTICATED" if MAY[caller] is None else "OK"}


@pytest.mark.parametrize("caller", MAY)
def test_load_needs_permission_to_read_and_a_ticket_grants_none(cluster, caller):
    for prefix in (OWN, NEAR):
        for channel, options in ways(cluster, caller):
            stub, key = CacheStub(channel), {"key": prefix + uuid.uuid4().hex.encode()}
            load = pb.LoadRequest(key=key, without_claim=True)
            assert status(stub.Load, load, **options) == expected(caller, prefix, "r")
            as_admin = {"metadata": [("authorization", f"Bearer {cluster.token}")], "timeout": 30}
            stored = lambda: stub.Get(pb.GetRequest(key=key), **as_admin).item.value  # noqa: B023 - called here
            assert bool(stored()) == (expected(caller, prefix, "rw") == "OK")
            fill = pb.FillRequest(
                key=key, ticket=stub.Load(load, **as_admin).ticket, value=b"1", ttl_ms=60_000
            )
            assert status(stub.Fill, fill, **options) == expected(caller, prefix, "w")
            assert (stored() == b"1") == (expected(caller, prefix, "w") == "OK")
            stub.Delete(pb.DeleteRequest(key=key), **as_admin)


def test_the_matrix_has_every_path(cluster):
    """A new path fails here until a test above or below has it. Anybody may read the file and the console."""
    with HttpChannel(cluster.address(4), cluster.certificates.client("stranger")) as web:
        assert [web.ask("GET", path).status for path in ("/", "/console/main.js")] == [200, 200]
        paths = web.ask("GET", "/openapi.json").json()["paths"]
    kinds = {kind.title().replace("_", "") for _, kind, _ in operations(OWN, {})}
    by_name = {
        f"Cache/{name}" for name in (*kinds, "GetMany", "PutMany", "History", "GetTime", "Load", "Fill")
    }
    by_name |= {"Watch/WatchPrefix", "Changes/Take", "Changes/Confirm", "Changes/Wait"}
    by_name |= {"Tables/Wait", "Tables/Claim", "Tables/Release"}
    whole = {method for module in (*OTHERS, *COMPARED) for method in methods_of(module)}
    covered = {path_of(method) for method in whole} | {f"/holdfast.v1.{name}" for name in by_name}

    assert paths.keys() - covered == {"/v1/namespaces/{namespace}/keys/{key}"}


def test_calls_over_http_are_audited(cluster):
    """An administrative call, a write and a refusal, each with user and address, and no value."""
    cluster.run("namespace create audited --replicas 1")
    cluster.run("auth namespace audited --audit-writes")
    token = cluster.user("scribe", "write -n audited")
    as_admin, as_scribe = ({"Authorization": f"Bearer {each}"} for each in (cluster.token, token))
    with HttpChannel(cluster.address(4), cluster.certificates.client("stranger")) as web:
        assert web.post("Access/SetRole", {"name": "by-http", "create": True}, as_admin).status == 200
        assert web.key("PUT", "by-http", b"a value", as_scribe, namespace="audited").status == 204
        assert web.key("GET", "by-http", None, as_scribe, namespace="audited").status == 403

    def records():
        marks = ('"name": "by-http"', hashed("by-http"))
        return [record for record in cluster.audit() if any(mark in json.dumps(record) for mark in marks)]

    eventually(lambda: len(records()) == 3, "three records")
    assert {(record["event"], record["user"], record["result"]) for record in records()} == {
        ("admin", "admin", "OK"),
        ("write", "scribe", "OK"),
        ("refused", "scribe", "PERMISSION_DENIED"),
    }
    assert all("127.0.0.1" in record["peer"] and "a value" not in str(record) for record in records())


def of_rows(call, request, options):
    """What becomes of each row. If none succeeds, all have the status of the call."""
    try:
        results = call(request, **options).results
    except grpc.RpcError as failure:
        return [failure.code().name] * 3
    return [Reason(result.error.reason).name if result.error.reason else "OK" for result in results]


@pytest.mark.parametrize("caller", MAY)
def test_each_row_needs_its_own_right(cluster, caller):
    """A row neither gains nor loses by the rights to its neighbours."""
    prefixes = (NEAR, OWN, ALL)
    keys = [prefix + b"row" for prefix in prefixes]
    for channel, options in ways(cluster, caller):
        stub = CacheStub(channel)
        for namespace in NAMESPACES:
            puts = pb.PutManyRequest(namespace=namespace, rows=[{"key": key} for key in keys])
            gets = pb.GetManyRequest(namespace=namespace, keys=keys)
            assert of_rows(stub.PutMany, puts, options) == [expected(caller, each, "w") for each in prefixes]
            assert of_rows(stub.GetMany, gets, options) == [expected(caller, each, "r") for each in prefixes]


@pytest.mark.parametrize("caller", MAY)
def test_permissions_of_change_queue_methods(cluster, caller):
    """Take and Confirm need `consume`, and are no operations of a stream. Wait needs any right to its key."""
    refusal = "UNAUTHENTICATED" if MAY[caller] is None else "PERMISSION_DENIED"
    is_admin = caller in ("admin", "owner")
    for channel, options in ways(cluster, caller):
        stub = ChangesStub(channel)
        take = changes_pb2.ChangesTakeRequest(consumer="c", consumer_id=1)
        assert status(stub.Take, take, **options) == ("NOT_FOUND" if is_admin else refusal)
        confirm = changes_pb2.ChangesConfirmRequest()
        assert status(stub.Confirm, confirm, **options) == ("INVALID_ARGUMENT" if is_admin else refusal)
        assert status(streamed, channel, options, "default", b"", "confirm", {"consumer": 1}) == refusal
        assert status(streamed, channel, options, "default", b"", "mirror_step", {}) == refusal
        for namespace, prefix in itertools.product(NAMESPACES, (OWN, NEAR)):
            wait = changes_pb2.ChangesWaitRequest(namespace=namespace, key=prefix + b"k")
            may = (MAY[caller] or {}).get(prefix)
            assert status(stub.Wait, wait, **options) == ("NOT_FOUND" if may else refusal)


def test_a_prefix_watch_ends_with_its_right(cluster):
    """Also on the node without a replica, which watches the others in its own name, and over HTTP.

    Another user keeps reading the feed that the first one has opened.
    """
    other = [("authorization", f"Bearer {cluster.user('stayer', 'read --prefix left/ -n hashed')}")]
    metadata = [("authorization", f"Bearer {cluster.user('leaver', 'read --prefix left/ -n hashed')}")]
    with contextlib.ExitStack() as stack:
        channels = [stack.enter_context(node.channel()) for node in cluster.nodes.values()]
        channels.append(
            stack.enter_context(HttpChannel(cluster.address(4), cluster.certificates.client("stranger")))
        )
        watches = [
            PrefixClient(namespace="hashed", prefix=b"left/").open(channel, metadata=metadata).catch_up()
            for channel in channels
        ]
        staying = (
            PrefixClient(namespace="hashed", prefix=b"left/").open(channels[0], metadata=other).catch_up()
        )
        cluster.run("user revoke leaver leaver")
        cluster.settle()
        cluster.run("put left/k secret -n hashed")

        assert [(watch.end()[0], watch.table) for watch in watches] == [("PERMISSION_DENIED", {})] * 5
        assert staying.until(lambda: staying.table).table == {b"left/k": b"secret"}


FOR_ALL = {
    "WhoAmI",
    "GetMap",
    "WatchMap",
    "GetSuccessors",
    "ListNamespaces",
    "GetStatus",
    "ListJobs",
    "ListEvents",
    "ListSamples",
}
TO_MONITOR = {
    "ListNodes",
    "ListReplicas",
    "ListPlans",
    "GetPlan",
    "GetPlanning",
    "ExplainPlanning",
    "GetUpgrade",
    "ListHotKeys",
    "GetNamespaceFigures",
    "GetRecoveryPlan",
}
FURTHER = {
    "observer": TO_MONITOR,
    "saver": TO_MONITOR | {"GetCatalog", "ReadShard", "RecordBackup", "GetReadSample"},
    "owner": {"SetNamespace", "DeleteNamespace", "GetNamespaceFigures", "GetReadSample"},
}
OF_MIRRORS = {"Follow", "Apply", "Status", "Promote", "SetSuccessor", "Renew", "ReadAccess", "CopyAccess"}
OF_MIRRORS |= {"ReadGroups", "CopyGroups"}
OF_FLEETS = {method.name for module in (rollouts_pb2, groups_pb2) for method in methods_of(module)}


def first_answer(channel, path, data, options):
    call = channel.unary_stream(path)(data, **options)
    next(call)
    call.cancel()


@pytest.mark.parametrize("caller", list(MAY)[1:])
def test_all_other_methods_and_pages(cluster, caller):
    """Health and reflection need any user."""
    calls = dict.fromkeys(("/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"), b"")
    calls["/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"] = b"\x3a\x00"
    for method in (method for module in OTHERS for method in methods_of(module)):
        named = {"name": "default"} if method.name in FURTHER["owner"] else {}
        request = GetMessageClass(method.input_type)(**named)
        calls[path_of(method)] = request.SerializeToString()
    allowed = FOR_ALL | FURTHER.get(caller, set()) | {"Check", "Watch", "ServerReflectionInfo"}
    allowed |= OF_MIRRORS | OF_FLEETS if caller == "owner" else set()

    for channel, options in ways(cluster, caller):
        found = {path: status(first_answer, channel, path, data, options) for path, data in calls.items()}
        for_users = [path for path in found if "GroupStore" not in path]  # its Get is not that of Groups
        assert {path for path in found if found[path] not in REFUSALS} == {
            path for path in for_users if MAY[caller] is not None and path.split("/")[2] in allowed
        }
        assert REFUSALS & set(found.values()) == {expected(caller, b"none", "r")}
    token = cluster.tokens.get(caller, "")
    page = 200 if caller in ("observer", "saver") else 403 if token and MAY[caller] is not None else 401
    assert [cluster.nodes[2].ask(path, token)[0] for path in ("/metrics", "/healthz")] == [page, 200]
    if page == 200:
        assert 'token_expiry_timestamp_seconds{of="users"}' in cluster.nodes[2].ask("/metrics", token)[1]


@pytest.mark.parametrize("caller", list(MAY)[1:])
def test_any_user_of_a_namespace_may_wait_for_its_table_and_only_its_admin_may_claim_it(cluster, caller):
    """There is no such job, which only a permitted caller learns."""
    uses_keys = any((MAY[caller] or {}).values())
    for channel, options in ways(cluster, caller):
        stub = TablesStub(channel)
        answers = [
            status(stub.Wait, tables_pb2.TablesWaitRequest(), **options),
            status(stub.Claim, tables_pb2.TablesClaimRequest(name="none"), **options),
            status(stub.Release, tables_pb2.TablesReleaseRequest(name="none"), **options),
        ]
        assert [each not in REFUSALS for each in answers] == [uses_keys, *[caller == "owner"] * 2]


def test_slow_operations_need_the_role_monitor_or_the_right_to_read_a_whole_namespace(cluster):
    """A right to a prefix is not enough. The other nodes answer for the same caller."""
    whole, part = cluster.user("whole", "read -n default"), cluster.user("part", "read -n default --prefix a")
    cluster.settle()
    with cluster.nodes[1].channel() as channel:

        def ask(token, namespace):
            request = tracing_pb2.ListSlowOperationsRequest(namespace=namespace)
            metadata = [("authorization", f"Bearer {token}")]
            return TracingStub(channel).ListSlowOperations(request, metadata=metadata, timeout=30)

        for allowed in ((whole, "default"), (cluster.tokens["observer"], "")):
            assert not [each for each in ask(*allowed).silent_nodes if "role" in each.problem]
        refused = [(whole, ""), (whole, "hidden"), (part, "default")]
        assert {status(ask, *each) for each in refused} == {"PERMISSION_DENIED"}


def test_figures_name_other_nodes_only_to_monitors(cluster):
    """A tenant sees the node that it asks, and the one with its replica."""
    cluster.run("namespace create quiet --replicas 1")
    metadata = [("authorization", f"Bearer {cluster.user('tenant', 'read -n quiet')}")]
    cluster.settle()
    request = placement_pb2.GetNamespaceFiguresRequest(name="quiet")
    with cluster.nodes[1].channel() as channel:
        ask = PlacementStub(channel).GetNamespaceFigures
        of_tenant = ask(request, metadata=metadata, timeout=30).nodes
        of_admin = ask(request, metadata=[("authorization", f"Bearer {cluster.token}")], timeout=30).nodes

    assert (len(of_tenant) <= 2, len(of_admin)) == (True, 4)


def test_a_refusal_does_not_show_what_exists(cluster):
    """Neither does the map. A caller cannot pass for a node."""
    for channel, options in ways(cluster, "reader"):
        answers = set()
        for namespace in ("hidden", "absent"):
            with pytest.raises(grpc.RpcError) as refused:
                unary(channel, options, namespace, b"k", "get", {})
            answers.add(refused.value.details().replace(namespace, ""))
        assert len(answers) == 1
        for path in ("Placement/GetMap", "Placement/ListNamespaces"):
            assert b"hidden" not in channel.unary_unary(f"/holdfast.v1.{path}")(b"", **options)
        hello = pb.StreamRequest(hello={"session": bytes(16)})
        assert "hidden" not in str(list(CacheStub(channel).Stream(iter([hello]), **options)))
        as_node = {**options, "metadata": [*options["metadata"], ("holdfast-node", "guess")]}
        refusal = (
            "PERMISSION_DENIED" if isinstance(channel, HttpChannel) else "UNAVAILABLE"
        )  # HTTP ignores it
        assert status(unary, channel, as_node, "hidden", b"k", "get", {}) == refusal
