"""The packed multiset behind the index of devices."""

import random

import pytest
from holdfast_node.devices.index import postings
from holdfast_node.devices.index.postings import Postings


@pytest.mark.parametrize("seed", range(5))
def test_it_keeps_the_same_strings_as_a_sorted_list(seed, monkeypatch):
    """Also with repeats across chunks, zeros, and strings of very different lengths."""
    monkeypatch.setattr(postings, "CHUNK_BYTES_MAX", 64)
    rng, packed, plain = random.Random(seed), Postings(), []
    for step in range(1500):
        if plain and rng.random() < (0.3 if step < 700 else 0.7):
            packed.remove(plain.pop(rng.randrange(len(plain))))
        else:
            plain.append(bytes(rng.choices(b"\0ab", k=rng.choice([1, 2, 3, 3, 5, 70]))))
            packed.add(plain[-1])
        first = bytes(rng.choices(b"\0ab", k=2)).rstrip(b"\0") if step % 10 else b""

        assert [*packed.starting_at(first)] == sorted(it.rstrip(b"\0") for it in plain if it >= first)


def test_a_string_of_eight_bytes_takes_less_than_ten():
    rng, packed = random.Random(1), Postings()
    for _ in range(10_000):
        packed.add(rng.randbytes(8))

    assert 80_000 < packed.size_bytes < 100_000
