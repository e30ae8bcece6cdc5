"""The spare CPU of a process, from files like those of Linux."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from holdfast_node.monitoring.spare_cpu import SpareCpu

from tests.unit.holdfast_node.monitoring.kernel_files import write


def stat(*idle_s: float) -> dict[str, object]:
    """Half of each idle time is spent waiting for a disk."""
    ticks = [round(seconds * os.sysconf("SC_CLK_TCK") / 2) for seconds in idle_s]
    rows = [f"cpu{number} 7 0 7 {each} {each} 0 0 9 0 0" for number, each in enumerate(ticks)]
    return {"proc/stat": "\n".join(["cpu  1 1 1 999 999 0 0 0 0 0", *rows, "intr 5"])}


def spare(root: Path, first: dict[str, object], later: dict[str, object], cpus=(0, 1)) -> int | None:
    """Over two seconds in which CPU 0 was idle and CPU 1 half idle."""
    meter = SpareCpu(root, cpus)
    write(root, stat(10, 10) | first)
    assert meter.percent(100.0) is None
    write(root, stat(12, 11) | later)
    return meter.percent(102.0)


@pytest.mark.parametrize(("cpus", "percent"), [((0, 1), 150), ((1,), 50)])
def test_the_idle_time_of_the_allowed_cpus_is_spare(tmp_path, cpus, percent):
    """A process that is pinned gains nothing from other CPUs."""
    assert spare(tmp_path, {}, {}, cpus) == percent


@pytest.mark.parametrize(("quota", "percent"), [("max", 150), (800_000, 150), (100_000, 25), (50_000, 0)])
def test_the_quota_of_a_parent_cgroup_limits_spare_cpu(tmp_path, quota, percent):
    """For example, a pod's quota limits its containers."""
    pod = "sys/fs/cgroup/pod"
    first = {
        "proc/self/cgroup": "0::/pod/node", f"{pod}/node/cpu.max": "max 100000",
        f"{pod}/cpu.max": f"{quota} 100000", f"{pod}/cpu.stat": "usage_usec 0\nuser_usec 0",
    }  # fmt: skip

    assert spare(tmp_path, first, {f"{pod}/cpu.stat": "usage_usec 1500000"}) == percent


@pytest.mark.parametrize(("quota", "percent"), [(-1, 150), (100_000, 25)])
def test_a_container_with_version_1_finds_its_quota_at_the_root(tmp_path, quota, percent):
    """Its group has the name that the host uses, but is mounted as the root."""
    usage = "sys/fs/cgroup/cpuacct/cpuacct.usage"
    first = {
        "proc/self/cgroup": "3:cpuset:/x\n2:cpu,cpuacct:/docker/abc\n0::/", usage: 0,
        "sys/fs/cgroup/cpu/cpu.cfs_quota_us": quota, "sys/fs/cgroup/cpu/cpu.cfs_period_us": 100_000,
    }  # fmt: skip

    assert spare(tmp_path, first, {usage: 1_500_000_000}) == percent


@pytest.mark.parametrize(
    "later", [{"proc/stat": "cpu0 1"}, {"sys/fs/cgroup/cpu.max": "?"}, {"sys/fs/cgroup/cpu.max": "2 1"}]
)
def test_it_is_unknown_if_a_file_is_unreadable_or_a_limit_changed(tmp_path, later):
    """The node continues to report."""
    first = {
        "proc/self/cgroup": "0::/", "sys/fs/cgroup/cpu.max": "1 1", "sys/fs/cgroup/cpu.stat": "usage_usec 0",
    }  # fmt: skip

    assert spare(tmp_path, first, later) is None


def test_spare_cpu_is_known_on_this_system():
    """Reads the real files of Linux, so the value itself is not asserted."""
    meter = SpareCpu()
    meter.percent(1.0)

    assert meter.percent(2.0) is not None
