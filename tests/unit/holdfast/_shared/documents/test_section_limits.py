"""A patch cannot grow a section beyond its limits."""

import json

import pytest
from holdfast._shared.documents import patches
from holdfast._shared.documents.document import Document
from holdfast.errors import InvalidError


@pytest.mark.parametrize(
    ("full", "problem"),
    [
        (dict.fromkeys(map(str, range(patches.FIELDS_MAX)), 0), "would have 1001 fields"),
        ({"a": "x" * (patches.BYTES_MAX - 8)}, "would have 65545 bytes"),
    ],
)
def test_a_full_section_refuses_another_field_and_stays_as_it_is(full, problem):
    document = Document("d", b"", 0, 1)
    document.patch("reported", full, replace=False)
    document = Document("d", document.encoded(), 1, 1)
    before = document.encoded()

    with pytest.raises(InvalidError, match=problem):
        document.patch("reported", {"more": 1}, replace=False)

    assert document.encoded() == before


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('{"a": {"b": 1, "b": 2}}', "is given twice"),
        ('{"a": 1, "a": "\\u003A"}', "is given twice"),
        ('{"a": {"b": 1e999}}', "finite"),
        ('{"a": ["\\ud800"]}', "half a character"),
        ('{"a": {"b": ' + "9" * 309 + "}}", "too large"),
        ('{"a":' + "[" * 33 + "]" * 33 + "}", "levels"),
        ('{"a": {"' + "/" * 255 + '": 1}}', "its path"),
    ],
)
def test_a_nested_patch_is_checked_like_a_flat_one(text, problem):
    with pytest.raises(InvalidError, match=problem):
        patches.patch_of(text, "desired")
    if "twice" not in problem and "half" not in problem:  # an import finds those by itself
        with pytest.raises(InvalidError, match=problem):
            patches.text_of(json.loads(text), "desired")


def test_the_spelling_of_a_number_does_not_decide_on_the_size_limit():
    assert Document("d", b"", 0, 1).patch("reported", {"a": [1e-5] * 9000}, replace=False)
    with pytest.raises(InvalidError, match="72007 bytes"):
        patches.text_of({"a": [1e-7] * 12_000}, "reported")
