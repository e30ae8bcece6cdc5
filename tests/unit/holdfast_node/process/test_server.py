"""A whole node: ports, health, refused starts, and what a restart preserves."""

from __future__ import annotations

import asyncio
import dataclasses
import hashlib
import itertools
import json
import logging
import shutil
import socket
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health_pb2
from grpc_health.v1.health_pb2_grpc import HealthStub
from grpc_reflection.v1alpha import reflection_pb2
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_chaos.cluster.layout import free_ports
from holdfast_node.config import Config
from holdfast_node.monitoring.metrics import METRICS
from holdfast_node.network.server import check_free
from holdfast_node.process.server import StartRefusedError, run
from holdfast_node.rpc import reflection
from holdfast_raft.platform.file_disk import FileDisk, RealFile
from prometheus_client.parser import text_string_to_metric_families

from tests.certificates import Certificates
from tests.one_node import config_of, led, one_node
from tests.waiting import waiting_until


async def fetch(config: Config, path: str) -> tuple[int, str]:
    host, port = config.http_address.split(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
    head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
    writer.close()
    await writer.wait_closed()
    return int(head.split(" ")[1]), body


async def when_ready(config: Config) -> dict[str, Any]:
    """Waits until the node is ready and returns the page."""
    async with waiting_until("the node is ready"):
        while True:
            status, body = await fetch(config, "/readyz")
            if status == 200:
                found: dict[str, Any] = json.loads(body)
                return found


def refusal(config: Config) -> str:
    with pytest.raises(StartRefusedError) as caught:
        asyncio.run(run(config, stop=asyncio.Event()))
    return str(caught.value)


def test_pages_show_health_and_every_metric(tmp_path: Path) -> None:
    """/metrics contains every listed name that has a value."""

    async def main() -> None:
        config = config_of(tmp_path)
        async with one_node(config) as channel:
            await led(channel, "k")
            ready = await when_ready(config)
            alive, _ = await fetch(config, "/healthz")
            status, page = await fetch(config, "/metrics")

            names = {family.name for family in text_string_to_metric_families(page)}
            names = {name for name in names if not name.startswith("process_")}  # they depend on the system
            assert ready["ready"]
            assert (alive, status) == (200, 200)
            # A metric with labels is listed even if it has no samples.
            assert names == {each.name for each in METRICS if each.labels or "_tls_" not in each.name}

    asyncio.run(main())


@pytest.mark.slow
def test_a_blocked_event_loop_shows_in_the_metrics(tmp_path: Path) -> None:
    """A blocking call longer than a heartbeat counts as a stall. Syncs are measured as well."""

    async def main() -> None:
        config = config_of(tmp_path)
        async with one_node(config) as channel:
            await led(channel, "k")

            async def sample(name: str) -> float:
                _, page = await fetch(config, "/metrics")
                families = text_string_to_metric_families(page)
                return next(s.value for family in families for s in family.samples if s.name == name)

            assert await sample("holdfast_wal_sync_seconds_count") > 0
            before = await sample("holdfast_loop_stall_seconds_count")
            hashlib.pbkdf2_hmac("sha256", b"", b"", 2_000_000)  # half a second of work in the loop's thread
            for _ in range(100):  # until a turn has come after it
                try:
                    await led(channel, "k")
                    break
                except grpc.aio.AioRpcError as refusal:  # on a slow machine, the work counts as a pause
                    if "the node was paused" not in refusal.details():
                        raise
            else:
                raise AssertionError("the node goes on refusing writes")
            assert await sample("holdfast_loop_stall_seconds_count") > before

    asyncio.run(main())


def test_the_health_service_answers_per_shard(tmp_path: Path) -> None:
    """A shard with a leader is SERVING under its name. An unknown name is NOT_FOUND."""

    async def main() -> None:
        config = config_of(tmp_path)
        async with one_node(config) as channel:
            stub: Any = HealthStub(channel)
            watch = stub.Watch(health_pb2.HealthCheckRequest(service="shard/2"))
            async for response in watch:
                if response.status == health_pb2.HealthCheckResponse.SERVING:
                    break
            watch.cancel()
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stub.Check(health_pb2.HealthCheckRequest(service="shard/99"))

            assert caught.value.code() is grpc.StatusCode.NOT_FOUND

    asyncio.run(main())


def test_every_service_has_a_health_status_on_each_port(tmp_path: Path) -> None:
    """Kubernetes and the health check of gRPC clients name a service."""
    ours = ("Cache", "Watch", "Devices", "Placement", "Access", "Backup")
    names = [f"holdfast.v1.{name}" for name in ours]
    names += ["grpc.health.v1.Health", reflection.SERVICE, reflection.OLD_SERVICE]

    async def main() -> None:
        config = config_of(tmp_path, device_port=free_ports(1)[0])
        async with (
            one_node(config) as port,
            grpc.aio.insecure_channel(f"127.0.0.1:{config.device_port}") as other,
        ):
            for stub, name in itertools.product((HealthStub(port), HealthStub(other)), names):
                request = health_pb2.HealthCheckRequest(service=name)
                watch = stub.Watch(request)
                status = health_pb2.HealthCheckResponse.NOT_SERVING
                async with waiting_until("the service is served"):
                    while status == health_pb2.HealthCheckResponse.NOT_SERVING:
                        status = (await watch.read()).status
                watch.cancel()
                assert status == (await stub.Check(request)).status == health_pb2.HealthCheckResponse.SERVING

    asyncio.run(main())


@pytest.mark.slow
def test_a_stopped_replica_restarts_its_node_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With the same fault after the restart, the node stays and reports it. Without it, the shard serves."""
    config = config_of(tmp_path)

    def fail(*_: object) -> None:
        raise ValueError("a fault")

    async def main() -> None:
        ready = asyncio.Event()
        node = asyncio.create_task(run(config, ready=ready.set, stop=asyncio.Event()))
        await ready.wait()
        async with grpc.aio.insecure_channel(config.address) as channel:
            await led(channel)
        with monkeypatch.context() as patched:
            patched.setattr("holdfast_node.shard.shard.Shard.apply", fail)
            async with grpc.aio.insecure_channel(config.address) as channel:
                with pytest.raises(grpc.aio.AioRpcError):
                    await CacheStub(channel).Put(pb.PutRequest(key=pb.Key(key_text="k"), value_text="v"))
            with pytest.raises(StartRefusedError, match=r"shard/2 has stopped.*ValueError") as refusal:
                await asyncio.wait_for(node, 30)
            assert "a fault" not in str(refusal.value)  # such a message may quote a key or a value
            async with one_node(config):
                async with waiting_until("the metrics show the stopped replica"):
                    while "holdfast_replicas_stopped 1.0" not in (await fetch(config, "/metrics"))[1]:
                        pass
                assert [(await fetch(config, path))[0] for path in ("/healthz", "/readyz")] == [200, 503]
        async with one_node(config) as channel:
            await led(channel)

    monkeypatch.setattr("holdfast_node.monitoring.stopped_replicas.CHECK_S", 0.02)
    asyncio.run(main())


@pytest.mark.slow
def test_reflection_answers_both_versions(tmp_path: Path) -> None:
    """A tool finds all public services with their files, by whichever version of the protocol it speaks."""

    async def ask(channel: grpc.aio.Channel, version: str, **request: str) -> Any:
        call = channel.stream_stream(
            f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo",
            reflection_pb2.ServerReflectionRequest.SerializeToString,
            reflection_pb2.ServerReflectionResponse.FromString,
        )(iter([reflection_pb2.ServerReflectionRequest(**request)]))
        return await call.read()

    async def main() -> None:
        async with one_node(config_of(tmp_path)) as channel:
            for version in ("v1", "v1alpha"):
                listed = await ask(channel, version, list_services="")
                services = {service.name for service in listed.list_services_response.service}
                by_symbol = [await ask(channel, version, file_containing_symbol=name) for name in services]
                by_name = await ask(channel, version, file_by_filename="holdfast/v1/types.proto")
                internal = await ask(channel, version, file_containing_symbol="holdfast_node.v1.RpcStatus")

                assert services == {
                    "grpc.health.v1.Health",
                    "grpc.reflection.v1.ServerReflection",
                    "grpc.reflection.v1alpha.ServerReflection",
                    "holdfast.v1.Access",
                    "holdfast.v1.Backup",
                    "holdfast.v1.Recovery",
                    "holdfast.v1.Cache",
                    "holdfast.v1.Changes",
                    "holdfast.v1.Mirrors",
                    "holdfast.v1.Rollouts",
                    "holdfast.v1.Groups",
                    "holdfast.v1.GroupStore",
                    "holdfast.v1.Tables",
                    "holdfast.v1.Devices",
                    "holdfast.v1.Placement",
                    "holdfast.v1.Cluster",
                    "holdfast.v1.Tracing",
                    "holdfast.v1.Watch",
                }
                assert all(a.file_descriptor_response.file_descriptor_proto for a in (*by_symbol, by_name))
                assert internal.error_response.error_code == grpc.StatusCode.NOT_FOUND.value[0]

    asyncio.run(main())


@pytest.mark.slow
def test_a_restart_keeps_what_was_written(tmp_path: Path) -> None:
    async def main() -> bytes:
        async with one_node(config_of(tmp_path)) as channel:
            await led(channel, "k")
        async with one_node(config_of(tmp_path, init=False)) as channel:
            await led(channel, "other")
            stub: Any = CacheStub(channel)
            response = await stub.Get(pb.GetRequest(key=pb.Key(key_text="k")))
            return bytes(response.item.value)

    assert asyncio.run(main()) == b"k"


def test_the_admin_socket_ends_with_its_node(tmp_path: Path) -> None:
    """Tools that copy or archive the data directory cannot read a socket."""
    config = config_of(tmp_path / "data", tls=Certificates(tmp_path / "certs").node())
    path = config.data_dir / "admin.sock"

    async def main() -> None:
        async with one_node(config):
            assert path.is_socket()

    asyncio.run(main())

    assert not path.exists()


def test_a_directory_without_a_node_is_refused(tmp_path: Path) -> None:
    """Without `init` nothing is created, and the message contains the remedy."""
    assert "--init" in refusal(config_of(tmp_path, init=False))


def test_a_lost_wal_is_refused(tmp_path: Path) -> None:
    """A node that had replicas never starts as an empty one with the same identity."""

    async def main() -> None:
        async with one_node(config_of(tmp_path)):
            pass

    asyncio.run(main())
    shutil.rmtree(tmp_path / "wal")

    assert "WAL" in refusal(config_of(tmp_path))


@pytest.mark.parametrize("which", ["address", "http_address"])
def test_a_port_in_use_is_named(tmp_path: Path, which: str) -> None:
    """Afterwards the data directory is free again."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        message = refusal(config_of(tmp_path, **{which: address}))

    assert address in message
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        assert address in refusal(config_of(tmp_path, **{which: address}))


@pytest.mark.parametrize("which", ["direct_port", "device_port"])
def test_a_further_port_in_use_is_named_with_its_setting(tmp_path: Path, which: str) -> None:
    """The main port is free again afterwards."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        config = config_of(tmp_path, **{which: port})
        message = refusal(config)

    assert f"127.0.0.1:{port}" in message
    assert f"`{which}`" in message
    check_free(config.address)


class FailingFile:
    """A file whose syncs fail on request."""

    def __init__(self, file: RealFile, disk: FailingDisk) -> None:
        self._file = file
        self._disk = disk

    def sync(self) -> None:
        if self._disk.fails:
            raise OSError(5, "Input/output error")
        self._file.sync()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)


class FailingDisk(FileDisk):
    """A real directory whose syncs fail on request."""

    fails = False

    def create(self, path: str, size: int) -> Any:
        return FailingFile(super().create(path, size), self)

    def open(self, path: str) -> Any:
        return FailingFile(super().open(path), self)


def test_a_failed_sync_ends_the_node(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The pending write is not acknowledged."""

    async def main() -> tuple[str, bool]:
        config = config_of(tmp_path)
        disk = FailingDisk(tmp_path)
        failed: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        ready, stop = asyncio.Event(), asyncio.Event()
        node = asyncio.create_task(
            run(config, disk=disk, ready=ready.set, stop=stop, fatal=lambda e: failed.set_result(str(e)))
        )
        await ready.wait()
        async with grpc.aio.insecure_channel(config.address) as channel:
            await led(channel, "k")
            disk.fails = True
            stub: Any = CacheStub(channel)
            write = asyncio.ensure_future(
                stub.Put(pb.PutRequest(key=pb.Key(key_text="x"), value_text="x"), timeout=30)
            )
            why = await failed
            acknowledged = write.done() and write.exception() is None
            write.cancel()
            await asyncio.gather(write, return_exceptions=True)
            stop.set()
            await node
        return why, acknowledged

    with caplog.at_level(logging.CRITICAL):
        why, acknowledged = asyncio.run(main())

    assert "Input/output error" in why
    assert not acknowledged


def test_a_node_does_not_join_a_cluster_of_another_name(tmp_path: Path) -> None:
    """If its configuration has a name."""
    first = config_of(tmp_path / "first")
    second = dataclasses.replace(config_of(tmp_path / "second"), join=first.address, cluster_id="other")

    async def main() -> None:
        async with one_node(first):
            with pytest.raises(StartRefusedError, match="is a node of cluster 'test'"):
                await run(second, stop=asyncio.Event())

    asyncio.run(main())
