"""The local clock that group clocks are compared with."""

import runpy
import sys
from types import SimpleNamespace

import pytest
from holdfast._shared import system


def test_elapsed_time_plus_its_offset_is_the_wall_clock(monkeypatch):
    """The clock that group clocks are compared with."""
    readings = [system.elapsed_ms() for _ in range(3)]
    assert readings == sorted(readings)

    monkeypatch.setattr("holdfast._shared.system.elapsed_ms", lambda: 250.0)
    monkeypatch.setattr(system, "wall", lambda: 4.0)
    assert system.wall_ahead_ms() == 3_750


AWAKE, ALL = 1.0, 60.0  # seconds, without and with a sleep
CLOCKS = {
    "linux": {"CLOCK_MONOTONIC": AWAKE, "CLOCK_MONOTONIC_RAW": AWAKE, "CLOCK_BOOTTIME": ALL},
    "darwin": {"CLOCK_UPTIME_RAW": AWAKE, "CLOCK_MONOTONIC_RAW": ALL},
    "win32": {},
}


@pytest.mark.parametrize("platform", CLOCKS)
def test_the_clock_runs_while_the_machine_sleeps(monkeypatch, platform):
    """Or a lease that has expired would be held, and a near cache would serve old values."""
    time = SimpleNamespace(**CLOCKS[platform], perf_counter=lambda: ALL if platform == "win32" else AWAKE)
    time.monotonic = time.time = time.process_time = time.thread_time = lambda: AWAKE
    if CLOCKS[platform]:
        time.clock_gettime = float
    with monkeypatch.context() as other:
        other.setattr(sys, "platform", platform)
        other.setitem(sys.modules, "time", time)
        elapsed_s = runpy.run_path(system.__file__)["elapsed"]

    assert elapsed_s() == ALL
