"""Converts the first and the last message of a connection to bytes and back.

Each side starts each lane with a Hello. A Goodbye ends a connection, or refuses a Hello. Both have an
envelope of their own (proto/holdfast_raft/v1/peer.proto).

`handshake_rules.py` decides whether a Hello is acceptable. `codec.py` converts all other messages.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from holdfast_raft.v1 import peer_pb2 as pb

_GOODBYE_TAG: Final = bytes([pb.Envelope.GOODBYE_FIELD_NUMBER << 3 | 2])


class WireError(ValueError):
    """Raised when received bytes are not valid in this version of the peer protocol."""


class Hello(NamedTuple):
    """The identity of the sending node; see peer.proto.

    Attributes:
        http, version, pid, zone: Details that are shown to operators.
        epoch: The number of the connection between these two nodes. It grows with each connection.
        boot: Identifies the process. It grows with each start of the node.
        address: The address for clients.
        peer_address: The address for other nodes.
        met: The incarnation of the receiver, or 0 if the sender has not met it.
        met_node: The id of that receiver. Another node may answer at its address.
        cluster_incarnation: The incarnation of the sender's cluster, or 0 if it is unknown.
        program_level: The highest feature level that the sender's program knows.
        tls, insecure: The sender's TLS mode, and whether it accepts plaintext from other machines. Both are
            for display.
        admits_strangers: Whether other machines can connect to the sender without a certificate.
    """

    cluster_id: str
    node: int
    incarnation: int
    http: str
    version: str
    pid: int
    zone: str
    epoch: int = 0
    boot: int = 0
    address: str = ""
    peer_address: str = ""
    met: int = 0
    program_level: int = 0
    tls: str = ""
    insecure: bool = False
    admits_strangers: bool = False
    call_proof: bytes = b""
    met_node: int = 0
    cluster_incarnation: int = 0


class Goodbye(NamedTuple):
    """The reason why the sender ends or refuses a connection.

    Attributes:
        why: A human-readable explanation.
        closing: Whether the sender's process is ending.
        lasting: Whether a retry will fail until somebody changes the configuration or the data.
        newest_epoch: The newest epoch that the sender has seen from the receiver, or 0 if the offered epoch
            was newer.
        holder: The address of another process, if any, that uses the receiver's identity and is connected to
            the sender.
        holder_boot: The `Hello.boot` of that process.
        other_cluster: The sender's address, if the receiver belongs to another cluster of the same name.
        recovered_as: The incarnation of the sender's cluster, if it was recovered without the receiver.
        epoch_without: The epoch of a member list of the receiver's own cluster that lacks the receiver.
    """

    why: str
    closing: bool = False
    lasting: bool = False
    newest_epoch: int = 0
    holder: str = ""
    holder_boot: int = 0
    other_cluster: str = ""
    recovered_as: int = 0
    epoch_without: int = 0


def encode_hello(hello: Hello) -> bytes:
    """Encodes a Hello as an envelope of its own."""
    return pb.Envelope(hello=pb.Hello(**hello._asdict())).SerializeToString()


def encode_goodbye(goodbye: Goodbye) -> bytes:
    """Encodes a Goodbye as an envelope of its own."""
    return pb.Envelope(goodbye=pb.Goodbye(**goodbye._asdict())).SerializeToString()


def decode_greeting(data: bytes) -> Hello | Goodbye:
    """Decodes the Hello or Goodbye in an envelope. Raises WireError if it contains anything else."""
    try:
        envelope = pb.Envelope.FromString(data)
    except DecodeError as error:
        raise WireError(f"not an envelope: {error}") from None
    if envelope.HasField("goodbye"):
        return Goodbye(*(getattr(envelope.goodbye, name) for name in Goodbye._fields))
    if not envelope.HasField("hello") or envelope.messages:
        raise WireError("the first message is not a hello")
    return Hello(*(getattr(envelope.hello, name) for name in Hello._fields))


def goodbye_in(data: bytes) -> Goodbye | None:
    """Returns the Goodbye in an envelope of an open connection, or None if it contains messages.

    Every received envelope passes through here, so only the first byte is checked.
    """
    if not data.startswith(_GOODBYE_TAG):
        return None
    decoded = decode_greeting(data)
    return decoded if isinstance(decoded, Goodbye) else None
