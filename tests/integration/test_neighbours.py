"""The SDK beside other libraries of its process: grpcio, the OTLP exporter, gevent and gunicorn."""

from __future__ import annotations

import contextlib
import json
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
import httpx
import pytest

from tests.integration.dev_cluster import dev, free_base_port

pytestmark = pytest.mark.slow

APP = """
import asyncio, json, os
import holdfast
from holdfast.patterns import cached

client = holdfast.connect_blocking(os.environ["CLUSTER"], wait=False, timeout_s=30)
client.put("settings", "read")  # in the parent, before the fork

@cached(client, ttl=60)
def double(number: int) -> int:
    return 2 * number

def exported():
    from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
    return OTLPSpanExporter(os.environ["COLLECTOR"], insecure=True, timeout=20).export([]).name

def app(environ, start):
    number = int(environ["QUERY_STRING"])
    said = [client.get("settings").value.decode(), double(number), repr(asyncio._get_running_loop())]
    said.append(exported() if environ["PATH_INFO"] == "/export" else "")
    start("200 OK", [])
    return [json.dumps(said).encode()]
"""

IN_GREENLETS = """
from gevent import monkey
monkey.patch_all()
import asyncio, logging, os, sys, gevent, gevent.event, holdfast
from holdfast.patterns import cached

class Pausing(logging.Handler):  # as one that sends records over the network does
    def emit(self, record):
        gevent.sleep(0.001)

def look():
    while True:
        seen.add(asyncio._get_running_loop())
        gevent.sleep(0.0005)

seen, loads, all_wait = set(), [], gevent.event.Event()
logging.getLogger("holdfast").addHandler(Pausing())
logging.getLogger("holdfast").setLevel(logging.DEBUG)
gevent.spawn(look)
client, other = (holdfast.connect_blocking(sys.argv[1], wait=False, timeout_s=30) for _ in range(2))

@cached(client, ttl=60, prefix=f"green{os.getpid()}/")
def slow(number: int) -> int:
    loads.append(number)
    if len(loads) == 10:
        all_wait.set()
    assert all_wait.wait(30)  # so ten loads run at the same time
    return number

def use(number):
    client.put(f"g{number}", str(number))
    assert other.get(f"g{number}").value == b"%d" % number
    return slow(number % 10)

async def with_asyncio():
    async with holdfast.connect(sys.argv[1]) as third:
        return (await third.get("g7")).value

calls = [gevent.spawn(use, number) for number in range(100)]
assert [call.get() for call in calls] == [number % 10 for number in range(100)]
assert sorted(loads) == list(range(10)), loads
for _ in range(3):
    if os.fork() == 0:
        os._exit(any(use(number) != number for number in range(10)))
    assert [use(number) for number in range(10)] == list(range(10))
    assert os.waitpid(-1, 0)[1] == 0
assert seen == {None}, seen
assert asyncio.run(with_asyncio()) == b"7"
client.close()
other.close()
"""


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("data"), free_base_port(), "--nodes", "1") as cluster:
        yield cluster.endpoints


@pytest.fixture
def collector():
    """The address of a server that accepts spans."""
    methods = {"Export": grpc.unary_unary_rpc_method_handler(lambda *_: b"")}
    service = grpc.method_handlers_generic_handler(
        "opentelemetry.proto.collector.trace.v1.TraceService", methods
    )
    with ThreadPoolExecutor(2) as threads:
        server = grpc.server(threads, [service])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        yield f"127.0.0.1:{port}"
        server.stop(0).wait()


def run(program, *arguments):
    done = subprocess.run(
        [sys.executable, "-c", program, *arguments], capture_output=True, text=True, timeout=80, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")


def test_a_client_changes_nothing_that_belongs_to_the_process(endpoints):
    """Neither the environment, other loggers nor the garbage collector, and grpcio starts no thread."""
    program = """
import gc, logging, os, sys, threading

def state():
    loggers = [logging.getLogger(name) for name in ("", "asyncio", "hpack", "h2")]
    of_loggers = [(each.level, list(each.filters), list(each.handlers)) for each in loggers]
    return dict(os.environ), of_loggers, gc.get_threshold(), gc.get_freeze_count(), gc.isenabled()

before = state()
import holdfast, holdfast.admin
client = holdfast.connect_blocking(sys.argv[1], wait=False)
client.put("k", "v")
with holdfast.admin.connect_blocking(sys.argv[1]):
    assert len(os.listdir("/proc/self/task")) == threading.active_count()
if os.fork() == 0:
    client.put("k", "v")
    os._exit(state() != before)
assert (os.wait()[1], state()) == (0, before)
"""
    run("import warnings; warnings.filterwarnings('ignore', '.*fork')" + program, endpoints)


def test_greenlets_share_clients_and_never_see_their_loop(endpoints):
    """Also while the loop pauses in a handler of the log, and on both sides of a fork."""
    run(IN_GREENLETS, endpoints)


@pytest.mark.parametrize(("worker", "path"), [("sync", "export"), ("gevent", "")])
def test_workers_of_gunicorn_serve_after_the_parent_used_the_client(
    endpoints, collector, tmp_path, worker, path
):
    """The OTLP exporter works in them. With `-k gevent` they patch only after the SDK was loaded."""
    (tmp_path / "service.py").write_text(APP)
    with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.ExitStack() as stack:
        words = f"--preload -w 2 -k {worker} -b fd://{listener.fileno()} --graceful-timeout 5 service:app"
        environment = {"CLUSTER": endpoints, "COLLECTOR": collector, "HOME": str(tmp_path)}
        command = [sys.executable, "-m", "gunicorn", *words.split()]
        server = subprocess.Popen(command, cwd=tmp_path, env=environment, pass_fds=[listener.fileno()])
        stack.enter_context(server)
        stack.callback(server.terminate)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/{path}"
        with ThreadPoolExecutor(8) as threads, httpx.Client(timeout=40, trust_env=False) as web:
            said = list(threads.map(lambda number: web.get(f"{url}?{number}").text, range(40)))

    exported = "SUCCESS" if path else ""
    assert said == [json.dumps(["read", 2 * number, "None", exported]) for number in range(40)]
