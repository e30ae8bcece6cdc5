"""CPU time of other processes."""

from __future__ import annotations

import os
import sys

import pytest

from bench import processes

pytestmark = pytest.mark.extended


def test_cpu_time_is_that_of_the_whole_process():
    """It has all threads, and equals what the kernel reports when the process ends."""
    work = "import threading; threading.Thread(target=sum, args=[range(5_000_000)]).start()"
    pid = os.posix_spawn(sys.executable, [sys.executable, "-c", work], os.environ)
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)

    seconds = processes.cpu_seconds(pid)

    _, _, usage = os.wait4(pid, 0)
    assert seconds == pytest.approx(usage.ru_utime + usage.ru_stime, rel=0.1)


def test_this_process_can_be_measured():
    """The kernel's files have the expected format."""
    meter = processes.CpuMeter({"me": os.getpid()})

    assert meter.seconds()["me"] >= 0
    assert processes.cpu_seconds(os.getpid()) <= processes.cpu_seconds_with_children(os.getpid())
    assert processes.peak_rss_bytes(os.getpid()) >= processes.rss_bytes(os.getpid()) // 2 > 0
