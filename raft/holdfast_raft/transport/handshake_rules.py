"""The decisions of the handshake: which peer is accepted, and when to dial again. Needs no socket.

The node with the lower id dials both lanes, and sends the same epoch on each. An epoch is a number from the
wall clock that orders its attempts. The link is open once the acceptor has both lanes and has answered. A
newer epoch ends the open link. An older one is refused, and the refusal contains the newest epoch, so that a
node whose clock was set back can retry with a higher one.

Two nodes with the same cluster name belong to different clusters if either remembers a different data
directory for the other's id, or if they have never met and their clusters have different incarnations. Once
they have met, a new incarnation does not separate them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Protocol

from holdfast_raft.platform.clock import Clock
from holdfast_raft.transport.handshake_codec import Goodbye, Hello
from holdfast_raft.transport.stream import Resolver, unresolved
from holdfast_raft.transport.tls import Certificate, PeerTls

log = logging.getLogger(__name__)

HANDSHAKE_SECONDS = 3.0
"""Time limit for connecting and for both hellos. The lookup of a name comes before it."""

BACKOFF_SECONDS_MIN = 0.05
BACKOFF_SECONDS_MAX = 1.0
"""The longest pause between connection attempts.

The pause doubles from the minimum to this maximum, and is multiplied by 0.5 to 1. After a refusal it is at
least the maximum.
"""

STEADY_SECONDS = 2.0
"""How long a connection must last to reset the backoff to its minimum."""

REFUSALS_MAX = 256
REFUSAL_CHARS_MAX = 300
"""Limits for the refusals that are remembered, because unknown senders can cause many and long ones."""

EPOCH_MAX = 1 << 63
"""The lowest epoch that is refused as out of range.

No clock gives such an epoch. If it were accepted, its sender could never connect again.
"""

UNKNOWN_LEVEL = "does not know the cluster's feature level"
"""Part of the refusal of a program that is too old. Keep the wording, because level_query.py reads it."""

_NO_PEER = "unless it is just joining, it was removed, and can only join again with an empty data directory"
_OTHER_DISK = "if its data directory was lost, start it with `seeds` and an empty one"
_OTHER_CLUSTER = "correct the addresses of the nodes, or `cluster_id`"


class RefusedError(Exception):
    """The other side has the wrong identity, or refuses this node."""


class KnownNodes(Protocol):
    """The incarnations of the nodes in the cluster; kept in the data directory."""

    @property
    def active_level(self) -> int:
        """The cluster's active feature level, as far as this node knows."""
        ...

    @property
    def program_level_min(self) -> int:
        """The feature level that the program of every peer must know. It is `active_level` or more."""
        ...

    @property
    def cluster_incarnation(self) -> int:
        """The cluster's incarnation, or 0 if it is not known yet."""
        ...

    def admit(self, node: int, incarnation: int) -> bool:
        """Returns whether a node with this incarnation belongs to the cluster."""
        ...

    def incarnation_of(self, node: int) -> int:
        """Returns the incarnation under which this node met the peer, or 0 if they have not met."""
        ...


class HandshakeRules:
    """Decides whether to accept a peer, and logs refusals."""

    def __init__(
        self,
        hello: Hello,
        peers: Mapping[int, str],
        known: KnownNodes,
        clock: Clock,
        tls: PeerTls | None = None,
        met_other_cluster: Callable[[str, int, int], None] = lambda *_: None,
        resolve: Resolver = unresolved,
        left_out: Callable[[int], None] = lambda _: None,
    ) -> None:
        """Creates the rules for the node that `hello` describes.

        `peers` maps node ids to addresses, and may change later. `met_other_cluster` and `left_out` are the
        methods of `tcp.PeerListener`.
        """
        self._met_other_cluster = met_other_cluster
        self._left_out = left_out
        self.hello = hello
        self.tls = tls
        self.resolve = resolve
        self._peers = peers
        self._known = known
        self._clock = clock
        self.strangers: dict[int, str] = {}
        """Addresses of nodes of this cluster that were refused as unknown. They may have joined since."""
        self._refusals: dict[str, str] = {}

    def greeting(self, epoch: int, peer: int = 0) -> Hello:
        """Returns the hello to send to `peer` now."""
        return self.hello._replace(
            epoch=epoch,
            met=self._known.incarnation_of(peer),
            met_node=peer,
            cluster_incarnation=self._known.cluster_incarnation,
        )

    def certificate_objection(self, certificate: Certificate | None, hello: Hello) -> str:
        """Returns why the certificate does not identify the hello's sender, or '' if it does.

        Call this before `objection`, which stores what it reads. `certificate` is None for a plaintext stream
        that this node permits.
        """
        return "" if self.tls is None or certificate is None else self.tls.objection(certificate, hello)

    def objection(self, hello: Hello) -> str:
        """Returns why the sender of this hello is refused, or '' if it is accepted."""
        if hello.cluster_id != self.hello.cluster_id:
            return (
                f"node {hello.node} is of cluster {hello.cluster_id!r}, not of {self.hello.cluster_id!r}: "
                + _OTHER_CLUSTER
            )
        if proof := self.proof_of_other_cluster(hello):
            self.report_other_cluster(hello)
            return proof
        if hello.node not in self._peers:
            if len(self.strangers) < REFUSALS_MAX and 0 < len(hello.address) < REFUSAL_CHARS_MAX:
                self.strangers[hello.node] = hello.address
            return f"node {hello.node} is not a peer of node {self.hello.node}: {_NO_PEER}"
        if hello.program_level < self._known.program_level_min:
            return self._too_old(hello)
        if not self._known.admit(hello.node, hello.incarnation):
            return f"node {self.hello.node} cannot store the identity of node {hello.node}: see its log"
        return ""

    def _too_old(self, hello: Hello) -> str:
        own, level = self.hello, self._known.active_level
        peer = f"node {hello.node} runs version {hello.version!r}"
        remedy = f"install version {own.version} on node {hello.node}"
        if not self._known.cluster_incarnation:  # its level is only a guess, which a query must not learn
            return f"{peer}, and node {own.node} is new and starts a cluster that needs a later one: {remedy}"
        if level < self._known.program_level_min:
            return f"{peer}, and node {own.node} is migrating its data: if that lasts, {remedy}"
        return f"{peer}, which {UNKNOWN_LEVEL} {level}: {remedy}"

    def proof_of_other_cluster(self, hello: Hello) -> str:
        """Returns the evidence that the sender belongs to another cluster of this name, or ''."""
        own, met = self.hello, self._known.incarnation_of(hello.node)
        if hello.cluster_id != own.cluster_id:
            return ""
        if met not in (0, hello.incarnation):
            return f"incarnation {hello.incarnation:016x} of node {hello.node} is not admitted: {_OTHER_DISK}"
        if hello.met_node == own.node and hello.met not in (0, own.incarnation):
            return f"node {hello.node} has met another data directory as node {own.node}"
        ours, theirs = self._known.cluster_incarnation, hello.cluster_incarnation
        if not met and ours and theirs not in (0, ours):
            return f"node {hello.node} is of cluster incarnation {theirs}, node {own.node} of {ours}"
        return ""

    def report_other_cluster(self, hello: Hello) -> None:
        """Reports that the sender belongs to another cluster of this name."""
        self._met_other_cluster(hello.address or hello.http, hello.boot, 0)

    def handle_refusal(self, goodbye: Goodbye, address: str) -> None:
        """Notifies the node if a peer's refusal shows that it was removed or has met another cluster."""
        if goodbye.epoch_without:
            self._left_out(goodbye.epoch_without)
        if goodbye.other_cluster:
            is_peer = address in self._peers.values()  # otherwise each side has removed the other
            self._met_other_cluster(goodbye.other_cluster, 0, goodbye.recovered_as * is_peer)

    def is_unknown_acquaintance(self, hello: Hello) -> bool:
        """Returns whether the sender is not a known peer, yet has met this node's current incarnation."""
        is_unknown = hello.cluster_id == self.hello.cluster_id and hello.node not in self._peers
        return is_unknown and hello.met == self.hello.incarnation

    def log_refusal(self, peer: str, why: str) -> None:
        """Logs a refused handshake, unless the peer's previous refusal had the same reason."""
        why = why[:REFUSAL_CHARS_MAX]
        if self._refusals.get(peer) != why:
            if len(self._refusals) >= REFUSALS_MAX:
                self._refusals.pop(next(iter(self._refusals)))
            self._refusals[peer] = why
            log.warning("peer.refused %s: %s", peer, why)

    def forget_refusal(self, peer: str) -> None:
        """Forgets the last refusal after a successful handshake, so that the next one is logged."""
        self._refusals.pop(peer, None)

    def next_epoch(self, last: int) -> int:
        """Returns a connection epoch above `last` and above those of this node's earlier processes."""
        return max(last + 1, self._clock.wall_ms() << 20)


class Backoff:
    """The pauses between attempts to connect."""

    def __init__(self) -> None:
        self._ceiling = BACKOFF_SECONDS_MIN

    def pause(self, connected_seconds: float, *, refused: bool, jitter: float) -> float:
        """Returns the seconds to wait after an attempt whose link lasted `connected_seconds`.

        `jitter` is a random number from 0 to 1.
        """
        if connected_seconds >= STEADY_SECONDS:
            self._ceiling = BACKOFF_SECONDS_MIN
        seconds = self._ceiling * (0.5 + jitter / 2)
        self._ceiling = min(self._ceiling * 2, BACKOFF_SECONDS_MAX)
        return max(seconds, BACKOFF_SECONDS_MAX) if refused else seconds
