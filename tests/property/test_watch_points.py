"""Points of watches through any sequence of splits, merges and moves, compared with a list of the writes."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import suppress
from itertools import count, pairwise
from unittest import mock

import pytest
from holdfast_node.cache.keyspace.history import PUT, CompactedError, History, change_of
from holdfast_node.cache.policy import Policy
from holdfast_node.feature_levels import REJOINED_LEVEL
from holdfast_node.shard import watch_hub

from tests.property.watched_shards import KEYS, Namespace

pytestmark = pytest.mark.slow

ACTS = ("put",) * 6 + ("split", "split", "merge", "merge", "merge", "move", "restart", "watch")


@pytest.mark.parametrize("policy", [Policy(), Policy(history_events=6)], ids=["all are kept", "few are kept"])
def test_a_watch_gets_each_change_once_and_is_compacted_only_for_a_reason(policy: Policy) -> None:
    """The reasons are that events were dropped, or that the point is too many reshapes old."""
    for seed in range(120):
        space = Namespace(random.Random(seed), policy)
        with mock.patch.multiple(watch_hub, BATCH_BYTES=1, REPLAY_EVENTS=2):
            for _ in range(10 + seed % 40):
                getattr(space, space.rng.choice(ACTS))()
            space.watch(batches_max=1000)

        assert space.seen == space.written, f"seed {seed}"


@pytest.mark.parametrize("policy", [Policy(), Policy(history_events=6)], ids=["all are kept", "few are kept"])
def test_a_group_that_some_lines_have_forgotten_loses_no_change(policy: Policy) -> None:
    """Merges below level 5 forget it. That still shows in merges after the upgrade."""
    for seed in range(60):
        space = Namespace(random.Random(seed), policy, REJOINED_LEVEL - 1)
        acts = space.rng.choices(ACTS, k=10 + seed % 60)
        acts.insert(space.rng.randrange(2 * len(acts)), "upgrade")
        with mock.patch.multiple(watch_hub, BATCH_BYTES=1, REPLAY_EVENTS=2):
            for act in acts:
                getattr(space, act)()
            space.watch(batches_max=1000)

        assert space.seen == space.written, f"seed {seed}"


def lineage(rng: random.Random) -> Iterator[tuple[History, int, tuple[int, int], list[tuple[bytes, int]]]]:
    """After each merge, for each earlier point of each key: history, group, point, the key's later writes."""
    groups, upgrade_at = count(2), rng.randrange(60)
    ranges = rng.choice([[KEYS], [KEYS[:2], KEYS[2:]]])
    shards = [(keys, History(), next(groups), 0) for keys in ranges]
    points: dict[bytes, list[tuple[int, int]]] = {key: [] for key in KEYS}  # each is followed by a write
    for step in range(rng.randrange(4, 30)):
        at, level = rng.randrange(len(shards)), REJOINED_LEVEL - (step < upgrade_at)
        sources = shards[at : at + rng.choice((1, 2, 2))]
        for keys, history, group, revision in sources:
            for key in keys:
                points[key].append((group, revision))
                history.add(change_of(PUT, key, revision + 1, None, None))
        keys, revision = [key for each in sources for key in each[0]], max(each[3] for each in sources) + 1
        if len(sources) == 1:
            cuts = sorted({0, len(keys), *rng.choices(range(len(keys)), k=rng.randint(1, 2))})
            shards[at : at + 1] = [
                (some, history.cut(some[0], some[-1] + b"\0", group, level), next(groups), revision)
                for some in (keys[low:high] for low, high in pairwise(cuts))
            ]
            continue
        whole = History.joined([(each[1], each[2], each[3] + 1) for each in sources], revision, level)
        shards[at : at + 2] = [(keys, whole, group := next(groups), revision)]
        for key in keys:
            for number, point in enumerate(points[key]):
                yield whole, group, point, [(key, before + 1) for _, before in points[key][number:]]


def check_lineage(seed: int) -> None:
    for history, group, point, written in lineage(random.Random(seed)):
        with suppress(CompactedError):
            seen, rest = [], history.resume(*point, group)
            while not isinstance(rest, int):
                seen += [(event.key, event.revision) for event in rest.events if event.key == written[0][0]]
                rest = history.resume(*rest.then, group)
            assert seen == written, f"seed {seed}, point {point}"


def test_every_old_point_gets_all_changes_or_is_refused() -> None:
    """With bare histories, which reach far more sequences of reshapes in the same time.

    In the last three, one copy of a line is left while others were dropped.
    """
    for seed in (*range(150), 365, 749, 971):
        check_lineage(seed)
