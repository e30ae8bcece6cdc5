"""Full disks: a node keeps serving reads, and recovers when there is space again.

Each test mounts a small file system. This needs root, as in CI, and mkfs for ext4 and btrfs (Debian:
e2fsprogs, btrfs-progs). Tests without these are skipped.
"""

from __future__ import annotations

import os
import resource
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import holdfast
import pytest
from holdfast.errors import Reason

from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import NodeProcess, eventually, running, with_client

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
        unmount = ["umount", str(place)]
        eventually(
            lambda: subprocess.run(unmount, check=False).returncode == 0, "the disk unmounted", within=20
        )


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
