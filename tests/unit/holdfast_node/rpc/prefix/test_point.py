"""The point of a prefix watch: what it carries, what is refused, and how large it is."""

from __future__ import annotations

from itertools import pairwise

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.units import ORDERED, Units, even_cuts
from holdfast_node import limits
from holdfast_node.rpc.prefix.point import Subject, decode, encode, sealed

SUBJECT = Subject("test", 7, "default", b"p/", ORDERED)
HASHED = SUBJECT._replace(units=Units(hashed=True))


def parts_between(*bounds: bytes) -> list[tuple[KeyRange, tuple[int, int]]]:
    return [(KeyRange(*pair), (200 + at, 10**8 + at)) for at, pair in enumerate(pairwise(bounds))]


PARTS = parts_between(b"p/", b"p/m", b"p0")
POINT = encode(SUBJECT, PARTS)


def refusal(subject: Subject, data: bytes) -> HoldfastError:
    with pytest.raises(HoldfastError) as refused:
        decode(subject, data)
    return refused.value


def test_a_stored_point_keeps_its_meaning() -> None:
    """Clients store points, so these bytes must never change."""
    stored = "0a047465737410071a082ba0cbb0c9643cfb2a03702f6d3204c801c9013a0880c2d72f81c2d72ffcb877ad"
    assert decode(SUBJECT, bytes.fromhex(stored)) == PARTS
    assert POINT.hex() == stored


@pytest.mark.parametrize(
    ("other", "reason", "cause"),
    [
        ({"cluster_id": "another"}, Reason.INVALID, "belongs to cluster 'test', but this is 'another'"),
        ({"namespace": "another"}, Reason.INVALID, "in namespace 'another'"),
        ({"prefix": b"p"}, Reason.INVALID, "does not belong to this prefix"),
        ({"incarnation": 8}, Reason.COMPACTED, "created again as 8"),
        ({"units": HASHED.units}, Reason.COMPACTED, "deleted and created again"),
    ],
)
def test_a_point_of_something_else_is_refused(other: dict[str, object], reason: Reason, cause: str) -> None:
    """COMPACTED, so that a snapshot can follow, only where the client has made no mistake."""
    found = refusal(SUBJECT._replace(**other), POINT)  # type: ignore[arg-type]
    assert (found.reason, cause in str(found)) == (reason, True)


def test_a_damaged_point_is_refused() -> None:
    """Each cut end and flipped bit, and parts that leave the prefix although the checksum is right."""
    damaged = [POINT[:size] for size in range(len(POINT))]
    damaged += [(int.from_bytes(POINT) ^ 1 << bit).to_bytes(len(POINT)) for bit in range(8 * len(POINT))]
    for cuts in ([b"a"], [b"q"], [b""], [b"p/"], [b"p/n", b"p/m"], [b"p/" + bytes(limits.KEY_BYTES_MAX)]):
        damaged.append(encode(SUBJECT, parts_between(b"p/", *cuts, b"p0")))
    many = (b"p/%05d" % number for number in range(limits.WATCHES_PER_STREAM_MAX))
    damaged += [encode(SUBJECT, parts_between(b"p/", *many, b"p0")), sealed(b"\xff")]
    damaged.append(sealed(POINT[:-4] + b"\x30\x01"))  # a group without a revision
    damaged.append(sealed(POINT[:-4] + b"\x40\x00" * 600_000))  # too many fields

    assert {(found.reason, found.field) for found in (refusal(SUBJECT, each) for each in damaged)} == {
        (Reason.INVALID, "point")
    }
    assert "may have" in str(refusal(SUBJECT, bytes(limits.PREFIX_POINT_BYTES_MAX + 1)))


@pytest.mark.parametrize(("shards", "size_max"), [(1, 48), (64, 1100), (1024, 17_000)])
def test_points_are_as_small_as_the_documents_say(shards: int, size_max: int) -> None:
    """In a hashed namespace, after 100 million changes of each shard."""
    parts = parts_between(b"", *even_cuts(shards), b"")
    point = encode(HASHED, parts)
    assert len(point) <= size_max
    assert decode(HASHED, point) == parts
