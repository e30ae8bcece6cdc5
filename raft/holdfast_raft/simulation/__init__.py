"""Runs whole nodes in one process, under a virtual clock and with random numbers from one seed.

Nodes run the real driver, groups and WAL. Everything that a driver touches outside its own code is simulated,
so the same seed gives the same run.

- world.py: time advances only from event to event. A node can be paused, as by SIGSTOP, or ended in the
  middle of an event. A job of the WAL or file thread takes a random time, and its `done` is an event.
- network.py: connections that are slow, stall, break and come back.
- disk.py: synced data survives. A power loss decides at random what happens to the rest.
"""

from __future__ import annotations

from holdfast_raft.simulation.disk import SimDisk, SimOpenFile
from holdfast_raft.simulation.network import SimNetwork, SimTransport
from holdfast_raft.simulation.world import (
    QUICK,
    MachineGone,
    SimClock,
    SimRunner,
    Span,
    World,
    usual_seconds,
)

__all__ = [
    "QUICK",
    "MachineGone",
    "SimClock",
    "SimDisk",
    "SimNetwork",
    "SimOpenFile",
    "SimRunner",
    "SimTransport",
    "Span",
    "World",
    "usual_seconds",
]
