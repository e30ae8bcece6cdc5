"""The local clock that group clocks are compared with."""

import runpy
import sys
from types import SimpleNamespace

import pytest
from holdfast._process import elapsed


def test_elapsed_time_plus_its_offset_is_the_wall_clock(monkeypatch):
    """The clock that group clocks are compared with."""
    readings = [elapsed.elapsed_ms() for _ in range(3)]
    assert readings == sorted(readings)

    monkeypatch.setattr("holdfast._process.elapsed.elapsed_ms", lambda: 250.0)
    monkeypatch.setattr("holdfast._process.elapsed.time.time", lambda: 4.0)
    assert elapsed.wall_ahead_ms() == 3_750


AWAKE, ALL = 1.0, 60.0  # seconds, without and with a sleep
CLOCKS = {
    "linux": {"CLOCK_MONOTONIC": AWAKE, "CLOCK_MONOTONIC_RAW": AWAKE, "CLOCK_BOOTTIME": ALL},
    "darwin": {"CLOCK_UPTIME_RAW": AWAKE, "CLOCK_MONOTONIC_RAW": ALL},
    "win32": {},
}


@pytest.mark.parametrize("system", CLOCKS)
def test_the_clock_runs_while_the_machine_sleeps(monkeypatch, system):
    """Or a lease that has expired would be held, and a near cache would serve old values."""
    time = SimpleNamespace(
        **CLOCKS[system], monotonic=lambda: AWAKE, perf_counter=lambda: ALL if system == "win32" else AWAKE
    )
    if CLOCKS[system]:
        time.clock_gettime = float
    with monkeypatch.context() as other:
        other.setattr(sys, "platform", system)
        other.setitem(sys.modules, "time", time)
        elapsed_ms = runpy.run_path(elapsed.__file__)["elapsed_ms"]

    assert elapsed_ms() == 1000 * ALL
