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
    """The driver, as the transport uses it. All calls are made on the loop thread."""

    def connected(self, peer: int) -> None:
        """Both lanes to `peer` are open. No message from it was delivered before this call."""
        ...

    def disconnected(self, peer: int, closed_by_peer: bool) -> None:
        """The connection has ended. closed_by_peer: the peer's process died or shut down."""
        ...

    def received(self, peer: int, message: PeerMessage) -> None:
        """Takes a message. It may send messages."""
        ...


class Transport(Protocol):
    """Carries messages to the other nodes."""

    def attach(self, receiver: Receiver) -> None:
        """Sets the receiver. Call it once, before the transport starts."""
        ...

    def is_connected(self, peer: int) -> bool: ...

    def send(self, peer: int, message: PeerMessage, *, bulk: bool = False) -> bool:
        """Queues a message until `flush`. False: the peer is not connected, and nothing was queued."""
        ...

    def flush(self) -> None:
        """Sends everything queued since the last flush, as one envelope for each peer and lane."""
        ...

    def send_round(self, peer: int, message: ReadRound | ReadRoundReply) -> None:
        """As `send` and `flush`. It costs less if nothing is queued, and reads are waiting."""
        ...

    def queued_bytes(self, peer: int) -> int:
        """Bytes on the bulk lane to `peer` that the network has not accepted yet. Used for flow control."""
        ...
