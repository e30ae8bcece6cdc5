"""The first envelope of a peer: WireError, or a greeting that is admitted only with the right identity."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace

from holdfast_raft.transport import handshake_codec as codec
from holdfast_raft.transport.handshake_rules import HandshakeRules

HELLO = codec.Hello("test", 2, 7, "a:3", "0.1.0", 9, "z", 5, 1, "a:1", "[::1]:2", 7, 1, "require", True)
SEEDS = [codec.encode_hello(HELLO), codec.encode_goodbye(codec.Goodbye("why", True, True, 3, "a:1", 4))]
_KNOWN = SimpleNamespace(
    active_level=1,
    program_level_min=1,
    cluster_incarnation=5,
    incarnation_of=lambda _: 0,
    admit=lambda _, incarnation: incarnation == 7,
)
_RULES = HandshakeRules(HELLO._replace(node=1), {2: "a:2"}, _KNOWN, None)


def check(data: bytes) -> bool:
    try:
        greeting = codec.decode_greeting(data)
    except codec.WireError:
        return False
    if isinstance(greeting, codec.Goodbye):
        assert codec.goodbye_in(codec.encode_goodbye(greeting)) == greeting
        return True
    assert codec.decode_greeting(codec.encode_hello(greeting)) == greeting
    is_admitted = not _RULES.objection(greeting)
    assert is_admitted == (greeting[:3] == HELLO[:3] and greeting.program_level >= 1)
    return is_admitted


running = partial(nullcontext, check)
