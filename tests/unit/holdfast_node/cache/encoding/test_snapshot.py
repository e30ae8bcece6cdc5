"""Images, chunks and restores. tests/property/test_cache_model.py compares restored with live states."""

from __future__ import annotations

import sys

import pytest
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.commands import Run
from holdfast_node.cache.encoding.snapshot import CorruptImageError
from holdfast_node.cache.keyspace.history import author_of
from holdfast_node.cache.seal import OtherSource, Seal, Target
from holdfast_node.cache.state import State
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.limits import CHUNK_BYTES_MAX
from holdfast_node.v1 import snapshot_pb2 as pb

from tests.entries import SESSION, STAMP, apply, copy_of, operation, put
from tests.unit.holdfast_node.dictionaries import trained


def large() -> State:
    """A state with several pages, large values, and one session larger than a chunk."""
    state = State()
    for batch in range(3):
        first = batch * 1000 + 1
        data = [
            operation("put", b"k%05d" % i, i, value=bytes(i % 700), ttl_ms=1000 * (i % 3))
            for i in range(first, first + 1000)
        ]
        state.apply(commands.encode_batch(STAMP, [Run(SESSION, 0, data)]))
    put(state, b"huge", bytes(900_000))
    return state


@pytest.mark.slow
def test_a_restored_state_equals_the_original() -> None:
    """It has the same keys, deadlines, sessions, history and counts."""
    state = large()
    twin = copy_of(state)
    assert twin.digest() == state.digest()
    assert twin.stats() == state.stats()
    assert list(twin.events_after(0)) == list(state.events_after(0))
    assert twin.next_deadline() == state.next_deadline()
    put(twin, b"k00001", b"other")
    assert twin.digest() != state.digest()


def test_authors_are_part_of_the_state() -> None:
    """They survive a split and a snapshot, and count towards the history's size."""
    state = State()
    state.apply(commands.encode_level(STAMP, 2))
    runs = [Run(b"", 0, [operation("put", b"a")], "ann"), Run(b"", 0, [operation("put", b"b")])]
    state.apply(commands.encode_batch(STAMP, runs))
    assert copy_of(state).stats() == state.stats()

    state.apply(commands.encode_seal(STAMP, Seal(1, True, (Target(7, b"", b"m", (1,)),))), None, (9, 2))
    part = copy_of(state.cut(b"", b"m", 2))
    assert [author_of(event) for piece in part.history() for event in piece.events] == [
        ("ann", STAMP),
        ("", 0),
    ]


def test_a_state_has_the_same_digest_in_every_release() -> None:
    """The recorded digest is that of release 0.1.0. Names in seal.py are a part of it: do not change them.

    During an upgrade, replicas of several releases are compared by their digests.
    """
    state = State()
    apply(state, operation("put", b"a", value=b"1", ttl_ms=9), session=SESSION)
    seal = Seal(5, True, (Target(7, b"", b"", (1, 2, 3)),), (OtherSource(4, 9, 2),))
    state.apply(commands.encode_seal(STAMP, seal), None, (10, 2))
    assert state.digest() == "c7c7c003f47aaf99bb7510fbc78e605e9750c3271c07312d937972a4a72010f1"


def test_chunks_are_bounded() -> None:
    """A chunk holds about 256 KiB, or a single larger value."""
    image = large().freeze()
    sizes = [len(chunk) for chunk in image.chunks()]
    image.release()
    assert max(sizes) < 1_000_000
    assert sum(size > CHUNK_BYTES_MAX * 5 // 4 for size in sizes) == 2, "the huge value: key and event"


def test_events_and_results_come_in_small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each is a message of its own, so they take much longer to encode than their bytes suggest."""
    monkeypatch.setattr("holdfast_node.cache.encoding.snapshot._EVENTS_PER_CHUNK", 20)  # most are in blocks
    image = large().freeze()
    chunks = [pb.Chunk.FromString(chunk) for chunk in image.chunks()]
    image.release()

    assert max(len(chunk.events.events) for chunk in chunks) == 20
    assert max(len(session.applied) for chunk in chunks for session in chunk.sessions.sessions) == 200


@pytest.mark.slow
@pytest.mark.parametrize("is_first_read_first", [True, False])
def test_images_may_overlap(is_first_read_first: bool) -> None:
    """Each image shows its own moment, in whichever order images are read and released, and despite later
    writes.
    """
    state = large()
    first_digest, first = state.digest(), state.freeze()
    put(state, b"k00001", b"1")
    second_digest, second = state.digest(), state.freeze()
    put(state, b"k00001", b"2")
    apply(state, operation("put", b"k00001", 4000, value=b"3"), session=SESSION)
    read = [(first, first_digest), (second, second_digest)]
    for image, digest in read if is_first_read_first else reversed(read):
        steps = image.digest_steps()
        next(steps)
        put(state, b"k00002", b"behind what was read")
        put(state, b"k02500", b"written while the image is read")
        assert list(steps)[-1] == digest
        image.release()
    second.release()
    assert state.get(b"k00001") is not None


def test_an_image_releases_each_page_that_it_has_read() -> None:
    state = large()
    first = state.pages.image()[1][0]
    references = sys.getrefcount(first)
    chunks = state.freeze().chunks()
    next(chunks)
    assert sys.getrefcount(first) == references + 1
    next(chunks)  # the chunk with that page
    next(chunks)
    assert sys.getrefcount(first) == references


def refused(chunks: list[bytes], reason: str) -> None:
    builder = State().builder()
    with pytest.raises(CorruptImageError, match=reason):  # noqa: PT012 -- any chunk may be the one
        for chunk in chunks:
            builder.feed(chunk)
        State.restored(builder)


def chunks_of(state: State) -> list[bytes]:
    image = state.freeze()
    chunks = list(image.chunks())
    image.release()
    return chunks


def test_a_snapshot_of_another_format_is_refused() -> None:
    """The message names the unknown format."""
    for unknown in (1, 6):
        head = pb.Chunk(head=pb.Head(format=unknown))
        refused([head.SerializeToString()], f"format {unknown} is not known; this release reads 2 to 5")
    refused([b""], "first chunk")
    refused([b"\xff"], "chunk refused")


@pytest.mark.slow
def test_a_snapshot_without_its_tail_is_refused() -> None:
    """A snapshot that ends early, continues after its tail or has two heads never becomes a state."""
    chunks = chunks_of(large())
    refused(chunks[:-1], "before its tail")
    refused([*chunks, chunks[1]], "follows the tail")
    refused([chunks[0], *chunks], "or there are two")
    refused(chunks[1:], "first chunk")
    refused(chunks[:1] + chunks[2:], "differ")


def test_a_damaged_part_is_refused() -> None:
    """The message names the damage: records without a header, contradictory sessions, events out of order."""
    head = chunks_of(State())[0]
    record = pb.Chunk(records=pb.Records(keys=[b"a"], records=[b"short"]))
    refused([head, record.SerializeToString()], "no header")
    applied = pb.Applied(sequence=1)
    session = pb.Session(id=SESSION, until_ms=5, applied=[applied, applied])
    refused([head, pb.Chunk(sessions=pb.Sessions(sessions=[session])).SerializeToString()], "twice")
    parts = [pb.Session(id=SESSION, until_ms=5), pb.Session(id=SESSION, until_ms=6)]
    refused([head, pb.Chunk(sessions=pb.Sessions(sessions=parts)).SerializeToString()], "differ")
    events = [pb.Event(kind=2, key=b"a", revision=2), pb.Event(kind=2, key=b"a", revision=1)]
    refused([head, pb.Chunk(events=pb.Events(events=events)).SerializeToString()], "order")
    event = pb.Event(kind=1, key=b"a", revision=1, record=b"x")
    refused([head, pb.Chunk(events=pb.Events(events=[event])).SerializeToString()], "no header")


@pytest.mark.slow
@pytest.mark.parametrize("level", [0, LEVEL_MAX])
def test_compressed_pages_are_stored_as_they_are_at_any_level(level: int) -> None:
    state = large()
    state.apply(commands.encode_level(STAMP, level))
    digest = state.digest()
    for seed, key in enumerate([b"k00100", b"k02000"]):
        state.pages.repack(key, trained(seed))

    twin, chunks = copy_of(state), chunks_of(state)

    assert (twin.digest(), twin.stats(), list(twin.events_after(0))) == (
        digest,
        state.stats(),
        list(state.events_after(0)),
    )
    parsed = list(map(pb.Chunk.FromString, chunks))
    has_new = [[bool(each.dictionary), bool(each.records.pages), bool(each.events.blocks)] for each in parsed]
    assert list(map(any, zip(*has_new, strict=True))) == [True] * 3
    for at, chunk in enumerate(chunks):
        if any(has_new[at]):
            refused(
                [*chunks[:at], chunk[:99] + bytes([chunk[99] ^ 1]) + chunk[100:], *chunks[at + 1 :]],
                "refused",
            )
