"""JSON over HTTP on three real nodes: keys at plain paths, methods, streams, limits and bad input."""

from __future__ import annotations

import base64
import gzip
import json
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_node.limits import KIB, MIB

from tests.integration.http_channel import HttpChannel, enveloped, envelopes
from tests.integration.process_cluster import eventually, running
from tests.integration.secured_cluster import command
from tests.repo.openapi import EXAMPLES

pytestmark = pytest.mark.slow

LINES = {"Content-Type": "application/x-ndjson"}
ENVELOPES = {"Content-Type": "application/connect+json"}
GZIP = {"Content-Encoding": "gzip"}
PATIENT = {"Connect-Timeout-Ms": "60000"}
WATCH = "/holdfast.v1.Watch/WatchPrefix"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    home = tmp_path_factory.mktemp("http")
    with running(home, splits=("m",), environment={"HOLDFAST_WEB_MODE": "on"}) as found:
        yield found


@pytest.fixture
def web(cluster):
    with HttpChannel(cluster.address(1)) as channel:
        yield channel


@pytest.fixture
def stub(cluster):
    with cluster.nodes[2].channel() as channel:
        yield CacheStub(channel)


def stored(stub, key):
    return stub.Get(pb.GetRequest(key={"key": key}), timeout=30).item.value


# ---- keys ----

KEYS = {
    "a/b": b"a/b",
    "a%2Fc": b"a/c",
    "/lead//trail/": b"/lead//trail/",
    "x/../y/./z": b"x/../y/./z",
    "..": b"..",
    "100%25%2541": b"100%%41",
    "a+b%20c;d=e&f%3F%23": b"a+b c;d=e&f?#",
    "%FF%00%C3": b"\xff\x00\xc3",
    "a%0D%0ASet-Cookie:%20x=%22": b'a\r\nSet-Cookie: x="',
    "%E2%80%AEgpj.exe": "\u202egpj.exe".encode(),
    "%3Cscript%3E.html": b"<script>.html",
    "%FF" * 1024: b"\xff" * 1024,
}


def test_a_path_names_exactly_one_key(web, stub):
    """It is decoded once and never normalised. The value is a download whose name is harmless."""
    for path, key in KEYS.items():
        url, value = f"/v1/namespaces/default/keys/{path}", b"<html><script>1</script>+%41\r\n" + key
        assert web.ask("PUT", url, value, {"Content-Type": "text/html"}).status == 204
        found = web.ask("GET", url, headers={"Accept": "text/html"})

        assert found.body == stored(stub, key) == value
        assert found.headers["content-type"] == "application/octet-stream"
        assert found.headers["x-content-type-options"] == "nosniff"
        assert "sandbox" in found.headers["content-security-policy"]
        assert found.headers.get_content_disposition() == "attachment"
        assert re.fullmatch(r"[\w-]+\.bin", found.headers.get_filename(), re.ASCII)
        assert [web.ask(verb, url).status for verb in ("HEAD", "DELETE", "GET")] == [200, 204, 404]


@pytest.mark.parametrize(
    ("verb", "path", "headers", "status", "words"),
    [
        ("PUT", "default/keys/100%", {}, 400, "%25"),
        ("PUT", "default/keys/what?now", {}, 400, "%3F"),
        ("DELETE", "default/keys/", {}, 400, "Cache/Scan"),
        ("PUT", "default/keys/" + "k" * 1025, {}, 400, "1024"),
        ("PUT", "default/keys/k?ttl_ms=1s", {}, 400, "ttl_ms"),
        ("GET", "default/keys/k?level=quick", {}, 400, "linearizable"),
        ("GET", "absent/keys/k", {}, 404, "UNKNOWN_NAMESPACE"),
        ("GET", "default", {}, 404, "/keys/KEY"),
        ("PATCH", "default/keys/k", {}, 405, "PUT"),
        ("PUT", "default/keys/k", {"If-Match": ""}, 400, "If-Match"),
        ("PUT", "default/keys/k", {"If-Match": "1-00000000"}, 400, "quotes"),
        ("PUT", "default/keys/k", {"Content-Range": "bytes 0-0/2"}, 400, "whole value"),
        ("PUT", "default/keys/k", {"Holdfast-Ttl-Ms": "5000"}, 400, "?ttl_ms="),
        ("GET", "default/keys/k", {"Connect-Timeout-Ms": "soon"}, 400, "Connect-Timeout-Ms"),
        ("GET", "default/keys/k", {"Holdfast-Session-Token": "?"}, 400, "Holdfast-Session-Token"),
    ],
    ids=range(15),
)
def test_a_doubtful_request_for_a_key_is_refused(web, verb, path, headers, status, words):
    """The message says what to change."""
    answer = web.ask(verb, f"/v1/namespaces/{path}", headers=headers)

    assert (answer.status, words in answer.json()["message"]) == (status, True), answer.body


# NOW is the key's ETag, OLD an earlier one, ODD has its revision with another checksum.
CONDITIONS = [
    # If-Match      If-None-Match  GET, PUT, DELETE of a key  and of an absent one
    ("NOW",         None,          (200, 204, 204),           (404, 412, 412)),
    ("OLD",         None,          (412, 412, 412),           (404, 412, 412)),
    ("ODD",         None,          (412, 412, 412),           (404, 412, 412)),
    ("W/NOW",       None,          (412, 412, 412),           (404, 412, 412)),
    ('OLD,"a,b", NOW', None,       (200, 204, 204),           (404, 412, 412)),
    ("*",           None,          (200, 204, 204),           (404, 412, 412)),
    (None,          "*",           (304, 412, 412),           (404, 201, 204)),
    (None,          "OLD, W/NOW",  (304, 412, 412),           (404, 201, 204)),
    (None,          "OLD, ODD",    (200, 204, 204),           (404, 201, 204)),
    ("*",           "OLD",         (200, 204, 204),           (404, 412, 412)),
    ("NOW",         "NOW",         (304, 412, 412),           (404, 412, 412)),
    ("OLD",         "NOW",         (412, 412, 412),           (404, 412, 412)),
]  # fmt: skip


@pytest.mark.parametrize(("match", "none_match", "present", "absent"), CONDITIONS)
def test_conditions_follow_the_standard(web, stub, match, none_match, present, absent):
    """RFC 9110, 13.1 and 13.2. A write whose condition fails changes nothing."""
    for exists, statuses in ((True, present), (False, absent)):
        for verb, status in zip(("GET", "PUT", "DELETE"), statuses, strict=True):
            old, now = (web.key("PUT", "tagged", b"before").headers["etag"] for _ in range(2))
            if not exists:
                web.key("DELETE", "tagged")
            headers = {
                name: tags.replace("NOW", now).replace("OLD", old).replace("ODD", now[:-9] + '00000000"')
                for name, tags in (("If-Match", match), ("If-None-Match", none_match))
                if tags
            }

            assert web.key(verb, "tagged", b"after" if verb == "PUT" else None, headers).status == status, (
                verb
            )
            after = b"after" if verb == "PUT" else b""
            assert stored(stub, b"tagged") == (after if status in (201, 204) else b"before" * exists)


def test_a_weakened_etag_is_explained(web):
    """nginx adds the W/ when it compresses."""
    weak = "W/" + web.key("PUT", "weak", b"1").headers["etag"]

    assert "proxy that compresses" in web.key("PUT", "weak", b"2", {"If-Match": weak}).json()["message"]


def test_concurrent_writers_lose_no_update(cluster, web):
    """Each reads, adds 1 and writes with If-Match, through all nodes."""

    def add(writer):
        with HttpChannel(cluster.address(writer % 3 + 1)) as own:
            statuses = []
            while statuses.count(204) < 10:
                found = own.key("GET", "counter")
                tags = '"1-00000000", ' * (writer % 2) + found.headers["etag"]
                statuses.append(
                    own.key("PUT", "counter", b"%d" % (int(found.body) + 1), {"If-Match": tags}).status
                )
                assert statuses[-1] in (204, 412)

    web.key("PUT", "counter", b"0")
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(add, range(6)))

    assert web.key("GET", "counter").body == b"60"


def test_an_etag_does_not_outlive_its_namespace(cluster, web):
    """The new namespace gives the same revision to another value."""
    etags = []
    for value in (b"first", b"second"):
        if etags:
            command(cluster, "namespace delete twice --confirm twice")
        command(cluster, "namespace create twice --replicas 1")
        eventually(lambda: web.key("GET", "k", namespace="twice").json()["message"].endswith("exist"), "it")
        etags.append(web.key("PUT", "k", value, namespace="twice").headers["etag"])

    assert etags[0].split("-")[0] == etags[1].split("-")[0]
    assert web.key("PUT", "k", b"lost", {"If-Match": etags[0]}, namespace="twice").status == 412


def test_levels_and_times_to_live_reach_the_shard(web):
    """The session's tokens of several shards may be sent together."""
    puts = [web.key("PUT", key, b"1", query="?ttl_ms=600000") for key in ("a-level", "z-level")]
    tokens = {"Holdfast-Session-Token": ", ".join(put.headers["holdfast-session-token"] for put in puts)}
    for key in ("a-level", "z-level"):
        found = web.key("GET", key, headers=tokens, query="?level=session")
        assert (found.body, 0 < int(found.headers["holdfast-ttl-ms"]) <= 600_000) == (b"1", True)
    assert web.key("GET", "a-level", query="?level=bounded").error["field"] == "get.bound_ms"


def test_tokens_of_devices_and_watches_work_as_json(cluster, web):
    command(cluster, "namespace create valves --noevict --replicas 1")
    eventually(lambda: web.key("PUT", "ready", namespace="valves").status == 204, "the namespace")
    device = {"namespace": "valves", "device": "valve"}
    watch = {"namespace": "valves", "prefixText": "valve", "orSnapshot": True, "withToken": True}

    token = json.loads(web.post("Devices/Update", {**device, "desired": "{}", "withToken": True}).body)[
        "token"
    ]
    found = json.loads(web.post("Devices/Get", {**device, "level": "LEVEL_SESSION", "token": token}).body)
    refused = web.post("Devices/Get", {**device, "level": "LEVEL_SESSION", "token": "/w=="})
    _, first = next(envelopes(web.open("POST", WATCH, enveloped(json.dumps(watch).encode()), ENVELOPES)))

    assert len(json.loads(first)["events"]) == len(json.loads(first)["token"]["entries"]) == 1
    assert list(found) == ["document"]
    assert (refused.status, b"BAD_TOKEN" in refused.body) == (400, True)


def test_keys_of_devices_are_treated_as_over_grpc(cluster, web, stub):
    """A document, the schema and the marks of deleted devices have no way in of their own."""
    command(cluster, "namespace create lamps --noevict --replicas 1")
    eventually(lambda: web.key("PUT", "ready", namespace="lamps").status == 204, "the namespace")
    device = {"namespace": "lamps", "device": "lamp"}
    assert web.post("Devices/Update", {**device, "desired": '{"on":true}'}).status == 200
    assert web.post("Devices/SetSchema", {"namespace": "lamps", "schema": '{"type":"object"}'}).status == 200
    items = stub.Scan(pb.ScanRequest(namespace="lamps"), timeout=30).page.items

    assert len(items) == 3
    for item in items:
        assert web.key("GET", item.key, namespace="lamps").body == item.value
    for key in (b"lamp", b"\xffschema", b"\xffdeleted/lamp"):
        for namespace in ("lamps", "holdfast.jobs"):
            try:
                stub.Put(pb.PutRequest(key={"namespace": namespace, "key": key}, value_text="x"), timeout=30)
                expected = None
            except grpc.RpcError as failure:
                expected = failure.details()
            answer = web.key("PUT", key, b"x", namespace=namespace)
            assert (answer.json()["message"] if answer.body else None) == expected


# ---- request ids, deadlines and limits ----


def request_id(web):
    stamp_ms = int(web.key("GET", "none").headers["holdfast-stamp-ms"])
    return os.urandom(16), stamp_ms + 300_000


def test_a_repeated_write_takes_effect_once(cluster, web):
    """Also through another node, and although its own effect has made its condition false."""
    session, until_ms = request_id(web)
    named = {"session": base64.b64encode(session).decode(), "sequence": 1, "notAfterMs": until_ms}
    increment = {"key": {"keyText": "once"}, "increment": {"by": 1}, "requestId": named}
    with HttpChannel(cluster.address(2)) as other:
        assert [each.post("Cache/Increment", increment).json()["number"] for each in (web, other)] == [
            "1"
        ] * 2
        for sequence, (verb, body) in enumerate((("PUT", b"2"), ("DELETE", None)), 2):
            headers = {"Holdfast-Request-Id": f"{session.hex()}:{sequence}:{until_ms}"}
            headers["If-Match"] = web.key("GET", "once").headers["etag"]
            first, second = (each.key(verb, "once", body, headers) for each in (web, other))
            assert (first.status, second.status, first.headers["etag"]) == (204, 204, second.headers["etag"])

    assert web.key("PUT", "once", b"other", headers).error["reason"] == "REASON_SEQUENCE_REUSED"


def test_a_write_with_an_unknown_outcome_is_reported_by_its_deadline(cluster, web):
    """It is never 503, which proxies and clients repeat by themselves. Its id makes the repeat safe."""
    session, until_ms = request_id(web)
    headers = {"Holdfast-Request-Id": f"{session.hex()}:1:{until_ms}", "If-None-Match": "*"}
    statuses = {}

    def is_in_doubt():
        """Writes while the followers are frozen, and returns whether an outcome was unknown.

        It is known if the leader has changed, or if the write timed out before it was proposed.
        """
        leader = cluster.leader()
        with HttpChannel(leader.address) as direct, ExitStack() as frozen:
            for node in cluster.nodes.values():
                if node is not leader:
                    node.signal(signal.SIGSTOP)
                    frozen.callback(node.signal, signal.SIGCONT)
            late = direct.key("PUT", "doubt", b"1", {**headers, "Connect-Timeout-Ms": "200"})
        statuses[late.error["outcome"]] = late.status
        return "OUTCOME_UNKNOWN" in statuses

    eventually(is_in_doubt, "a write in doubt")
    assert statuses["OUTCOME_UNKNOWN"] in (409, 504)
    assert statuses.get("OUTCOME_REFUSED", 503) in (503, 504)
    assert web.key("PUT", "doubt", b"1", {**headers, **PATIENT}).status == 201


def test_a_tenant_over_its_limit_is_told_when_to_retry(cluster, web):
    """At the plain paths and at the methods."""
    command(cluster, "namespace create slow --replicas 1 --max-rate 3")
    brief = {"Connect-Timeout-Ms": "100"}
    for ask in (
        lambda: web.key("PUT", "k", b"1", brief, namespace="slow"),
        lambda: web.post("Cache/Get", {"key": {"namespace": "slow", "keyText": "k"}}, brief),
    ):
        refused = next(answer for answer in (ask() for _ in range(1000)) if answer.status == 429)

        assert (refused.error["reason"], refused.error["field"]) == ("REASON_BUSY", "limits.operations_per_s")
        assert int(refused.headers["retry-after"]) * 1000 >= refused.error["retryAfterMs"] > 0


# ---- methods and streams ----


@pytest.mark.parametrize(
    ("query", "header"),
    [
        ("?ttl_ms=99", "Accept"),
        *(("", name) for name in ("If-Match", "If-None-Match", "Holdfast-Request-Id", "Holdfast-Ttl-Ms")),
    ],
)
def test_a_method_refuses_the_options_of_plain_paths(web, query, header):
    """It would otherwise write without the condition or the time to live, or twice."""
    answer = web.post(f"Cache/Put{query}", {"key": {"keyText": "ignored"}}, {header: "*"})

    assert (answer.status, answer.error["field"]) == (400, "query" if query else header)


def test_each_example_of_the_openapi_file_succeeds(web):
    """The first one creates the namespace of the others."""
    paths = web.ask("GET", "/openapi.json").json()["paths"]
    for method in EXAMPLES:
        ((kind, body),) = paths[path := f"/holdfast.v1.{method}"]["post"]["requestBody"]["content"].items()
        response = web.open("POST", path, json.dumps(body["example"]), {"Content-Type": kind, **PATIENT})
        assert response.status == 200, (method, response.read())
        web.connection.close()


@pytest.mark.parametrize("headers", [{"Connect-Timeout-Ms": "soon"}, {"Content-Length": str(17 * MIB)}])
def test_a_stream_of_connect_has_the_status_200(web, headers):
    """Also if its head is refused. Clients read the error only from the last message."""
    response = web.open("POST", WATCH, enveloped(b"{}"), {**ENVELOPES, **headers})
    assert response.status == 200
    ((flags, end),) = envelopes(response)

    assert (flags, json.loads(end)["error"]["details"][0]["debug"]["reason"]) == (2, "REASON_INVALID")


def test_binary_and_compressed_requests_are_served(web):
    """As Connect's clients send them. The largest value passes both ways."""
    value = os.urandom(MIB)
    put = pb.PutRequest(key={"key": b"large"}, put={"value": value}).SerializeToString()
    answer = web.post("Cache/Put", gzip.compress(put, 1), {"Content-Type": "application/proto", **GZIP})
    item = web.post("Cache/Get", gzip.compress(b'{"key":{"keyText":"large"}}'), GZIP).json()["item"]

    assert int(item["revision"]) == pb.PutResponse.FromString(answer.body).revision
    assert base64.b64decode(item["value"]) == value
    assert web.key("PUT", "large", gzip.compress(b"small"), GZIP).status == 204
    assert web.key("GET", "large").body == b"small"
    assert web.key("PUT", "large", value + b"!").error["field"] == "put.value"


@pytest.mark.parametrize("parts", [[b"long first", b"last"], [b"a", b"long last"], [b"a", b""], [b"x"] * 256])
def test_a_gzip_body_may_have_several_members(web, parts):
    """As `cat a.gz b.gz` and bgzip make them. Their number and their sum have limits."""
    body = b"".join(map(gzip.compress, parts))

    assert web.key("PUT", "members", body, GZIP).status == 204
    assert web.key("GET", "members").body == b"".join(parts)
    assert b"more than 256 members" in web.key("PUT", "members", body + gzip.compress(b"") * 255, GZIP).body
    assert b"may have" in web.key("PUT", "members", gzip.compress(bytes(9 * MIB), 1) * 2, GZIP).body


def test_a_watch_gives_lines_until_its_deadline(cluster, web):
    """Each change arrives at once. An error is the status before the first line, and the last line after."""
    request = json.dumps({"prefixText": "seen/", "text": True})
    with HttpChannel(cluster.address(2)) as watcher:
        lines = map(json.loads, watcher.open("POST", WATCH, request, LINES))
        next(line for line in lines if line.get("caughtUp"))
        web.key("PUT", "seen/1", "a\n\u2028b".encode())
        (event,) = next(line["events"] for line in lines if "events" in line)

    eventually(lambda: "\nholdfast_watches 0" in cluster.nodes[2].ask("/metrics")[1], "the watch has ended")
    assert (event["keyText"], event["valueText"]) == ("seen/1", "a\n\u2028b")
    *_, last = web.open("POST", WATCH, request, {**LINES, "Connect-Timeout-Ms": "300"})
    late = json.loads(last).get("error", json.loads(last))
    assert (late["code"], late["details"][0]["debug"]["reason"]) == ("deadline_exceeded", "REASON_DEADLINE")
    assert web.ask("POST", WATCH, '{"namespace":"absent"}', LINES).status == 404
    assert "x-ndjson" in web.post("Watch/WatchPrefix", {}).json()["message"]


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b'{"prefixText":"a"}', "invalid_argument"),
        (enveloped(b"{}")[:-1], "invalid_argument"),
        (enveloped(gzip.compress(b"{}"), 1), "invalid_argument"),
        (b"\0\xff\xff\xff\xff", "resource_exhausted"),
    ],
)
@pytest.mark.parametrize("method", ["WatchPrefix", "Watch"])
def test_a_bad_envelope_ends_the_stream(web, method, body, code):
    """With the one message that has the error."""
    ((flags, end),) = envelopes(web.open("POST", f"/holdfast.v1.Watch/{method}", body, ENVELOPES))

    assert (flags, json.loads(end)["error"]["code"]) == (2, code)


def test_hostile_bodies_are_refused_while_others_are_served(cluster, web):
    """The last one takes long to read. Small calls pass it, so it does not hold the event loop."""
    fill = 16 * MIB - KIB
    bomb = gzip.compress(bytes(17 * MIB), 1)
    for body, headers, status, words in (
        (b"[" * fill, {}, 400, "100000 values"),
        (b'{"key":' * 99_000, {}, 400, "levels"),
        (b'{"put":{"ttlMs":' + b"9" * fill + b"}}", {}, 400, "40 digits"),
        (bomb, GZIP, 413, "16777216 bytes"),
        (bomb[:-4] + b"\x09\0\0\0", GZIP, 400, "cut off"),
        (b"{}", GZIP, 400, "not gzip"),
    ):
        answer = web.post("Cache/Put", body, {**headers, **PATIENT})
        assert (answer.status, words in answer.json()["message"]) == (status, True), answer.body

    rows = b'{"rows":[' + b'{"put":{"ttlMs":1e3}},' * 33_000 + b"7]}"
    with HttpChannel(cluster.address(1)) as hostile, ThreadPoolExecutor(1) as pool:
        slow = pool.submit(hostile.post, "Cache/PutMany", gzip.compress(rows), {**GZIP, **PATIENT})
        passed = 0
        while not slow.done():
            passed += web.post("Access/WhoAmI", {}).status == 200

    assert (slow.result().error["field"], passed > 5) == ("rows[33000]", True), passed


def test_a_compressed_body_counts_at_its_real_size(cluster):
    """Seven of these exceed the node's memory for requests. The last is refused, or the oldest gives way."""
    body = gzip.compress(b'{"prefixText":"quiet/"}'.ljust(15 * MIB), 1)
    with ExitStack() as stack:
        channels = [stack.enter_context(HttpChannel(cluster.address(1))) for _ in range(7)]
        watches = [channel.open("POST", WATCH, body, {**LINES, **GZIP, **PATIENT}) for channel in channels]
        *_, last = watches[0] if watches[-1].status == 200 else watches[-1]

    assert b"no memory for more requests" in last


def test_a_node_that_stops_ends_its_streams_with_an_error(cluster):
    """So the client resumes at another node. This test is the last: the node stays down."""
    with HttpChannel(cluster.address(3)) as watcher:
        lines = map(json.loads, watcher.open("POST", WATCH, '{"prefixText":"quiet/"}', LINES))
        next(lines)
        assert cluster.nodes[3].stop() == 0
        *_, last = lines

    assert last["error"]["code"] == "unavailable"
    assert not [node for node in cluster.nodes.values() if "Traceback" in node.log()]
