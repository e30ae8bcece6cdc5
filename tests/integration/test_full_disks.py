"""Full disks: a node keeps serving reads, and recovers when there is space again.

Each test mounts a small file system. This needs root, as in CI, and mkfs for ext4 and btrfs (Debian:
e2fsprogs, btrfs-progs). Tests without these are skipped.
"""

from __future__ import annotations

import hashlib
import os
import resource
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import holdfast
import pytest
from holdfast.errors import Reason

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import (
    NodeProcess,
    ProcessCluster,
    eventually,
    running,
    verified,
    with_client,
)

pytestmark = pytest.mark.slow

MIB = 1 << 20
VALUE = 256 * 1024
SMALL_SEGMENTS = "[wal]\nsegment_bytes = 8388608\n"
WRITES_MAX = 400
"""More than all WAL segments of the node can store."""


def _mount(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"cannot mount here: {' '.join(command[:4])}: {done.stderr.strip()}")


@pytest.fixture(params=["tmpfs", "ext4", "btrfs"])
def small_disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """An empty, mounted file system of about 100 MiB."""
    kind, place = request.param, tmp_path / "disk"
    place.mkdir()
    if kind == "tmpfs":
        _mount("mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", str(place))
    else:
        if shutil.which(f"mkfs.{kind}") is None:
            pytest.skip(f"mkfs.{kind} is not installed")
        image = tmp_path / "image"
        image.touch()
        os.truncate(image, 160 * MIB)
        subprocess.run([f"mkfs.{kind}", "-q", str(image)], check=True)
        _mount("mount", "-o", "loop", str(image), str(place))
    try:
        yield place
    finally:
        _unmount(place)


def _unmount(place: Path) -> None:
    unmount = ["umount", str(place)]
    eventually(lambda: subprocess.run(unmount, check=False).returncode == 0, "the disk unmounted", within=20)


def fill(disk: Path) -> Path:
    """Fills the file system with one file. Deleting the file frees the space."""
    filler = disk / "filler"
    with filler.open("ab", buffering=0) as file:
        for size in (MIB, 4096, 1):
            with suppress(OSError):
                while True:
                    file.write(bytes(size))
        with suppress(OSError):
            os.fsync(file.fileno())
    return filler


def is_up(node: NodeProcess) -> bool:
    """Whether the node answers. On a full disk it is not ready."""
    assert node.is_running(), f"the node ended by itself:\n{node.log()}"
    with suppress(OSError):
        return "problems" in node.ask("/readyz")[1]
    return False


async def refused_for_room(client: holdfast.Client, kept: dict[str, bytes]) -> holdfast.HoldfastError:
    """Writes until the node refuses, and records the acknowledged writes."""
    for _ in range(WRITES_MAX):
        key, value = f"kept/{len(kept)}", os.urandom(VALUE)
        try:
            await client.put(key, value)
        except holdfast.HoldfastError as error:
            return error
        kept[key] = value
    raise AssertionError(f"{len(kept)} values of {VALUE} bytes were taken on a full disk")


def test_a_node_survives_a_full_disk(small_disk: Path) -> None:
    """It refuses writes with the reason, serves reads, and starts after a stop and after kill -9.

    When there is space again, it accepts writes. No acknowledged write is lost.
    """
    kept: dict[str, bytes] = {}
    with running(small_disk, nodes=1, extra=SMALL_SEGMENTS) as cluster:
        node = cluster.nodes[1]

        async def use_it_full(client: holdfast.Client) -> None:
            error = await refused_for_room(client, kept)
            assert error.reason is Reason.DISK_FULL, error
            assert "node 1" in str(error)
            assert str(small_disk) in str(error)
            for key, value in list(kept.items())[-3:]:
                assert (await client.get(key)).value == value

        async def take_writes(client: holdfast.Client) -> None:
            for key, value in kept.items():
                assert (await client.get(key)).value == value
            await client.put("after", "all is well")

        ends: tuple[Callable[[], object], ...] = (node.stop, node.kill)
        filler = fill(small_disk)
        with_client(cluster, use_it_full)
        for end in ends:
            end()
            fill(small_disk)
            node.start()
            eventually(lambda: is_up(node), "an answer of the node that was started on a full disk")
            with_client(cluster, use_it_full)
            assert str(small_disk) in node.ask("/readyz")[1]

        filler.unlink()
        eventually(node.is_ready, "the node ready by itself, as there is room again")
        with_client(cluster, take_writes)


def test_a_failed_write_to_the_log_does_not_end_the_node(tmp_path: Path) -> None:
    """The node reports the cause, serves reads, and continues when there is space.

    A limit on the size of files makes a write to the log fail. No acknowledged write is lost.
    """
    with running(tmp_path, nodes=1, extra=SMALL_SEGMENTS) as cluster:
        node = cluster.nodes[1]

        async def write_into_the_limit(client: holdfast.Client) -> None:
            await client.put("before", "kept")
            resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (2 * MIB, resource.RLIM_INFINITY))
            await refused_for_room(client, {})
            assert (await client.get("before")).value == b"kept"

        async def write_on(client: holdfast.Client) -> None:
            await client.put("after", "all is well")

        with_client(cluster, write_into_the_limit)
        eventually(lambda: "ulimit -f" in node.ask("/readyz")[1], "the cause in the node's health")
        assert "ulimit -f" in Holdfast(node.address)("cluster", "health").out
        resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
        eventually(node.is_ready, "the node ready by itself")
        with_client(cluster, write_on)


@pytest.fixture
def three_disks(tmp_path: Path) -> Iterator[ProcessCluster]:
    """Three nodes with their default settings, each on a volume of 80 MiB. `default` never evicts."""
    cluster = ProcessCluster(tmp_path)
    with ExitStack() as stack:
        for node in cluster.nodes.values():
            node.config.write_text(f'{node.config.read_text()}eviction = "noevict"\n')
            (data := node.config.with_name("data")).mkdir()
            _mount("mount", "-t", "tmpfs", "-o", "size=80m", "tmpfs", str(data))
            stack.callback(_unmount, data)
        stack.callback(cluster.close)
        cluster.start(init=True)
        yield cluster


def value_of(key: int) -> bytes:
    return hashlib.shake_128(bytes(key)).digest(VALUE)


def refusal_of_put(client: holdfast.BlockingClient, key: int) -> Reason | None:
    try:
        client.put(str(key), value_of(key))
    except holdfast.HoldfastError as error:
        return error.reason
    return None


def kill_with_reserve(node: NodeProcess, size_bytes: int) -> bool:
    """A snapshot can use the reserve at any moment, so the node is frozen between the check and the kill."""
    node.signal(signal.SIGSTOP)
    if len([*node.config.with_name("data").glob("reserve/*")]) * MIB > size_bytes:
        node.kill()
        return True
    node.signal(signal.SIGCONT)
    return False


def test_three_full_disks_are_freed_by_deleting_keys(three_disks: ProcessCluster) -> None:
    """Keys fill them, and other files take the rest while the nodes are down. No write is lost."""
    cluster, command = three_disks, Holdfast(three_disks.endpoints)
    with holdfast.connect_blocking(cluster.endpoints, timeout_s=60) as client:
        count = next(key for key in range(WRITES_MAX) if refusal_of_put(client, key))
        assert refusal_of_put(client, count) is Reason.OUT_OF_SPACE
        assert not any(refusal_of_put(client, key) for key in range(count))
        health = command("cluster", "health")
        assert (health.status, "no disk space for more keys" in health.out) == (1, True)
        assert "holdfast_wal_disk_full 1" in cluster.leader().ask("/metrics")[1]

        verified(cluster)
        for node in cluster.nodes.values():
            eventually(lambda node=node: kill_with_reserve(node, count * VALUE), "a reserve")
        for node in cluster.nodes.values():
            fill(node.config.with_name("data"))
            node.start()
        for node in cluster.nodes.values():
            eventually(
                lambda node=node: Holdfast(node.address)("get", "0", "-o", "json").status == 0, "a read"
            )

        for key in range(count // 4, count):
            client.delete(str(key))
        eventually(lambda: refusal_of_put(client, count) is None, "room for a new key")

        found = {key: each.value for key in range(count + 1) if (each := client.get(str(key)))}
        assert found.keys() == {*range(count // 4), count}
        assert all(value == value_of(key) for key, value in found.items())
    cluster.wait_ready()
    verified(cluster)


def test_a_cache_evicts_to_fit_its_disks(three_disks: ProcessCluster) -> None:
    """It takes more than they could hold, and refuses nothing."""
    assert (
        Holdfast(three_disks.endpoints)("namespace", "create", "cache", "--eviction", "adaptive").status == 0
    )
    with holdfast.connect_blocking(three_disks.endpoints, namespace="cache", timeout_s=60) as client:
        assert {refusal_of_put(client, key) for key in range(WRITES_MAX)} == {None}
    verified(three_disks)
