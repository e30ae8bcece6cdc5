"""Arguments are checked before they are sent."""

from datetime import timedelta

import pytest
from holdfast._shared.protocol.arguments import (
    TTL_MS_MAX,
    TTL_MS_MIN,
    Compare,
    Step,
    check_int64,
    check_put_conditions,
    checked_timeout,
    key_bytes,
    key_range,
    ttl_in_ms,
    value_bytes,
)
from holdfast.errors import InvalidError
from holdfast.keys import KeyRange


@pytest.mark.parametrize(
    ("act", "field"),
    [
        (lambda: key_bytes(""), "key"),
        (lambda: key_bytes("k" * 1025), "key"),
        (lambda: value_bytes(b"x" * (1024 * 1024 + 1)), "value"),
        (lambda: ttl_in_ms(TTL_MS_MIN - 1, None), "ttl_ms"),
        (lambda: ttl_in_ms(-1, None), "ttl_ms"),
        (lambda: ttl_in_ms(TTL_MS_MAX + 1, None), "ttl_ms"),
        (lambda: ttl_in_ms(10, 1.0), "ttl_ms"),
        (lambda: ttl_in_ms(None, 0.0), "ttl_ms"),
        (lambda: key_range("a", "b"), "range.prefix"),
        (lambda: key_range(None, "b", "a"), "range.end"),
        (lambda: checked_timeout(0), "timeout_s"),
        (lambda: checked_timeout(601), "timeout_s"),
        (lambda: check_put_conditions(1, True, False), "put.if_revision"),
        (lambda: check_put_conditions(-1, False, False), "put.if_revision"),
        (lambda: check_int64("by", 2**63), "by"),
        (lambda: Compare.exists(""), "txn.compares.key"),
        (lambda: Step.put("k", "v", ttl_ms=1), "txn.put.ttl_ms"),
    ],
)
def test_a_value_out_of_bounds_names_its_field(act, field):
    with pytest.raises(InvalidError) as caught:
        act()

    assert caught.value.field == field


def test_values_exactly_at_the_bounds_are_accepted():
    """Bounds are inclusive."""
    assert len(key_bytes("k" * 1024)) == 1024
    assert len(value_bytes(b"x" * 1024 * 1024)) == 1024 * 1024
    assert ttl_in_ms(TTL_MS_MIN, None) == TTL_MS_MIN
    assert ttl_in_ms(TTL_MS_MAX, None) == TTL_MS_MAX


def test_a_time_to_live_has_three_forms():
    """Milliseconds, seconds and timedelta are equivalent. Without any, the key does not expire."""
    assert [ttl_in_ms(1500, None), ttl_in_ms(None, 1.5), ttl_in_ms(None, timedelta(seconds=1.5))] == [
        1500
    ] * 3
    assert ttl_in_ms(None, None) == 0


def test_text_is_utf8():
    assert key_bytes("ä") == "ä".encode()
    assert key_range("a") == KeyRange(b"a", b"b")
    assert key_range() == KeyRange(b"", b"")


@pytest.mark.parametrize("field", ["by", "initial"])
def test_an_addend_is_a_number(field):
    """None would be sent as 0, and the counter would not change without an error."""
    with pytest.raises(TypeError, match=f"{field}: must be a whole number"):
        Step.increment("n", **{field: None})
