"""One node's view of another, based on their connection rather than on the placement group."""

from __future__ import annotations

from typing import NamedTuple


class NodeView(NamedTuple):
    """This node's view of another node, or of itself.

    Attributes:
        program_level: The highest feature level that the node's program knows, or None if the two nodes have
            not been connected.
        keys: The keys of the certificate that the node last presented, and of its CAs.
        admits_strangers: Whether other machines can connect to the node without a certificate.
    """

    id: int
    address: str
    http: str
    zone: str
    is_up: bool
    pid: int
    version: str
    clock_offset_ms: int
    program_level: int | None = None
    tls: str = ""
    insecure: bool = False
    keys: tuple[str, ...] = ()
    admits_strangers: bool = False
