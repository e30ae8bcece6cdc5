"""Asks peers of any release whether their cluster has reached a feature level, without opening a link.

No message of the handshake states the active level. But every release refuses a program that does not know
it, so the query poses as a program of the level below, and reads the refusal.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final, NamedTuple

from holdfast_raft.transport.duplicate_identity import NO_DUPLICATE, ask_peer
from holdfast_raft.transport.handshake_codec import Goodbye, Hello
from holdfast_raft.transport.handshake_rules import UNKNOWN_LEVEL, HandshakeRules

_ADMITTED_BY_FIRST_RELEASE: Final = ("is out of range", "waits to be dialled")
"""What 0.1.0, which knows no queries, objects to once it has accepted the sender."""


class PeerLevels(NamedTuple):
    """The peers that have answered a query, by address.

    A peer is in neither list if it is silent, belongs to another cluster, or is new or being migrated
    itself.
    """

    reached: list[str]
    below: list[str]


def query_hello(own: Hello, level: int) -> Hello:
    """Returns the hello that asks about `level`. It has no version, so that its refusal is not logged."""
    return own._replace(program_level=level - 1, version="")


async def ask_levels(rules: HandshakeRules, addresses: Iterable[str]) -> PeerLevels:
    """Sends the hello of `rules`, which must come from `query_hello`, to all addresses at once."""
    addresses = list(addresses)
    answers = await asyncio.gather(*(ask_peer(rules, address) for address in addresses))
    levels = PeerLevels([], [])
    for address, answer in zip(addresses, answers, strict=True):
        if answer is None:
            continue
        if UNKNOWN_LEVEL in answer.why:
            levels.reached.append(address)
        elif _has_admitted(answer):
            levels.below.append(address)
    return levels


def _has_admitted(answer: Goodbye) -> bool:
    """Returns whether the peer has accepted the sender's cluster, identity and level."""
    if answer.holder or answer.why == NO_DUPLICATE:
        return True
    return any(objection in answer.why for objection in _ADMITTED_BY_FIRST_RELEASE)
