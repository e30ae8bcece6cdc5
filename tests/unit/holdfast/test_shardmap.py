"""The shard map, and newer entries laid over it."""

import itertools

import pytest
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.units import Units, even_cuts
from hypothesis import given
from hypothesis import strategies as st

KEYS = [b"", *(bytes((n,)) for n in range(97, 107))]


def shard(group: int, start: bytes, end: bytes, namespace: str = "default") -> Shard:
    return Shard(namespace, KeyRange(start, end), group, 1, (Replica(1, "n:1"),), 0)


def entries() -> st.SearchStrategy[Shard]:
    ends = st.tuples(st.integers(0, 9), st.integers(1, 11))
    return st.builds(
        lambda group, at: shard(group, KEYS[at[0]], KEYS[at[0] + at[1]] if sum(at) < 11 else b""),
        st.integers(1, 9),
        ends,
    )


@pytest.mark.slow
@given(st.lists(entries(), max_size=6))
def test_at_every_key_the_latest_group_serves(laid):
    """For any entries laid over a map in any order: the greatest group whose range contains the key."""
    base = [shard(2, b"", b"d"), shard(5, b"d", b"")]
    made = ShardMap(3, base).overlaid(laid)

    for key in KEYS:
        wanted = max(entry.group for entry in (*base, *laid) if key in entry.range)
        assert made.locate("default", key).group == wanted
    assert made.epoch == 3


def test_entries_of_an_unknown_namespace_are_ignored():
    """One entry may not cover the whole namespace."""
    made = ShardMap(1, [shard(2, b"", b"")]).overlaid([shard(9, b"", b"", "other")])

    assert made.namespaces() == ("default",)


def test_an_old_entry_keeps_the_keys_no_new_one_covers():
    """It becomes narrower."""
    made = ShardMap(1, [shard(2, b"", b"")]).overlaid([shard(9, b"c", b"e")])

    assert [(s.group, s.range) for s in made.shards] == [
        (2, KeyRange(b"", b"c")),
        (9, KeyRange(b"c", b"e")),
        (2, KeyRange(b"e", b"")),
    ]


UNITS = Units(1, hashed=True)


def hashed(*cuts: bytes, first: int = 20, units: Units = UNITS) -> list[Shard]:
    bounds = [b"", *cuts, b""]
    return [
        shard(first + at, start, end)._replace(units=units)
        for at, (start, end) in enumerate(itertools.pairwise(bounds))
    ]


@given(st.binary(max_size=12))
def test_a_key_of_a_hashed_namespace_is_located_by_its_place(key):
    """`locate` with the key and `at` with its place find the same shard."""
    made = ShardMap(1, hashed(*even_cuts(5)))
    found = made.locate("default", key)

    assert found == made.at("default", UNITS.placed(key))
    assert UNITS.placed(key) in found.range
    assert made.units_of("default") == made.hashed_by("default") == UNITS


def test_without_hashing_the_place_is_the_key():
    """Also in a namespace that the map does not have."""
    made = ShardMap(1, [shard(2, b"", b"")])

    assert (made.hashed_by("default"), made.hashed_by("other")) == (None, None)
    assert made.units_of("other").placed(b"k") == b"k"


def test_entries_with_other_units_are_ignored():
    """The namespace was dropped and created again. Old and new places must not mix."""
    ordered, anew = [shard(2, b"", b"")], hashed(b"\x80")

    assert ShardMap(1, ordered).overlaid(anew).shards == tuple(ordered)
    assert ShardMap(1, anew).overlaid([shard(99, b"a", b"b")]).shards == tuple(anew)
    other = hashed(b"\x80", first=40, units=Units(2, hashed=True))
    assert ShardMap(1, anew).overlaid(other).shards == tuple(anew)


def test_a_map_whose_shards_differ_in_units_is_refused():
    """A namespace is either hashed as a whole or not at all."""
    with pytest.raises(ValueError, match="different units"):
        ShardMap(1, [hashed(b"\x80")[0], shard(3, b"\x80", b"")])
