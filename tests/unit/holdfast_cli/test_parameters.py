"""holdfast_cli.parameters: durations, sizes, node ids and labels as users type them."""

from __future__ import annotations

import click
import pytest
from holdfast_cli.parameters import BYTES, LABEL, NODE_IDS, SECONDS, TTL_MS, parse_ttl

HOUR = 3_600_000


def test_a_ttl_of_nothing_is_refused_with_the_way_to_say_never():
    """Otherwise a script that computes the rest of a time would make a key that stays forever."""
    assert (parse_ttl("Never"), parse_ttl(" "), parse_ttl("1 hour")) == (None, None, HOUR)
    for text in ("0", "0s", "0.1ms", "-1", "1M"):
        with pytest.raises(ValueError, match="for a key that does not expire, write never"):
            parse_ttl(text)


def test_an_empty_option_is_not_a_ttl():
    """`--ttl "$LEFT"` with a variable that is not set. In a table an empty cell is how people say never."""
    with pytest.raises(click.BadParameter, match="empty"):
        TTL_MS.convert("", None, None)
    assert TTL_MS.convert("never", None, None) is None
    assert SECONDS.convert("1min", None, None) == 60


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("1", 1), ("512B", 512), ("64KiB", 65_536), ("256MiB", 256 << 20), ("256mib", 256 << 20),
        ("1.5GiB", 3 << 29), ("2M", 2 << 20), ("1 TiB", 1 << 40),
        ("64 MB", 64 << 20), ("64Mi", 64 << 20), ("100 bytes", 100), ("9007199254740993", 2**53 + 1),
    ],
)  # fmt: skip
def test_a_size_has_a_binary_unit_or_is_bytes(text, size):
    """Units are powers of 1024 in every spelling."""
    assert BYTES.convert(text, None, None) == size


@pytest.mark.parametrize("text", ["", "0", "-1", "MiB", "1XB", "0.1", "9000000TiB", "nan", "1.5", "1,5GB"])
def test_an_invalid_size_is_refused(text):
    with pytest.raises(click.BadParameter):
        BYTES.convert(text, None, None)


def test_node_ids_are_a_list_without_repetition():
    """The order is kept. Ids below 1 are refused."""
    assert NODE_IDS.convert("4,1, 2", None, None) == (4, 1, 2)
    for text in ("", "1,,2", "1,1", "0", "a"):
        with pytest.raises(click.BadParameter):
            NODE_IDS.convert(text, None, None)


def test_a_label_is_a_name_and_a_value():
    """The value may be anything, even empty."""
    assert LABEL.convert("rule=a=b", None, None) == ("rule", "a=b")
    assert LABEL.convert("spot=", None, None) == ("spot", "")
    for text in ("ssd", "=ssd"):
        with pytest.raises(click.BadParameter):
            LABEL.convert(text, None, None)
