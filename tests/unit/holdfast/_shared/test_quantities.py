"""holdfast._shared.quantities: durations as users type them."""

from __future__ import annotations

import re

import pytest
from holdfast._shared.quantities import parse_duration

HOUR = 3_600_000


@pytest.mark.parametrize(
    ("text", "ms"),
    [
        ("500ms", 500), ("30s", 30_000), ("5min", 300_000), ("5 m", 300_000), ("1H", HOUR), ("1 hour", HOUR),
        ("2 hours", 2 * HOUR), ("1h30m", 1.5 * HOUR), ("1 hour, 30 minutes", 1.5 * HOUR),
        ("1.5h", 1.5 * HOUR),
        ("1h0m0s", HOUR), ("7 days", 168 * HOUR), ("1w", 168 * HOUR), ("PT1H", HOUR), ("P1DT12H", 36 * HOUR),
        ("90", 90_000), ("1e-3", 1), (" 1\u00a0h ", HOUR),
    ],
)  # fmt: skip
def test_a_duration_is_read_as_people_write_it(text, ms):
    """Also as spreadsheets, Go programs and ISO 8601 write it. A bare number is seconds."""
    assert parse_duration(text) == ms


@pytest.mark.parametrize(
    "text",
    [
        "", "h", "-1", "1M", "1 month", "1y", "P1M", "1:30", "1,5h", "30m1h", "1h1h", "5min3", "1 hour 5",
        "nan", "inf", "1e999", "1 000 ms", "never",
    ],
)  # fmt: skip
def test_an_ambiguous_duration_is_refused(text):
    """The message repeats the text. 1M may be minutes or months, 1:30 minutes or hours."""
    with pytest.raises(ValueError, match=re.escape(repr(text))):
        parse_duration(text)
