"""Detects two processes with the identity of one node, such as after copying a data directory.

The process that has peers keeps the identity. Each peer decides for itself: it refuses a second process while
the first, to which it is connected, is alive. If the first does not answer, the second takes its place.

A starting node first asks all its peers (`ask_peers`). So a second process ends before it votes or
acknowledges anything.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

from holdfast_raft.transport import handshake_rules
from holdfast_raft.transport.handshake_codec import Goodbye, Hello, WireError, decode_greeting, encode_hello
from holdfast_raft.transport.handshake_rules import HandshakeRules
from holdfast_raft.transport.link import Link
from holdfast_raft.transport.stream import PeerStream, dial, locate

QUERY_EPOCH: Final = (1 << 64) - 1
"""The epoch of a hello that is only a query. No link has it."""

NO_DUPLICATE: Final = "no other process has this identity"
"""The answer to a query from an accepted peer. Keep the wording, because level_query.py reads it."""

IN_FLIGHT_SECONDS: Final = 0.25
"""How long bytes from a dead process may still arrive after a second process has connected."""

LIVENESS_STEPS: Final = 100
LIVENESS_STEP_SECONDS: Final = 0.02
"""The length of one step of the liveness check.

A process that sends nothing for LIVENESS_STEPS is frozen or disconnected, because a live one sends something
every second. Counting steps instead of time excludes stalls of this process.
"""

LOOKUP_SECONDS: Final = 6.0
"""How long to wait for a peer's address: the system asks its second name server after 5 s."""

CONNECT_SECONDS: Final = 1.0
"""Time limit for connecting to a peer. A host that is down does not even refuse."""

OTHER_ANSWERS_SECONDS: Final = 1.0
"""How long to wait for the other peers after the first has replied that it knows no duplicate.

Without this limit a frozen peer would delay every start. That peer checks the identity again when this node
connects.
"""


def is_same_process(one: Hello, other: Hello) -> bool:
    """Returns whether two hellos come from one process."""
    return (one.boot, one.pid) == (other.boot, other.pid)


async def refusal(link: Link | None, hello: Hello) -> Goodbye | None:
    """Returns a refusal if a connected, live process already has the sender's identity, or None.

    If that process does not answer, its link is ended.
    """
    if link is None or is_same_process(link.hello, hello):
        return None
    if await _is_alive(link):
        return _taken_by(link.hello)
    link.end_for_successor(_taken_by(hello))
    return None


def _taken_by(holder: Hello) -> Goodbye:
    why = f"node {holder.node} is at {holder.address} (pid {holder.pid}): two processes have its identity"
    return Goodbye(why, lasting=True, holder=holder.address, holder_boot=holder.boot)


async def _is_alive(link: Link) -> bool:
    await asyncio.wait((link.ended,), timeout=IN_FLIGHT_SECONDS)
    before = link.envelopes_received
    for _ in range(LIVENESS_STEPS):
        if not link.is_open or link.envelopes_received > before:
            break
        await asyncio.sleep(LIVENESS_STEP_SECONDS)
    has_input = link.envelopes_received > before
    if has_input:  # after a partition, the last bytes of a dead process arrive just before its close
        await asyncio.sleep(LIVENESS_STEP_SECONDS)
    return link.is_open and has_input


async def ask_peer(rules: HandshakeRules, address: str, peer: int = 0) -> Goodbye | None:
    """Asks a peer whether another process has this node's identity, and reports our addresses.

    `peer` is its node id. Returns None if the peer does not answer.
    """
    stream: PeerStream | None = None
    try:
        async with asyncio.timeout(LOOKUP_SECONDS):
            ips = await locate(address, rules.resolve)
        async with asyncio.timeout(CONNECT_SECONDS):
            stream = await dial(address, ips, "control", rules.tls)
        stream.write(encode_hello(rules.greeting(QUERY_EPOCH, peer)))
        async with asyncio.timeout(handshake_rules.HANDSHAKE_SECONDS):
            answer = decode_greeting(await stream.first_envelope())
    except OSError, WireError:  # includes TimeoutError
        return None
    finally:
        if stream is not None:
            stream.close()
    is_node = not rules.certificate_objection(
        stream.certificate, rules.hello._replace(node=0, address=address)
    )
    if not is_node or not isinstance(answer, Goodbye):
        return None
    rules.handle_refusal(answer, address)
    return answer


async def ask_peers(
    rules: HandshakeRules, addresses: Iterable[str], *, waits_for_all: bool
) -> Goodbye | None:
    """Returns the first reply that names another process with this node's identity, if any does."""
    loop = asyncio.get_running_loop()
    tasks = {loop.create_task(ask_peer(rules, address)) for address in addresses}
    waiting, until = set(tasks), None
    try:
        while waiting:
            rest = None if until is None else max(0.0, until - loop.time())
            done, waiting = await asyncio.wait(waiting, timeout=rest, return_when=asyncio.FIRST_COMPLETED)
            if not done:
                break
            answers = [answer for task in done if (answer := task.result()) is not None]
            holder = next((answer for answer in answers if answer.holder), None)
            if holder is not None:
                return holder
            if answers and until is None and not waits_for_all:
                until = loop.time() + OTHER_ANSWERS_SECONDS
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    return None
