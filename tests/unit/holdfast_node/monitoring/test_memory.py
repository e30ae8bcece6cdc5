"""The nearest memory limit, from files like those of Linux, and the end of a process without memory."""

from __future__ import annotations

import mmap
import subprocess
import sys

import pytest
from holdfast_node.monitoring.memory import EXIT_OUT_OF_MEMORY, nearest_limit, own_limit

from tests.unit.holdfast_node.monitoring.kernel_files import write

MACHINE = {"proc/meminfo": "MemTotal: 100 kB\nMemFree: 1 kB\nMemAvailable: 90 kB"}
V1, V2 = "sys/fs/cgroup/memory", "sys/fs/cgroup"
STAT = f"{V2}/slice/unit/memory.stat"
UNIT = {"proc/self/cgroup": "0::/slice/unit", STAT: "anon 50\nfile 40"}
LIMITED = UNIT | {f"{V2}/slice/unit/memory.max": 100}


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({}, (10 << 10, 100 << 10)),
        (UNIT | {f"{V2}/slice/unit/memory.max": "max"}, (10 << 10, 100 << 10)),
        (UNIT | {f"{V2}/slice/unit/memory.max": 100}, (50, 100)),
        (UNIT | {f"{V2}/slice/unit/memory.max": 100, f"{V2}/slice/unit/memory.high": 80}, (50, 80)),
        (UNIT | {f"{V2}/slice/memory.max": 200, f"{V2}/slice/memory.stat": "anon 190"}, (190, 200)),
        (  # both versions are mounted, and a container sees its own group as the root
            {
                "proc/self/cgroup": "4:memory:/pods/one\n0::/pods/one",
                f"{V1}/memory.limit_in_bytes": 100,
                f"{V1}/memory.stat": "rss 1\ntotal_cache 30\ntotal_rss 60",
            },
            (60, 100),
        ),
        (  # the limit is that of a task of ECS, whose group the container does not see
            {
                "proc/self/cgroup": "4:memory:/ecs/task/container",
                f"{V1}/memory.limit_in_bytes": 9223372036854771712,
                f"{V1}/memory.stat": "hierarchical_memory_limit 100\ntotal_rss 60\ntotal_shmem 5",
            },
            (65, 100),
        ),
        (LIMITED | {STAT: "anon 50\nfile 40\nshmem 8\nsock 4\nkernel 30\nslab_reclaimable 28"}, (64, 100)),
        (LIMITED | {STAT: "anon 50\nkernel_stack 1\npagetables 2\nslab 32\nslab_reclaimable 28"}, (57, 100)),
        (  # a group whose files cannot be used hides no limit above it
            LIMITED | {STAT: "?", f"{V2}/slice/memory.max": 200, f"{V2}/slice/memory.stat": "anon 190"},
            (190, 200),
        ),
    ],
)
def test_the_limit_that_is_most_used_is_reported(tmp_path, files, expected):
    """Cached files and inodes do not count: the kernel drops them first. Shared memory and sockets do."""
    write(tmp_path, MACHINE | files)

    assert nearest_limit(tmp_path) == expected


def test_the_memory_metric_is_absent_if_the_system_does_not_report_it(tmp_path):
    """The other metrics are still served."""
    assert nearest_limit(tmp_path) is None


PROGRAM = """
import asyncio, resource, sys, threading
from holdfast._shared import logs
from holdfast_node.monitoring import memory
logs.set_up("error", "text")
memory.end_when_exhausted()
if sys.argv[1] == "limited":
    resource.setrlimit(resource.RLIMIT_DATA, (200 << 20,) * 2)
    assert memory.nearest_limit()
fail = lambda: bytearray(1 << 60)
if sys.argv[2] == "thread":
    threading.Thread(target=fail).start()
else:
    loop = asyncio.new_event_loop()
    loop.call_soon(fail)
    loop.run_until_complete(asyncio.sleep(0))
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("memory", "where", "status"),
    [
        ("limited", "loop", EXIT_OUT_OF_MEMORY),
        ("limited", "thread", EXIT_OUT_OF_MEMORY),
        ("ample", "loop", 0),
    ],
)
def test_a_failed_allocation_ends_the_process_if_memory_is_short(memory, where, status):
    """An absurd one alone does not, or a single request could end every node."""
    ended = subprocess.run(
        [sys.executable, "-c", PROGRAM, memory, where],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )

    assert ended.returncode == status, ended.stderr
    assert ("node.out_of_memory" if status else "MemoryError") in ended.stderr


@pytest.mark.slow
def test_a_parse_that_fails_while_memory_is_short_is_no_verdict_on_the_operation():
    """Older versions of protobuf do not tell the two apart, and replicas must not differ."""
    program = """
import resource
from holdfast_node.cache.encoding.operations import decode_operation
data = b"\\xff" * (1 << 20)
resource.setrlimit(resource.RLIMIT_DATA, (1 << 20,) * 2)
try:
    decode_operation(data)
except MemoryError:
    pass
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


@pytest.mark.parametrize(
    ("used_mib", "nodes", "setting_mib", "expected_mib"),
    [(400, 3, 0, 2000), (1100, 1, 0, 1300), (1400, 3, 0, 600), (400, 1, 500, 500), (2300, 1, 0, 256)],
)
def test_a_node_may_use_what_it_has_and_its_share_of_what_is_free(
    tmp_path, used_mib, nodes, setting_mib, expected_mib
):
    """It has 400 MiB in a control group of 2000. Other processes cannot press its limit to nothing."""
    files = {
        "proc/self/cgroup": "0::/unit",
        "proc/self/statm": f"0 {(400 << 20) // mmap.PAGESIZE} 0",
        "proc/self/status": f"VmRSS: {400 << 10} kB",
        f"{V2}/unit/memory.stat": f"anon {used_mib << 20}",
        f"{V2}/unit/memory.max": 2000 << 20,
    }
    write(tmp_path, files)

    assert own_limit(tmp_path, setting_mib << 20, nodes, 256 << 20) == (400 << 20, expected_mib << 20)
