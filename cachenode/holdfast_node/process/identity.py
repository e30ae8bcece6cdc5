"""Introduces this process to its peers, and decides whether it may keep acting as its node.

It may not if another process has its identity, if its data directory is an older copy, if it was removed or
given up in a recovery, if it would bootstrap a second cluster, or if it takes plaintext while access control
is on.

Invariant: no report of a peer replaces an earlier reason to stop, or stores anything after it.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

from holdfast._shared import system
from holdfast._shared.distribution import installed_version
from holdfast_raft.transport.handshake_codec import Hello

from holdfast_node.access.authorizer import Authorizer
from holdfast_node.config import Config, peer_address
from holdfast_node.feature_levels import LEVEL_MAX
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


def own_hello(config: Config, directory: DataDirectory, wall_ms: int, call_proof: bytes) -> Hello:
    """Builds the hello with which this process, started at `wall_ms`, introduces itself to peers."""
    return Hello(
        cluster_id=config.cluster_id,
        node=config.node,
        incarnation=directory.identity.incarnation,
        http=config.advertised_http,
        version=installed_version(),
        pid=system.process_id(),
        zone=config.zone,
        boot=wall_ms << 20 | random.getrandbits(20),
        address=config.advertise,
        peer_address=peer_address(config.advertise, config.advertised_peer_port),
        program_level=LEVEL_MAX,
        tls=config.tls_mode,
        call_proof=call_proof,
        insecure=bool(config.exposed()),
        admits_strangers=config.allows_remote_without_certificate,
    )


class IdentityRules:
    """Stops this process when a peer shows that it must no longer act as its node.

    This is the transport's `PeerListener`. Call `connect` before the transport starts.

    Attributes:
        displaced: Why this process must stop, or None while it may run.
    """

    def __init__(
        self,
        config: Config,
        directory: DataDirectory,
        stopping: asyncio.Event,
        peer_moved: Callable[[int, str, str], None],
    ) -> None:
        """Creates the listener.

        `stopping` is set together with `displaced`, and `peer_moved` receives the new addresses of peers.
        """
        self.displaced: DirectoryRefusedError | None = None
        self._config = config
        self._directory = directory
        self._stopping = stopping
        self._peer_moved = peer_moved

    def connect(self, core: NodeCore, survivor: Survivor, other_cluster: OtherCluster) -> None:
        """Supplies the components that depend on the transport, and so are created after this listener."""
        self._core = core
        self._survivor = survivor
        self._other_cluster = other_cluster

    def displace(self, why: DirectoryRefusedError) -> None:
        """Records why this process may no longer act as its node, and starts its shutdown."""
        self.displaced = why
        self._stopping.set()

    def check_tls(self, authorizer: Authorizer) -> None:
        """Stops this process if access control is on and the node does not require TLS.

        Anybody could otherwise pose as a node.
        """
        if authorizer.enabled and self._config.tls_mode != "require":
            refusal = DirectoryRefusedError(
                'the cluster has access control enabled, which needs TLS with tls.mode "require" on every'
                " node: set that mode, or run `holdfast auth disable` while this node still runs with it"
            )
            self.displace(refusal)

    def peer_moved(self, node: int, address: str, peer_address: str) -> None:
        self._peer_moved(node, address, peer_address)

    def identity_taken(self, why: str) -> None:
        """Stops this process, because another one keeps the node's identity."""
        if self.displaced is None:
            self.displace(SecondProcessError(why, self._config.advertise, self._config.data_dir))

    def met_unknown_node(self, node: int, address: str) -> None:
        """Stops this process if a peer's unknown id proves that our data directory is an outdated copy."""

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
        """Stops this node for good if its absence from the member list of `epoch` proves its removal."""
        if self.displaced is None and removal.is_proven(self._config.node, self._core.metadata, epoch):
            self.displace(self._directory.mark_removed())

    def met_other_cluster(self, address: str, boot: int, recovered_as: int) -> None:
        """Handles contact with a node of another cluster that has the same name.

        This process stops if it would bootstrap a second cluster, or if a recovery has excluded its node.
        Otherwise the contact is recorded for a warning.
        """
        is_blank = self._directory.is_blank
        own_incarnation = max(self._directory.cluster_incarnation, self._survivor.latest().incarnation)
        was_given_up = recovered_as > own_incarnation
        if not (is_blank or was_given_up):
            self._other_cluster.met(address, boot)
        elif self.displaced is None and is_blank:
            self.displace(ClusterExistsError(address, self._directory))
        elif self.displaced is None:
            self.displace(self._survivor.give_up(recovered_as))
