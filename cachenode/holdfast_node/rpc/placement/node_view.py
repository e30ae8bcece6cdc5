"""A node as the answering node sees it: by their connection, without the placement group."""

from __future__ import annotations

from typing import NamedTuple


class NodeView(NamedTuple):
    """Another node, or this one. program_level None: they have not been connected.

    keys: of the certificate that it has last shown, and of its CAs.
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
