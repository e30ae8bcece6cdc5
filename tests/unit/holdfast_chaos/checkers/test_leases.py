"""The checker of runs with leases."""

from __future__ import annotations

import pytest
from holdfast_chaos.record_check import check_record

from tests.unit.holdfast_chaos.records import Script

pytestmark = pytest.mark.extended


def test_a_run_with_leases_is_void_unless_one_has_served_a_read():
    """The result counts those reads. A run without leases has no such result."""
    script = Script().get(None, at=(0, 1), served="LINEARIZABLE")

    def found(**settings):
        results = check_record(script.record(settings=settings))
        return [(each.verdict, each.checked) for each in results if each.checker == "leases"]

    assert found() == []
    assert found(leases=True) == [("void", "linearizable reads: 1, served by a lease: 0")]
    script.get(None, at=(2, 3), served="LINEARIZABLE", by_lease=True)
    assert found(leases=True) == [("valid", "linearizable reads: 2, served by a lease: 1")]
