"""The interface between the driver and the transport that carries its messages.

For each lane between two nodes, a transport guarantees:
- Messages arrive in order, and none arrives twice.
- Once a newer connection delivers messages, an older one delivers none.
- If a message is lost (full queue, broken stream), the connection ends. Both sides get `disconnected`, and
  all queued messages are dropped. A message in the middle is never missing.
- The sender's identity comes from the handshake (cluster, node, incarnation), never from a message.
- An exception in the receiver does not end the connection.

There is no order between the two lanes.
"""

from __future__ import annotations

from typing import Protocol

from holdfast_raft.transport.messages import PeerMessage, ReadRound, ReadRoundReply


class Receiver(Protocol):
    """The callbacks by which a transport reports messages and link changes, on the loop thread.

    The driver implements them.
    """

    def connected(self, peer: int) -> None:
        """Handles a new link to `peer`. Both lanes are open, and no message has been delivered yet."""
        ...

    def disconnected(self, peer: int, closed_by_peer: bool) -> None:
        """Handles the end of a link. `closed_by_peer` means that the peer's process died or shut down."""
        ...

    def received(self, peer: int, message: PeerMessage) -> None:
        """Handles a message, and may send messages itself."""
        ...


class Transport(Protocol):
    """Carries messages to the other nodes."""

    def attach(self, receiver: Receiver) -> None:
        """Sets the receiver of messages and link events. Call it once, before the transport starts."""
        ...

    def is_connected(self, peer: int) -> bool: ...

    def send(self, peer: int, message: PeerMessage, *, bulk: bool = False) -> bool:
        """Queues a message until `flush`. Returns False and queues nothing if the peer is not connected."""
        ...

    def flush(self) -> None:
        """Sends everything queued since the last flush, as one envelope for each peer and lane."""
        ...

    def send_round(self, peer: int, message: ReadRound | ReadRoundReply) -> None:
        """Sends a read round or its reply immediately, because reads are waiting for it.

        This is equivalent to `send` and `flush`, but cheaper if nothing is queued.
        """
        ...

    def queued_bytes(self, peer: int) -> int:
        """Returns the bulk bytes for `peer` that the network has not accepted yet, for flow control."""
        ...
