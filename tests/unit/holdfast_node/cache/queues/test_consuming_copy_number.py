"""A consumer whose copy number is raised gets all keys again, and keeps its queue."""

from __future__ import annotations

from holdfast.errors import Reason
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.op import CACHED, CONFIRM, PUT, TAKE, Confirm, Op, Take
from holdfast_node.cache.policy import Consumer, Policy
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State
from msgspec.structs import replace

from tests.entries import STAMP, apply_decoded

FIRST = Consumer(1, "database", stores=True, copies=True)
AGAIN = FIRST._replace(copy_number=1)


def apply(state, sequence, op):
    op = replace(op, sequence=sequence, not_after=STAMP + 1000)
    result = apply_decoded(state, op, STAMP)
    assert not result.error


def take(state, span=EVERYWHERE, copy_number=0):
    return state.read(Op(0, TAKE, b"", range=span, limit=9, feature=Take(1, copy_number=copy_number)))


def confirmation(page):
    return Op(0, CONFIRM, b"", range=page.span, feature=Confirm(1, page.revision))


def copied_shard(key, span=EVERYWHERE):
    """With the confirmation that has ended its first copy."""
    state = State(Policy(epoch=1, consumers=(FIRST,)))
    apply(state, 1, Op(0, PUT, key, value=b"v", meaning=CACHED))
    apply(state, 2, late := confirmation(take(state, span).changes))
    assert not take(state, span).changes.changes
    return state, late


def raise_number(state):
    state.apply(commands.encode_policy(STAMP, Policy(epoch=2, consumers=(AGAIN,))))


def test_an_earlier_receipt_does_not_end_the_new_copy():
    """Also if nothing was written between the two. A Take can wait until the shard has the number."""
    state, late = copied_shard(b"a")
    assert take(state, copy_number=1).error == Reason.BUSY
    raise_number(state)
    apply(state, 3, late)
    apply(state, 4, Op(0, PUT, b"b", value=b"v"))
    page = take(state, copy_number=1).changes
    assert [(each.key, each.copied) for each in page.changes] == [(b"a", True), (b"b", False)]


def test_a_merge_copies_the_keys_of_a_source_that_has_missed_the_number():
    """It was sealed before it learned of it."""
    (lower, _), (upper, late) = (
        copied_shard(b"a", KeyRange(b"", b"m")),
        copied_shard(b"z", KeyRange(b"m", b"")),
    )
    apply(upper, 3, Op(0, PUT, b"y", value=b"v", meaning=CACHED))
    late = replace(late, if_revision=take(upper).changes.revision)
    raise_number(lower)
    for group, state in enumerate((lower, upper), 1):
        state.apply(commands.encode_seal(STAMP, Seal(group, True, (Target(9, b"", b"", (1,)),))))
    whole = State.joined([lower, upper], [1, 2], lower.policy)
    apply(whole, 4, late)
    assert [each.key for each in take(whole).changes.changes] == [b"a", b"y", b"z"]
