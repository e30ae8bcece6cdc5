"""Remembers which cluster answers at each address, so that the session can apply `_shared/following.py`.

See docs/internals/clients.md#cluster-identity.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from google.protobuf.message import DecodeError
from grpc import StatusCode

from holdfast._session.streams.stream_pool import StreamPool
from holdfast._shared.following import Origin, cluster_to_follow
from holdfast._shared.link.link import within_running_time
from holdfast._shared.network.channel_pool import BytesStream
from holdfast._shared.network.direct import EOF
from holdfast._shared.network.transport_error import TransportError
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.token import Token, other_origin


def origin_of(welcome: Any) -> Origin:
    """Returns the cluster that a welcome names."""
    return Origin(welcome.cluster_id, welcome.incarnation)


def token_mismatch(token: Token, origin: Origin, address: str) -> HoldfastError | None:
    """Returns an error if the node and the token belong to different clusters, or else None."""
    if token.cluster_id and token.cluster_id != origin.cluster_id:
        message = (
            f"the node at {address} belongs to cluster {origin.cluster_id!r},"
            f" but the session's token to cluster {token.cluster_id!r}"
        )
        return error(Reason.BAD_TOKEN, message)
    if other := other_origin(token.cluster_id, token.incarnation, *origin):
        return error(Reason.BAD_TOKEN, f"the session's token is from {other}")
    return None


async def check_peer(
    stream: BytesStream, hello: bytes, own: Origin, address: str, streams: StreamPool
) -> None:
    """Sends a hello, and raises TransportError unless a node of the session's cluster answers it."""
    await stream.write(hello)
    try:
        first = await within_running_time(streams.welcome_s(address), stream.read())
        peer_origin = None if first is EOF else origin_of(wire.StreamResponse.FromString(first).welcome)
    except TimeoutError:
        streams.record_missed_welcome(address)
        raise TransportError(StatusCode.UNAVAILABLE, "no welcome in time") from None
    except DecodeError:
        peer_origin = None
    if peer_origin != own:
        why = (
            f"the node there belongs to {peer_origin}, not to {own}"
            if peer_origin
            else "it has sent no welcome"
        )
        raise TransportError(StatusCode.UNAVAILABLE, why)


class ClusterIdentity:
    """Remembers which cluster answered the latest connection attempt at each address.

    In all methods, `learned` holds the addresses from the shard map.
    """

    def __init__(self) -> None:
        self.endpoints: Sequence[str] = ()
        self._origins: dict[str, Origin | None] = {}  # None means that the attempt failed
        self._served: set[str] = set()  # the addresses that have ever led to the session's cluster
        self._rejecting: set[str] = set()
        self._lost_at = 0.0

    def record_welcome(self, address: str, origin: Origin, *, is_own: bool) -> None:
        self._origins[address] = origin
        self._rejecting.discard(address)
        if is_own:
            self._served.add(address)
        else:
            self._served.discard(address)

    def record_failure(self, address: str, *, was_rejected: bool) -> None:
        self._origins[address] = None
        self._rejecting.discard(address)
        if was_rejected:
            self._rejecting.add(address)

    def record_loss(self, now: float) -> None:
        """Records the end of a connection that was in use.

        Nothing dials a failed node while no call needs it, so such a node may be back and counts as untried.
        """
        self._lost_at = now
        for address in self._served:
            self._origins.pop(address, None)

    def forget(self) -> None:
        """Forgets what was learned about all addresses, because the session has moved to another cluster."""
        self._origins.clear()
        self._served.clear()
        self._rejecting.clear()

    def is_own(self, address: str, own: Origin) -> bool:
        """Returns whether the address leads to the session's cluster, or has not been tried yet."""
        return self._origins.get(address, own) == own

    def is_behind_proxy(self, learned: Collection[str]) -> bool:
        """Returns whether none of the endpoints is a node's own address."""
        return bool(self.endpoints) and set(self.endpoints).isdisjoint(learned)

    def trusts_rejection(self, address: str) -> bool:
        """Returns whether a rejection of credentials can be attributed to the session's cluster.

        A rejection names no cluster, and a node at a learned address could belong to any cluster.
        """
        return address in self._served or not self._rejecting.isdisjoint(self.endpoints)

    def addresses_to_check(self, own: Origin, learned: Collection[str]) -> list[str]:
        """Returns the addresses to dial to find out whether the endpoints now lead to another cluster."""
        if any(self._origins.get(address) not in (own, None) for address in self.endpoints):
            return [*self.endpoints, *learned]
        unknown = [each for each in self.endpoints if each not in learned and each not in self._served]
        return unknown if 2 * len(unknown) > len(self.endpoints) else []

    def replacement(
        self, own: Origin, learned: Collection[str], now: float, *, is_connected: bool
    ) -> Origin | None:
        """Returns the cluster that has replaced the session's, if there is one."""
        return cluster_to_follow(
            own,
            [self._origins.get(address, own) for address in dict.fromkeys(self.endpoints)],
            [self._origins.get(address, own) for address in learned],
            silent_s=0.0 if is_connected else now - self._lost_at,
        )
