"""Session tokens: BadTokenError, or ordered entries that cover all those in the input."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from itertools import pairwise

from holdfast._shared.protocol import wire
from holdfast.token import BadTokenError, Token
from holdfast.v1 import types_pb2 as pb

from tests.fuzz.samples import TOKEN

_OVERLAPPING = [
    pb.TokenEntry(start=bytes([n]), end=bytes([n + 3]), group=n % 3 + 1, index=n) for n in range(5)
]
SEEDS = [
    each.SerializeToString() for each in (pb.Token(**TOKEN), pb.Token(entries=_OVERLAPPING, incarnation=7))
]


def check(data: bytes) -> bool:
    try:
        token = wire.token_from_bytes(data)
    except BadTokenError:
        return False
    assert all(left.start < left.end <= right.start for left, right in pairwise(token.entries))
    assert all(
        token.covers(Token("", [wire.token_entry(each)])) for each in pb.Token.FromString(data).entries
    )
    assert wire.token_from_bytes(wire.token_bytes(token)) == token
    return True


running = partial(nullcontext, check)
