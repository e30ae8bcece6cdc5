"""The checker of locks: one holder at a time, and growing tokens."""

from __future__ import annotations

import pytest
from holdfast_chaos.checkers.services import locks
from holdfast_chaos.checkers.ttl import Clocks, Span

from tests.unit.holdfast_chaos.records import NS, Script, rules

pytestmark = pytest.mark.extended


def found(*holds: tuple[int, int, int], lost: bool = True, clocks: Clocks | None = None) -> list[str]:
    """holds: token, from and until in ms."""
    script = Script()
    for token, begin, end in holds:
        hold = {"client": token, "token": token, "from_ns": begin * NS, "until_ns": end * NS, "lost": lost}
        script.note(locks.HELD, hold, at=end, key="lock")
    return rules(locks.check(script.notes, clocks))


def test_holds_must_not_overlap():
    """Also not with a long hold before the previous one."""
    assert found((1, 0, 900), (2, 901, 2000)) == []
    assert found((1, 0, 900), (2, 899, 2000)) == ["two holders"]
    assert found((1, 0, 900), (2, 100, 200), (3, 300, 400)) == ["two holders"] * 2


def test_wrong_clocks_of_a_majority_excuse_two_holders_but_no_smaller_token():
    """Tokens do not rest on time."""
    wrong = Clocks([Span(0, 1000 * NS)] * 2)

    assert found((1, 0, 900), (2, 100, 2000), clocks=wrong) == []
    assert found((2, 0, 900), (2, 901, 2000), clocks=wrong) == ["token"]


def test_a_run_is_void_unless_a_lost_lease_has_changed_hands():
    """A lock that is always given back never depends on its time to live."""
    assert found((1, 0, 900), (2, 901, 2000), lost=False) == ["too little"]
