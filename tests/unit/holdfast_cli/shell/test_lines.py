"""How the shell cuts text into lines and words."""

from __future__ import annotations

import pytest
from holdfast_cli.shell.lines import lines_of, words_of


@pytest.mark.parametrize("value", ['{"a":"b"}', '[1,"a"]', r"C:\tmp\x"])
def test_a_value_is_never_changed_silently(value):
    """Without single quotes it is refused."""
    assert words_of(f"put k '{value}'") == ["put", "k", value]
    with pytest.raises(ValueError, match="single quotes"):
        words_of(f"put k {value}")


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("del a\n\n  \ndel b\n", ["del a", "del b"]),
        ("put a '1\n2'\nput b \"'\n\"", ["put a '1\n2'", 'put b "\'\n"']),
        ("put a \\\n  1\nput b '\\\n'", ["put a   1", "put b '\\\n'"]),
        ("put a \\\\\ndel b", ["put a \\\\", "del b"]),
        ("# it's\ndel a\n # it's \\\ndel b", ["# it's", "del a", " # it's \\", "del b"]),
        ("put a it's\ndel b", ["put a it's", "del b"]),
    ],
)
def test_pasted_text_is_cut_where_sh_cuts_it(text, lines):
    """A quote that is never closed takes no other line with it."""
    assert lines_of(text) == lines
