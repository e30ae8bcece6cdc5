"""Reads from a replica that has applied a seal, or has restarted and is still catching up."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.token import Token
from holdfast.types import Level
from holdfast_node.cache.encoding.commands import encode_seal, encode_unseal
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.seal import Seal, Target

from tests.unit.holdfast_node.scripted import WALL_MS, Replica1, get, put
from tests.unit.holdfast_node.shard.reading import answer_of, error_of, follower, read, token_at

SEAL = encode_seal(WALL_MS, Seal(7, True, (Target(10, b"", b"", (1, 2, 3)),)))
BELOW_ANY = (Level.LINEARIZABLE, Level.SESSION, Level.BOUNDED)


@pytest.mark.parametrize("level", BELOW_ANY)
def test_a_sealed_replica_serves_only_any(level: Level) -> None:
    """The targets may accept writes, so the values here may be old."""
    replica = follower(b"a")
    replica.group.follow(SEAL)

    error = error_of(read(replica, level, get(b"a"), bound_ms=60_000, token=Token()))

    assert (error.reason, [s.group for s in error.shards]) == (Reason.WRONG_SHARD, [10])
    assert answer_of(read(replica, Level.ANY, get(b"a"))).results[0].value == b"v"  # type: ignore[union-attr]


def test_a_read_whose_round_ends_after_the_seal_is_refused() -> None:
    """The seal is checked when the value is taken, not when the read arrives."""
    replica = Replica1()
    replica.put(b"a")
    told = read(replica, Level.LINEARIZABLE, get(b"a"))
    replica.turn()
    replica.group.follow(SEAL)

    replica.group.confirm()

    assert error_of(told).reason is Reason.WRONG_SHARD


def test_a_follower_that_waits_for_the_index_of_the_seal_refuses() -> None:
    """The barrier's index is that of the Seal."""
    replica = follower(b"a")
    told = read(replica, Level.LINEARIZABLE, get(b"a"))
    replica.turn()
    replica.group.confirm(2)
    assert told == []

    replica.group.follow(SEAL)

    assert error_of(told).reason is Reason.WRONG_SHARD


def test_a_session_read_that_waits_for_the_seal_is_refused() -> None:
    """The index in its token is reached only with the Seal."""
    replica = follower(b"a")
    token = token_at(2)
    told = read(replica, Level.SESSION, get(b"a"), token=token)

    replica.group.follow(SEAL)

    assert error_of(told).reason is Reason.WRONG_SHARD


def test_a_read_after_writes_that_the_seal_refused_is_refused() -> None:
    """The write of its frame is settled in the call that applies the seal."""
    replica = Replica1()
    write = replica.shard.write(
        b"", 0, [put(b"a").SerializeToString()], [decode_operation(put(b"a").SerializeToString())],
        replica.clock.now + 5, lambda *_: None,
    )  # fmt: skip
    told = read(replica, Level.BOUNDED, get(b"a"), bound_ms=60_000, after=write)
    assert told == []

    replica.group.follow(SEAL)

    assert error_of(told).reason is Reason.WRONG_SHARD


def test_an_undecided_seal_answers_busy() -> None:
    """Until the merge is decided no shard may answer. After an Unseal the same read is served."""
    replica = follower(b"a")
    replica.group.follow(encode_seal(WALL_MS, Seal(7, False, (Target(10, b"", b"", (1, 2, 3)),))))
    assert error_of(read(replica, Level.SESSION, get(b"a"), token=Token())).reason is Reason.BUSY

    replica.group.follow(encode_unseal(WALL_MS, 7))

    assert answer_of(read(replica, Level.SESSION, get(b"a"), token=Token())).results


def test_a_replica_that_is_catching_up_serves_no_read() -> None:
    """Otherwise an acknowledged key could be missing."""
    replica = Replica1(leading=False)
    for level in (Level.ANY, Level.SESSION):
        replica.group.recovering = True
        assert error_of(read(replica, level, get(b"a"))).reason is Reason.LAGGING
        replica.group.recovering = False
        assert answer_of(read(replica, level, get(b"a")))


def test_a_sealed_replica_returns_no_age() -> None:
    """Other groups accept the writes, so the age in this group means nothing."""
    replica = follower(b"a")
    assert answer_of(read(replica, Level.ANY, get(b"a"))).age_ms is not None
    replica.group.follow(SEAL)

    assert answer_of(read(replica, Level.ANY, get(b"a"))).age_ms is None
