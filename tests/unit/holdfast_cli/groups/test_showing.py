from collections import Counter
from types import SimpleNamespace

import pytest
from holdfast_cli.groups import showing


@pytest.mark.parametrize("is_settled", [False, True])
def test_a_deletion_says_how_to_take_it_back_even_while_its_rollout_runs(monkeypatch, is_settled):
    notes = []
    monkeypatch.setattr(showing, "note", notes.append)
    rollout = SimpleNamespace(
        name="north-2", is_settled=is_settled, stands=True, problem="", counts=Counter()
    )
    deletion = SimpleNamespace(name="north", after=None, rollout=rollout)

    showing.print_prospects("fleet", [deletion], dry_run=False)

    assert notes[-1] == "`holdfast rollout undo north-2 -n fleet` brings group north back"
