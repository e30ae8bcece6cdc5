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


def test_a_key_with_few_samples_has_a_steady_rate_until_it_cools_down():
    """80 operations a second are two samples in a window. Other keys keep the windows going."""
    found, rates = HotKeys(), []
    for step in range(80 * 30):
        found.count([b"warm", b"%d" % step], step / 80)
        rates.append(found.rates(step / 80).get(b"warm", 0))
    assert 50 < min(rates[80 * 10 :]) < max(rates[80 * 10 :]) < 120
    for step in range(80 * 30, 80 * 33):
        found.count([b"%d" % step], step / 80)
    assert not found.rates(33)
    assert len(found._averages) <= COUNTERS
