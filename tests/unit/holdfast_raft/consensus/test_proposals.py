"""Every caller that waits is answered exactly once."""

from __future__ import annotations

from holdfast_raft.consensus.proposals import AppliedWaits, EntryTimes, Proposal, Proposals
from holdfast_raft.errors import DeadlinePassed, LeadershipLost, Superseded


def proposal(out: list[object], term: int = 3, deadline: float = 10.0) -> Proposal:
    return Proposal(term, 5, None, deadline, out.append, EntryTimes(0.0))


def test_an_entry_of_another_term_at_its_index_refuses_the_proposal() -> None:
    """The proposal will never be applied, so its outcome is known."""
    proposals, out = Proposals(), []
    proposals.add(7, proposal(out, term=3))

    assert proposals.pop(7, term=4) is None
    assert isinstance(out[0], Superseded)
    assert proposals.size_bytes == 0


def test_a_proposal_past_its_deadline_is_unknown_and_answered_once() -> None:
    """Its entry may still be committed, but the caller receives no second answer."""
    proposals, out = Proposals(), []
    proposals.add(7, proposal(out, deadline=10.0))
    proposals.expire(9.9)
    assert out == []

    proposals.expire(10.0)
    proposals.fail_all(LeadershipLost("gone"))

    assert [type(o) for o in out] == [DeadlinePassed]
    assert proposals.pop(7, 3) is None


def test_the_end_of_a_leadership_answers_every_proposal() -> None:
    """All receive the same error, and the window is empty again."""
    proposals, out = Proposals(), []
    proposals.add(7, proposal(out))
    proposals.add(8, proposal(out))

    proposals.fail_all(LeadershipLost("gone"))

    assert [type(o) for o in out] == [LeadershipLost] * 2
    assert (len(proposals), proposals.size_bytes) == (0, 0)


def test_waits_are_answered_in_index_order_once_reached() -> None:
    """An applied index answers the waits for it and for lower ones only."""
    waits, out = AppliedWaits(), []
    for index in (9, 5, 7):
        waits.add(index, 10.0, lambda error, index=index: out.append((index, error)))

    waits.reached(7)

    assert out == [(5, None), (7, None)]
    assert len(waits) == 1


def test_waits_end_at_their_deadline() -> None:
    """With DeadlinePassed."""
    waits, out = AppliedWaits(), []
    waits.add(5, 1.0, out.append)
    waits.add(6, 3.0, out.append)

    waits.expire(2.0)
    waits.reached(99)

    assert isinstance(out[0], DeadlinePassed)
    assert out[1] is None
