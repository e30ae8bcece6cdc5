"""Starts reads at a scripted replica, and takes their outcomes."""

from __future__ import annotations

from typing import Any

from holdfast.errors import HoldfastError
from holdfast.token import Token, TokenEntry
from holdfast.types import Level, Outcome
from holdfast_node.cache.op import Op

from tests.shard_reads import ReadAnswer, read_at
from tests.unit.holdfast_node.scripted import Replica1


def read(
    replica: Replica1,
    level: Level,
    *ops: Op,
    bound_ms: int = 0,
    or_linearizable: bool = False,
    token: Token | None = None,
    timeout: float = 4.0,
    after: Any = None,
) -> list[Any]:
    """Starts a read. The returned list receives what `done` is called with."""
    told: list[Any] = []
    read_at(
        replica.shard,
        level,
        bound_ms,
        or_linearizable,
        list(ops),
        token,
        replica.clock.now + timeout,
        told.append,
        after,
    )
    return told


def follower(*keys: bytes) -> Replica1:
    """A follower that has applied a put for each key."""
    leader, replica = Replica1(), Replica1(leading=False)
    for key in keys:
        leader.put(key)
    for data in leader.group.log:
        replica.group.follow(data)
    return replica


def error_of(told: list[Any]) -> HoldfastError:
    [outcome] = told
    assert isinstance(outcome, HoldfastError)
    assert outcome.outcome is Outcome.REFUSED
    return outcome


def answer_of(told: list[Any]) -> ReadAnswer:
    [outcome] = told
    assert isinstance(outcome, ReadAnswer)
    return outcome


def token_at(index: int, group: int = 7) -> Token:
    return Token("c", [TokenEntry(b"default\0", b"default\1", group, index)])
