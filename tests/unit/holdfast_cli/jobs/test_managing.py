"""The text of `holdfast job show`."""

from __future__ import annotations

from holdfast_cli.jobs.managing import setting_lines


def test_each_setting_has_a_line():
    """Values are JSON, so that an empty text can be seen."""
    assert setting_lines({"prefix": "", "allow": ["get"]}) == [
        ("settings", 'prefix = ""'),
        ("", 'allow = ["get"]'),
    ]
