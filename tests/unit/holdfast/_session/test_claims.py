"""Imported tokens, and what a session has seen without a token."""

from __future__ import annotations

from holdfast._session.claims import Span
from holdfast._session.seen import Seen
from holdfast.token import Token, TokenEntry

SHARD = Span(b"a", b"m")


def claiming(*indexes):
    seen = Seen(Token("c"))
    for index in indexes:
        seen.add_imported(Token("c", [TokenEntry(*SHARD, 2, index)]))
    return seen


def demanded(seen):
    return [entry.index for entry in seen.token_for([SHARD]).entries]


def test_a_claim_that_is_made_during_a_read_outlives_a_false_one_from_before():
    seen = claiming(10**9)
    sent = seen.claims.count
    seen.add_imported(Token("c", [TokenEntry(*SHARD, 2, 7)]))
    seen.add_imported(Token("c", [TokenEntry(*SHARD, 2, 5)]))
    assert demanded(seen) == [10**9]

    seen.claims.settle(SHARD, sent)
    assert demanded(seen) == [7]


def test_a_claim_ends_when_an_answer_covers_it():
    seen = claiming(7)
    seen.add(TokenEntry(*SHARD, 2, 6))
    assert seen.is_claimed(SHARD)
    seen.add(TokenEntry(*SHARD, 2, 7))
    assert not seen.is_claimed(SHARD)


def test_a_read_settles_only_its_own_shard():
    seen = claiming()
    seen.claims.add_unknown(Span(b"", b"z"))
    seen.claims.settle(SHARD, seen.claims.count)

    spans = Span(b"", b"a"), SHARD, Span(b"m", b"z")
    assert [seen.needs_leader(span) for span in spans] == [True, False, True]
    assert seen.exported() == Token("c")
