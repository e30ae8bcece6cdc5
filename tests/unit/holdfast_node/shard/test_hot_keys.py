"""Hot keys are found among many others, in bounded memory."""

from __future__ import annotations

from holdfast_node.shard.hot_keys import COUNTERS, HotKeys


def test_a_key_is_hot_within_a_second_and_cools_down():
    """It has every 16th read of 32 000 a second, which a fixed step would always miss."""
    found = HotKeys()
    for step in range(2000):
        keys = [*(b"%d/%d" % (step, n) for n in range(15)), b"hot"]
        found.count(keys, 7 + step / 2000)
        assert len(found._counts) <= COUNTERS
    assert found.hot == {b"hot"}
    assert 1200 < found.rates(8)[b"hot"] < 2800
    assert not found.rates(9)
