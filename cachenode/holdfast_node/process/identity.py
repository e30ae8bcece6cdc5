"""Decides from what peers report whether this process may go on acting as its node.

It may not if another process has its identity, if its data directory is an older copy, if it was removed or
given up in a recovery, or if it would bootstrap a second cluster.

Invariant: no report of a peer replaces an earlier reason to stop, or stores anything after it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from holdfast_raft.transport.handshake_codec import Hello

from holdfast_node.config import Config
from holdfast_node.monitoring.other_cluster import OtherCluster
from holdfast_node.node import outdated_copy, removal
from holdfast_node.node.data_directory import (
    ClusterExistsError,
    DataDirectory,
    DirectoryRefusedError,
    OutdatedError,
    SecondProcessError,
)
from holdfast_node.node.node import NodeCore
from holdfast_node.recovery.survivor import Survivor


class IdentityRules:
    """The transport's `PeerListener`. Call `connect` before the transport starts.

    Attributes:
        displaced: why this process must stop; None while it may run.
    """

    def __init__(
        self,
        config: Config,
        directory: DataDirectory,
        stopping: asyncio.Event,
        peer_moved: Callable[[int, str, str], None],
    ) -> None:
        """stopping: is set together with `displaced`. peer_moved: receives the addresses of peers."""
        self.displaced: DirectoryRefusedError | None = None
        self._config = config
        self._directory = directory
        self._stopping = stopping
        self._peer_moved = peer_moved

    def connect(self, core: NodeCore, survivor: Survivor, other_cluster: OtherCluster) -> None:
        """Adds the parts that are built on the transport, and so do not exist before it."""
        self._core = core
        self._survivor = survivor
        self._other_cluster = other_cluster

    def displace(self, why: DirectoryRefusedError) -> None:
        """Stops this process."""
        self.displaced = why
        self._stopping.set()

    def peer_moved(self, node: int, address: str, peer_address: str) -> None:
        self._peer_moved(node, address, peer_address)

    def identity_taken(self, why: str) -> None:
        """Stops this process, because another one keeps the node's identity."""
        if self.displaced is None:
            self.displace(SecondProcessError(why, self._config.advertise, self._config.data_dir))

    def met_unknown_node(self, node: int, address: str) -> None:
        """Stops this process if the cluster has assigned ids that it does not know: its data is outdated."""

        def stop() -> None:
            if self.displaced is None:
                self.displace(OutdatedError(node, address, self._config.data_dir))

        outdated_copy.check(self._core.placement, node, stop)

    def recovered_without(self, node: int) -> int:
        recovery = self._survivor.latest()
        return recovery.incarnation if node in recovery.lost else 0

    def epoch_without(self, hello: Hello) -> int:
        return removal.epoch_without(hello, self._core.metadata, self._directory)

    def left_out(self, epoch: int) -> None:
        """Stops this node for good if it was removed."""
        if self.displaced is None and removal.is_proven(self._config.node, self._core.metadata, epoch):
            self.displace(self._directory.mark_removed())

    def met_other_cluster(self, address: str, boot: int, recovered_as: int) -> None:
        """Stops this process if it would bootstrap a second cluster or was given up. Otherwise reports it."""
        is_blank = self._directory.is_blank
        own_incarnation = max(self._directory.cluster_incarnation, self._survivor.latest().incarnation)
        was_given_up = recovered_as > own_incarnation
        if not (is_blank or was_given_up):
            self._other_cluster.met(address, boot)
        elif self.displaced is None and is_blank:
            self.displace(ClusterExistsError(address, self._directory))
        elif self.displaced is None:
            self.displace(self._survivor.give_up(recovered_as))
