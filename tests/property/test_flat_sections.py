"""The short path for flat sections gives the answers and stores the bytes that `Section` does."""

import random
from collections import Counter

import pytest
from holdfast._shared.documents import flat, patches
from holdfast._shared.documents.document import Document
from holdfast.errors import InvalidError

NAMES = ["a", "ab", "b", "", "é", '"a', 'a":', ":", "\\", ",a"]
PLAIN = [0, 1, 10, True, 1.0, 0.0, -0.0, 1 << 70, "1", "", ',"a":1', "}", "\n😀", [], [1, None]]
TRICKY = [None, {}, {"a": 1, "b": 2}, "x,", ",", "{", ["a", "b"], [{"a": 1}]]


def random_patch(rng):
    def choice(plain, tricky):
        return rng.choice(tricky if rng.random() < 0.03 else plain)

    return {choice(NAMES, ["a,", "{"]): choice(PLAIN, TRICKY) for _ in range(rng.randint(0, 3))}


def compare(rng, taken):
    value, revisions, name = b"", [0], rng.choice(["desired", "reported"])
    for now_ms in range(1, 25):
        short, general = (Document("d", value, revisions[-1], now_ms) for _ in range(2))
        stored, given = getattr(short.record, name), random_patch(rng)
        for revision in revisions[-11:]:
            if (text := flat.changes_since(stored, revision)) is not None:
                assert text == patches.dumps(general.section(name).changes_since(revision))
                taken["changes"] += 1
        has_changed = flat.patch(name, stored, given, now_ms - short.record.created_ms)
        taken[has_changed] += 1
        if has_changed is None:
            assert short.record == general.record
        expected = general.section(name).patch(given, now_ms, replace=False)
        value = general.encoded()
        assert has_changed is None or (has_changed, short.encoded()) == (expected, value)
        revisions.append(revisions[-1] + rng.randint(1, 200))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_both_paths_give_the_same_responses_and_stored_bytes(seed):
    """Answers and stored bytes, over random patches."""
    rng, taken = random.Random(seed), Counter()
    for _ in range(40):
        compare(rng, taken)
    assert taken.keys() == {"changes", True, False, None}


@pytest.mark.parametrize(
    ("full", "problem"),
    [
        (dict.fromkeys(map(str, range(patches.FIELDS_MAX)), 0), "would have 1001 fields"),
        ({"a": "x" * (patches.BYTES_MAX - 8)}, "would have 65545 bytes"),
    ],
)
def test_a_flat_section_keeps_its_limits(full, problem):
    """Of fields and of bytes."""
    document = Document("d", b"", 0, 1)
    document.patch("reported", full, replace=False)
    stored = Document("d", document.encoded(), 1, 1).record.reported
    with pytest.raises(InvalidError, match=problem):
        flat.patch("reported", stored, {"more": 1}, 0)
