"""HTTP/1.1 and plain HTTP/2 on the main port: framing, guards, who is served, and a stop."""

from __future__ import annotations

import asyncio
import http.client
import json
import re
import socket
import ssl
from contextlib import closing, contextmanager

import httpx
import pytest
import uvloop
from holdfast._shared.http.pages import PageServer, text
from holdfast_node import limits
from holdfast_node.config import ConfigError
from holdfast_raft.transport.tls import TlsSession

from tests.certificates import Certificates
from tests.hashed_keys import hashed
from tests.integration.http_bytes import CHUNKED, GET, KEY, PUT, WATCH, statuses
from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import SecuredCluster, all_connected
from tests.one_node import config_of, led, one_node
from tests.waiting import waiting_until

pytestmark = pytest.mark.slow

PUT_METHOD = "/holdfast.v1.Cache/Put"
JSON = {"content-type": "application/json"}
both_versions = pytest.mark.parametrize("is_http2", [False, True], ids=["1.1", "2"])


@pytest.fixture(scope="module")
def open_node(tmp_path_factory):
    """Without rights, with web.mode "on"."""
    settings = {"HOLDFAST_WEB_MODE": "on", "HOLDFAST_WEB_HOSTS": "Cache.example, *.nodes.example"}
    with closing(ProcessCluster(tmp_path_factory.mktemp("web"), nodes=1, environment=settings)) as cluster:
        cluster.start(init=True)
        with client_of(cluster.endpoints) as client:
            eventually(lambda: client.put(KEY, content="kept").is_success, "the shard has a leader")
        yield cluster.nodes[1]


@pytest.fixture
def address(open_node):
    return open_node.address


def client_of(address, is_http2=False, tls=None):
    url, versions = f"{'https' if tls else 'http'}://{address}", {"http1": not is_http2, "http2": is_http2}
    return httpx.Client(base_url=url, verify=tls or False, trust_env=False, timeout=60, **versions)


def answer(address, sent):
    """All that the node sends to a client that closes its side after these bytes."""
    with socket.create_connection(address.split(":"), timeout=60) as link:
        link.sendall(sent)
        link.shutdown(socket.SHUT_WR)
        return b"".join(iter(lambda: link.recv(1 << 16), b""))


# ---- framing ----

FRAMINGS = {
    "pipelined": ((GET + b"\r\n") * 3, [200] * 3),
    "more than is read ahead": ((GET + b"X: " + b"x" * 4000 + b"\r\n\r\n") * 100, [200] * 100),
    "empty line between": (GET + b"\r\n\r\n" + GET + b"\r\n", [200, 200]),
    "close": ((GET + b"Connection: close\r\n\r\n") * 2, [200]),
    "HTTP/1.0": (b"HEAD / HTTP/1.0\r\n\r\n" * 2, [200]),
    "no Host": (b"GET / HTTP/1.1\r\n\r\n", [200]),
    "not ASCII": ("GET /?é HTTP/1.1\r\n\r\n".encode(), [200]),
    "two Hosts": (GET + b"Host: other.example\r\n\r\n", [400]),
    "URL": (b"GET http://localhost/ HTTP/1.1\r\nHost: localhost\r\n\r\n", [200]),
    "URL of another host": (b"GET http://other.example/ HTTP/1.1\r\nHost: localhost\r\n\r\n", [403]),
    "refusal keeps the connection": (GET + b"Origin: null\r\n\r\n" + GET + b"\r\n", [403, 200]),
    "refused body is no request": (
        PUT + b"Origin: null\r\nContent-Length: 35\r\n\r\n" + GET + b"\r\n",
        [403],
    ),
    "two lengths": (GET + CHUNKED + b"Content-Length: 5\r\n\r\n0\r\n\r\n" + GET + b"\r\n", [400]),
    "bad chunk": (PUT + CHUNKED + b"\r\nzz\r\n", [400]),
    "cut off": (PUT + b"Content-Length: 5\r\n\r\nabc", []),
    "long body": (PUT + b"Content-Length: 99999999\r\nExpect: 100-continue\r\n\r\n", [413]),
    "long head": (GET + b"X: " + b"x" * limits.HEADER_BYTES_MAX + b"\r\n\r\n", [431]),
    "many blanks": (GET + b"X:" + b" " * 100 + b"x\r\n\r\n", [400]),
    "many folded lines": (GET + b"X:" + b"\n " * 100 + b"x\r\n\r\n", [400]),
    "long line before a chunk": (GET + CHUNKED + b"\r\n0;" + b" " * 3000 + b"\r\n\r\n", [400]),
    "long trailer": (GET + CHUNKED + b"\r\n0\r\nX:" + b" " * 3000 + b"\r\n\r\n", [400]),
    "no file outside": (b"GET /console/../limits.py HTTP/1.1\r\n\r\n", [404]),
    "proxy": (b"CONNECT localhost:1 HTTP/1.1\r\n\r\n", [404]),
}


@pytest.mark.parametrize(("sent", "expected"), FRAMINGS.values(), ids=FRAMINGS)
def test_requests_are_framed(address, sent, expected):
    """A client that has closed its side still gets each response, and a broken request changes nothing."""
    assert statuses(answer(address, sent)) == expected
    assert answer(address, b"GET %b HTTP/1.0\r\n\r\n" % KEY.encode()).endswith(b"\r\n\r\nkept")


def test_a_body_in_chunks_survives_an_offer_to_upgrade(address):
    """Java's client and `curl --http2` send such an offer. There are more chunks than one pass takes."""
    head = b"PUT %b2 HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n%b\r\n" % (KEY.encode(), CHUNKED)
    get = b"GET %b2 HTTP/1.1\r\n\r\n" % KEY.encode()

    answers = answer(address, head + b"1\r\na\r\n" * 20_000 + b"0\r\n\r\n" + get)

    assert answers.endswith(b"\r\n\r\n" + b"a" * 20_000)


def test_etag_is_spelled_as_in_the_openapi_file(address):
    """Some generated clients look it up with its case, and would then write without a condition."""
    assert b"\r\nETag: " in answer(address, b"HEAD %b HTTP/1.1\r\n\r\n" % KEY.encode())


def test_a_client_that_expects_100_is_asked_for_its_body(address):
    """Otherwise curl waits a second before each large upload."""
    with socket.create_connection(address.split(":"), timeout=60) as link:
        link.sendall(PUT + b"Expect: 100-continue\r\nContent-Length: 4\r\n\r\n")
        assert statuses(link.recv(1000)) == [100]
        link.sendall(b"kept")
        assert statuses(link.recv(1000))[0] in range(200, 300)


def test_a_client_that_sends_all_first_reads_its_refusal(address):
    """It gets 413, not a broken pipe."""
    with closing(http.client.HTTPConnection(address, timeout=60)) as link:
        link.request("PUT", KEY, bytes(2 * limits.MESSAGE_BYTES_MAX))
        assert link.getresponse().status == 413


@both_versions
def test_the_files_of_the_console_are_compressed_and_revalidated(address, is_http2):
    """The other spellings of its address lead to it."""
    with client_of(address, is_http2) as client:
        packed = client.get("/", headers={"accept-encoding": "br, gzip"})
        plain = client.get("/", headers={"accept-encoding": "identity"})
        assert (packed.headers["content-encoding"], packed.content) == ("gzip", plain.content)
        assert "script-src 'self'" in plain.headers["content-security-policy"]
        again = {"accept-encoding": "gzip", "if-none-match": f"W/{packed.headers['etag']}"}
        assert client.get("/", headers=again).status_code == 304
        assert client.head("/").content == b""
        for path in ("/console", "/console/", "/console/index.html"):
            assert client.get(path, follow_redirects=True).url.path == "/"


# ---- guards ----

LINK = {"sec-fetch-site": "cross-site", "sec-fetch-mode": "navigate", "sec-fetch-dest": "document"}
REBOUND = {"host": "other.example", "origin": "http://other.example", "sec-fetch-site": "same-origin"}
UNMARKED = {"user-agent": "Mozilla/5.0", "accept-language": "en", "host": "cache.example"}  # without HTTPS
GUARDED = [
    ("GET", "/", UNMARKED, 200),
    ("GET", KEY, {**UNMARKED, "referer": "http://cache.example/"}, 200),
    ("GET", KEY, {"user-agent": "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4"}, 200),
    ("GET", KEY, UNMARKED, 403),
    ("GET", KEY, {**UNMARKED, "referer": "http://cache.example.other.example/"}, 403),
    ("GET", "/", LINK, 200),
    ("GET", KEY, {"sec-fetch-site": "none", "sec-fetch-mode": "navigate"}, 200),
    *(
        ("GET", KEY, {"host": host}, 200)
        for host in ("[::1]:1", "LOCALHOST.", "cache.example:443", "a.nodes.example")
    ),
    ("GET", KEY, {"host": "cache.example", "origin": "http://cache.example"}, 200),
    ("GET", KEY, {"origin": "https://cache.example", "sec-fetch-site": "same-origin"}, 200),  # by a proxy
    ("GET", KEY, LINK, 403),
    ("GET", "/", {**LINK, "sec-fetch-dest": "iframe"}, 403),
    ("GET", "/", {"sec-fetch-site": "same-origin", "sec-fetch-dest": "iframe"}, 403),
    ("GET", KEY, {"sec-fetch-site": "same-site", "sec-fetch-mode": "no-cors"}, 403),
    *(
        ("GET", "/", {"host": host}, 403)
        for host in ("localhost.other.example", "127.0.0.1.other.example", "a.b.nodes.example")
    ),
    ("PUT", KEY, REBOUND, 403),
    ("PUT", KEY, {**REBOUND, "host": "localhost"}, 403),  # by a proxy that takes any name
    ("DELETE", KEY, {"origin": "http://localhost:1", "host": "localhost:2"}, 403),
    ("OPTIONS", KEY, {"origin": "http://other.example", "access-control-request-method": "PUT"}, 403),
    ("POST", PUT_METHOD, {**JSON, "origin": "null"}, 403),
    ("POST", PUT_METHOD, {**JSON, **LINK}, 403),
    ("POST", PUT_METHOD, {}, 415),
    *(
        ("POST", PUT_METHOD, {"content-type": kind}, 415)
        for kind in (
            "Text/Plain; a=application/json",
            "application/x-www-form-urlencoded",
            "multipart/form-data; boundary=b",
        )
    ),
]


@both_versions
def test_other_sites_cannot_use_a_browser_to_reach_the_node(address, is_http2):
    """Also without rights, on loopback. No response may be framed, or read by another site."""
    change = json.dumps({"key": {"keyText": "k"}, "valueText": "changed"})
    with client_of(address, is_http2) as client:
        for method, path, headers, status in GUARDED:
            body = change if method in ("PUT", "POST") else None
            response = client.request(method, path, headers=headers, content=body)
            assert response.status_code == status, (method, path, headers)
            assert response.headers["x-frame-options"] == "DENY"
            assert response.headers["cross-origin-resource-policy"] == "same-origin"
            assert "access-control-allow-origin" not in response.headers
        assert client.get(KEY).text == "kept"


def test_an_operator_can_count_the_refusals(open_node):
    """A proxy that sends a wrong Host shows in the metrics."""

    def refusals():
        found = re.search(r'errors_total{reason="PERMISSION_DENIED"} (\S+)', open_node.ask("/metrics")[1])
        return float(found[1]) if found else 0

    before = refusals()
    answer(open_node.address, b"GET / HTTP/1.1\r\nHost: other.example\r\n\r\n")
    assert refusals() == before + 1


def test_only_scrapers_read_the_metrics_under_a_foreign_name(open_node):
    """A web page can make its own name resolve to the node."""

    def status(host, headers):
        url = f"http://{open_node.http}/metrics"
        return httpx.get(url, headers={"host": host, **headers}, trust_env=False).status_code

    browser = {"accept-language": "en"}
    assert status("other.example:7402", browser) == 403
    assert status("other.example:7402", {}) == 200
    for host in (open_node.http, "localhost:7402", "CACHE.example:7402"):
        assert status(host, browser) == 200


@pytest.mark.parametrize("name", ["https://cache.example", "cache.example:443", "*"])
def test_web_hosts_takes_only_names(tmp_path, name):
    """Anything else would never match."""
    with pytest.raises(ConfigError, match="without scheme and port"):
        config_of(tmp_path, web={"hosts": name})


# ---- who is served ----


def is_off(response):
    is_refused = response.status_code in (400, 403, 405) and "web.mode" in response.text
    return is_refused and response.headers["x-frame-options"] == "DENY"


@pytest.fixture(scope="module")
def secured_node(tmp_path_factory):
    """With TLS and the default of web.mode. Its rights are off before each test."""
    with closing(SecuredCluster(tmp_path_factory.mktemp("secured"), nodes=1)) as cluster:
        (cluster.device_port,) = cluster.add_device_ports()
        cluster.start(init=True)
        all_connected(cluster)
        yield cluster


@contextmanager
def rights_on(cluster):
    """Gives the header with the token of an administrator."""
    cluster.token = cluster.run("auth enable").get("secret") or cluster.token
    cluster.settle()
    try:
        yield {"authorization": f"Bearer {cluster.token}"}
    finally:
        cluster.run("auth disable")
        cluster.settle()


def context_of(files):
    tls = ssl.create_default_context(cafile=files.ca)
    tls.load_cert_chain(files.cert, files.key)
    return tls


def answer_with_tls(cluster, sent):
    """As `answer`, with close_notify behind the request, as socat sends it. Raises if the node sends none."""
    output, plain = bytearray(), bytearray()
    session = TlsSession(context_of(cluster.tls), output.extend, "127.0.0.1")
    session.receive(b"", plain)
    with socket.create_connection(cluster.endpoints.split(":"), timeout=60) as link:
        while session.chain is None:
            link.sendall(output)
            output.clear()
            session.receive(link.recv(1 << 16), plain)
        session.write(sent)
        session.end()
        link.sendall(output)
        with pytest.raises(ssl.SSLZeroReturnError):
            session.receive(b"".join(iter(lambda: link.recv(1 << 16), b"")), plain)
    return plain


def test_by_default_only_tokens_are_served_and_only_while_rights_are_on(secured_node):
    """With TLS, and the certificate of an administrator. The device port never serves HTTP."""
    cluster = secured_node

    def connect(address, is_http2):
        return client_of(address, is_http2, context_of(cluster.tls))

    assert b"use https://" in answer(cluster.endpoints, GET + b"\r\n")
    with connect(cluster.endpoints, False) as old, connect(cluster.endpoints, True) as new:
        assert all(is_off(client.get(path)) for client in (old, new) for path in ("/", KEY))
        with rights_on(cluster) as token:
            for client in (old, new):
                assert client.get("/").status_code == 200
                assert client.put(KEY, content="v", headers=token).is_success
                for headers in ({}, {"authorization": ""}, {"authorization": "Basic YTpi"}):
                    assert client.get(KEY, headers=headers).status_code == 401
                with connect(cluster.device_port, client is new) as device:
                    assert is_off(device.get(KEY, headers=token))
            assert statuses(answer_with_tls(cluster, GET + b"\r\n")) == [200]
            folder, _, key = KEY.partition("/keys/")
            refusal = {"act": f"{folder}/keys/{hashed(key)}", "result": "UNAUTHENTICATED"}.items()
            eventually(lambda: any(refusal <= each.items() for each in cluster.audit()), "it is audited")
        assert all(is_off(client.get(KEY, headers=token)) for client in (old, new))


def test_a_wrong_token_is_refused_before_its_body(secured_node):
    """Strangers cannot make the node hold, unpack or parse anything."""
    with rights_on(secured_node):
        head = PUT + b"Authorization: Bearer wrong\r\nContent-Length: 9999\r\n\r\n"
        assert statuses(answer_with_tls(secured_node, head)) == [401]


@both_versions
def test_a_stream_ends_when_rights_are_turned_off(secured_node, is_http2):
    """Otherwise the stream would continue with all rights, even after its token is revoked."""
    with client_of(secured_node.endpoints, is_http2, context_of(secured_node.tls)) as client:
        with rights_on(secured_node) as token:
            headers = {"content-type": "application/x-ndjson", **token}
            watch = client.build_request("POST", "/holdfast.v1.Placement/WatchMap", headers=headers, json={})
            lines = client.send(watch, stream=True).iter_lines()
            assert "map" in json.loads(next(lines))
        assert "web.mode" in json.loads([*lines][-1])["error"]["message"]


def test_a_revoked_certificate_cannot_keep_a_connection(secured_node):
    """As with gRPC."""
    files = secured_node.certificates.client("stolen")
    with rights_on(secured_node), client_of(secured_node.endpoints, tls=context_of(files)) as client:
        secured_node.run(f"certs revoke {files.cert}")
        secured_node.settle()
        response = client.get("/")
        assert (response.status_code, response.headers.get("connection")) == (401, "close")


def test_the_http_port_keeps_a_connection_with_tls(tmp_path):
    """On the event loop of a real node, whose TLS is not that of asyncio."""
    tls = Certificates(tmp_path).node()
    serving, trusting = (
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
        ssl.create_default_context(cafile=tls["ca_file"]),
    )
    serving.load_cert_chain(tls["cert_file"], tls["key_file"])

    async def main():
        server = PageServer(lambda asked: text(200, str(asked.is_tls)), 1, 60)
        near, far = socket.socketpair()
        server.serve_socket(far, serving)
        reader, writer = await asyncio.open_connection(sock=near, ssl=trusting, server_hostname="127.0.0.1")
        with closing(writer):
            writer.write(GET + b"\r\n" + GET + b"Connection: close\r\n\r\n")
            answers = await reader.read()
        await server.close()
        return answers

    assert uvloop.run(main()).count(b"\r\n\r\nTrue\n") == 2


# ---- clients that leave, and a node that stops ----


async def opened(config, sent):
    reader, writer = await asyncio.open_connection(*config.address.split(":"))
    writer.write(sent)
    return reader, writer


def test_a_stream_counts_until_its_client_leaves_and_a_stop_ends_it(tmp_path, monkeypatch):
    """The stream ends with an error that says why. An upload that has begun before the stop is served."""
    monkeypatch.setattr(limits, "NODE_STREAMING_CALLS_MAX", 1)
    monkeypatch.setattr("holdfast_node.network.server.DRAIN_S", 60)
    config = config_of(tmp_path, web={"mode": "on"})

    async def watch():
        reader, writer = await opened(config, WATCH)
        if statuses(await reader.readline()) == [200]:
            return reader, writer
        writer.close()
        return None

    async def upload_during_the_stop(reader, writer):
        with closing(writer):
            async with waiting_until("the port is closed"):
                while is_open(config.address):  # noqa: ASYNC110 - the node tells nobody that it has begun to stop
                    await asyncio.sleep(0.005)
            writer.write(b"a")
            return await reader.read()

    async def main():
        async with one_node(config) as channel:
            await led(channel)
            _, first = await watch()
            assert await watch() is None
            first.close()
            async with waiting_until("a second watch is admitted"):
                while not (second := await watch()):
                    pass
            reader, writer = await opened(config, PUT + b"Expect: 100-continue\r\nContent-Length: 1\r\n\r\n")
            await reader.readuntil(b"\r\n\r\n")
            upload = asyncio.create_task(upload_during_the_stop(reader, writer))
        with closing(second[1]):
            return await second[0].read(), await upload

    stream, upload = asyncio.run(main())

    assert b"REASON_STOPPED" in stream
    assert stream.endswith(b"\r\n0\r\n\r\n")
    assert statuses(upload)[0] in range(200, 300)
    assert b"Connection: close" in upload


def is_open(address):
    host, _, port = address.partition(":")
    with socket.socket() as probe:
        return not probe.connect_ex((host, int(port)))
