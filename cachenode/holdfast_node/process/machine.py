"""What a node uses of its machine, apart from its disk, its event loop and `holdfast._shared.system`."""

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
from holdfast_node.process.systemd import Reporter

Chores = list[Coroutine[Any, Any, None]]


def _chores_of_a_process(data_dir: Path) -> Chores:
    return [heap_trim.trim_heap(), YoungGarbage(system.thread_cpu).run(), disk_watch.watch_loop(data_dir)]


@dataclass(frozen=True)
class Machine:
    """The defaults are the real machine. A cluster in virtual time (docs/testing.md) replaces all of them.

    Attributes:
        root: the folder with `proc` and `sys`, which tell how much memory and CPU time is left.
        new_thread: starts a thread for blocking jobs.
        channels: makes the gRPC channel to another node.
        chores: given the data directory, returns the tasks that look after the real process.
        reporter: tells systemd how far the start has come.
    """

    root: Path = Path("/")
    new_thread: NewThread = SystemThread
    channels: ChannelFactory = GrpcioChannel
    chores: Callable[[Path], Chores] = _chores_of_a_process
    reporter: Reporter = field(default_factory=Reporter)

    def forwarder(self, tls: NodeCertificates | None) -> Forwarder:
        """The channels of a node with these certificates."""
        return Forwarder(tls.credentials if tls is not None and tls.dials_tls else None, self.channels)
