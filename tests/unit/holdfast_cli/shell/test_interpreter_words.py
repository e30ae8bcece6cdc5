"""How the shell cuts a line into words."""

from __future__ import annotations

import pytest
from holdfast_cli.shell.interpreter import _split


@pytest.mark.parametrize("value", ['{"a":"b"}', '[1,"a"]', r"C:\tmp\x"])
def test_a_value_is_never_changed_silently(value):
    """Without single quotes it is refused."""
    assert _split(f"put k '{value}'") == ["put", "k", value]
    with pytest.raises(ValueError, match="single quotes"):
        _split(f"put k {value}")
