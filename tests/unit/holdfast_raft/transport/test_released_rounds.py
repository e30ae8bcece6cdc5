"""Read rounds in the messages of releases up to 0.4.0."""

from __future__ import annotations

import pytest
from holdfast_raft.transport.codec import decode, encode
from holdfast_raft.transport.messages import Hurry, RaftMessage, ReadRound, ReadRoundReply
from holdfast_raft.transport.released_rounds import encode_released
from holdfast_raft.v1 import peer_pb2 as pb


def envelope(*messages: dict[str, object]) -> bytes:
    return pb.Envelope(messages=messages).SerializeToString()


def test_a_round_is_one_confirm_and_a_request_for_each_followed_group() -> None:
    """All carry its nonce, and each request the term of its row."""
    groups = [{"group": 2, "term": 5}, {"group": 3, "term": 6}]

    assert encode_released(ReadRound(77, [2, 5, 3, 6], [4, 7, 8, 9])) == envelope(
        {"confirm": {"boot": 0, "counter": 77, "groups": groups}},
        {"group": 4, "term": 7, "index_request": {"request": 77}},
        {"group": 8, "term": 9, "index_request": {"request": 77}},
    )


def test_a_reply_is_one_confirm_reply_and_one_index_reply_for_each_index() -> None:
    """Index 0 is a refusal."""
    assert encode_released(ReadRoundReply(77, [2], [3, 6], [4, 7, 40, 8, 9, 0])) == envelope(
        {"confirm_reply": {"counter": 77, "groups": [2], "others": [{"group": 3, "term": 6}]}},
        {"group": 4, "term": 7, "index_reply": {"request": 77, "ok": True, "index": 40}},
        {"group": 8, "term": 9, "index_reply": {"request": 77, "ok": False}},
    )


@pytest.mark.parametrize(
    "part",
    [
        ReadRound(77, [2, 5], []),
        ReadRound(77, [], [2, 5]),
        ReadRoundReply(77, [2], [], []),
        ReadRoundReply(77, [], [2, 6], []),
        ReadRoundReply(77, [], [], [2, 5, 40]),
        ReadRoundReply(77, [], [], [2, 5, 0]),
    ],
)
def test_each_kind_of_row_is_read_as_it_was_sent(part: ReadRound | ReadRoundReply) -> None:
    """And no message is sent for the kinds that are absent."""
    assert decode(encode_released(part)) == [part]


def test_a_confirm_is_answered_with_its_own_boot_id_and_counter() -> None:
    """Both may use all of their 64 bits."""
    nonce = {"boot": 2**64 - 2, "counter": 2**64 - 1}
    [asked] = decode(envelope({"confirm": {**nonce, "groups": [{"group": 2, "term": 5}]}}))

    reply = encode_released(ReadRoundReply(asked.nonce, [2], [], []))

    assert asked.led == [2, 5]
    assert reply == envelope({"confirm_reply": {**nonce, "groups": [2]}})


def test_a_reply_to_a_process_of_an_earlier_release_has_no_nonce_of_this_one() -> None:
    """Not even with the same counter."""
    [reply] = decode(envelope({"confirm_reply": {"boot": 1, "counter": 77, "groups": [2]}}))

    assert reply.nonce >= 2**64


def test_the_index_of_a_refusal_is_not_used() -> None:
    """It is valid only if `ok` is set."""
    refusal = {"group": 2, "term": 5, "index_reply": {"request": 77, "ok": False, "index": 40}}

    assert decode(envelope(refusal)) == [ReadRoundReply(77, [], [], [2, 5, 0])]


def test_request_0_means_hurry_in_both_directions() -> None:
    """As in 0.4.0."""
    hurry, request = RaftMessage(2, 5, Hurry()), envelope({"group": 2, "term": 5, "index_request": {}})

    assert encode(hurry) == request
    assert decode(request) == [hurry]
