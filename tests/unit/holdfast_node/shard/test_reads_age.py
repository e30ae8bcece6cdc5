"""The age in an answer while no leader proves one."""

from __future__ import annotations

import pytest
from holdfast.types import Level

from tests.unit.holdfast_node.scripted import get
from tests.unit.holdfast_node.shard.reading import answer_of, follower, read, token_at


@pytest.mark.parametrize(("level", "told"), [(Level.ANY, 7000), (Level.SESSION, None)])
def test_only_any_returns_an_age_by_the_wall_clock(level: Level, told: int | None) -> None:
    """The wall clock may have been changed between two processes, so SESSION returns proven ages only."""
    replica = follower(b"a")
    replica.group.known_age_ms = None
    replica.group.age_ms = lambda: 7000  # type: ignore[method-assign]

    answer = answer_of(read(replica, level, get(b"a"), token=token_at(1)))

    assert answer.age_ms == told
