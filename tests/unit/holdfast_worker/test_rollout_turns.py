import asyncio
import math

from holdfast_worker.rollout.turns import Turns


def test_a_group_with_a_gap_counts_next_and_the_others_keep_their_pause():
    async def scenario():
        turns, (counting, waiting, with_gap) = Turns(), (asyncio.Event() for _ in range(3))
        turns.join(counting, has_gap=False)
        turns.join(waiting, has_gap=False)
        assert turns.join(with_gap, has_gap=True) == math.inf

        turns.leave(counting, busy_s=1000)
        assert (with_gap.is_set(), waiting.is_set()) == (True, False)
        assert turns.join(with_gap, has_gap=True) == 0

        turns.leave(with_gap)
        assert 4000 <= turns.join(waiting, has_gap=False) < math.inf

    asyncio.run(scenario())
