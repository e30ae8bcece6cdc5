"""What a shard does with one page of documents."""

import random

import pytest
from holdfast._shared.documents import patches
from holdfast._shared.documents.conditions import value_at
from holdfast._shared.documents.document import PLAIN
from holdfast._shared.documents.search import Search
from holdfast._shared.documents.selection import reader_of
from holdfast.v1.device_record_pb2 import DeviceRecord, DeviceSearch
from hypothesis import example, given
from hypothesis import strategies as st

NAMES = st.sampled_from(["a", "b", 'x"a', ',"a', ":", "0", "é", ""])
LEAVES = st.sampled_from([1, True, "a", "{", ',"a":2', "x,", [], {}])
VALUES = st.recursive(LEAVES, lambda inner: st.lists(inner, max_size=2) | st.dictionaries(NAMES, inner))


def stored(text):
    return PLAIN + DeviceRecord(created_ms=1, reported={"json": text}).SerializeToString()


@pytest.mark.slow
@given(st.dictionaries(NAMES, VALUES), st.lists(NAMES, min_size=1, max_size=2))
@example({"b": {"a": 1}, "a": 2}, ["a"])
@example({'x"a': 1}, ["a"])
@example({"x,": ":", ":": 2}, [":"])
def test_the_fast_value_lookup_agrees_with_full_parsing(values, names):
    """Whatever stands in names, strings and inner objects."""
    record = DeviceRecord(reported={"json": patches.dumps(values)})
    assert reader_of(("reported", *names))(record) == value_at(values, tuple(names))


def test_large_documents_end_a_page_early():
    """And many conditions still earlier, but each page examines something."""
    items = [(b"d", stored(patches.dumps({"a": "x" * 60_000})))] * 100
    plain = Search(DeviceSearch()).run(items, 0, 0)
    heavy = Search(DeviceSearch(selection={"where": [f"delta/a!={n}" for n in range(16)]})).run(items, 0, 0)
    assert (plain.examined, plain.tally.total, heavy.examined) == (9, 9, 1)


def test_damaged_and_foreign_values_are_skipped():
    """One of them must not fail the count of a fleet."""
    noise = random.Random(1).randbytes(300)
    values = [b"x", PLAIN, PLAIN + noise, b"\xffD\x02" + noise, stored('{"a":'), stored('{"a":1}')]
    items = [(b"\xff", values[-1]), *((b"d", value) for value in values)]
    found = Search(DeviceSearch(by=["reported/a"])).run(items, 0, 0)
    assert (found.examined, found.tally.total) == (7, 1)
