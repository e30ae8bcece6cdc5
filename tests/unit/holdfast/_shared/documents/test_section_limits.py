"""A patch cannot grow a section beyond its limits."""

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
