"""The machine facilities that a node uses, besides its disk, event loop and `holdfast._shared.system`."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from holdfast._shared import system
from holdfast._shared.network.channel_pool import ChannelFactory
from holdfast_raft.platform.job_thread import NewThread, SystemThread

from holdfast_node.monitoring import disk_watch, heap_trim
from holdfast_node.monitoring.young_garbage import YoungGarbage
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.grpcio_channels import GrpcioChannel
from holdfast_node.process.background import watch_threads
from holdfast_node.process.systemd import Reporter

Chores = list[Coroutine[Any, Any, None]]


def _chores_of_a_process(data_dir: Path) -> Chores:
    watches = [disk_watch.watch_loop(data_dir), watch_threads()]
    return [heap_trim.trim_heap(), YoungGarbage(system.thread_cpu).run(), *watches]


@dataclass(frozen=True)
class Machine:
    """The machine facilities that a node uses.

    The defaults are the real ones. A cluster in virtual time (docs/internals/testing.md) replaces all of
    them.

    Attributes:
        root: The folder that contains `proc` and `sys`, which show how much memory and CPU time is left.
        new_thread: Starts a thread for blocking jobs.
        channels: Creates the gRPC channel to another node.
        chores: Given the data directory, returns the housekeeping tasks of the real process.
        reporter: Reports the progress of the start to systemd.
    """

    root: Path = Path("/")
    new_thread: NewThread = SystemThread
    channels: ChannelFactory = GrpcioChannel
    chores: Callable[[Path], Chores] = _chores_of_a_process
    reporter: Reporter = field(default_factory=Reporter)

    def forwarder(self, tls: NodeCertificates | None) -> Forwarder:
        """Creates the channel pool for a node with these certificates."""
        return Forwarder(tls.credentials if tls is not None and tls.dials_tls else None, self.channels)
