"""A batch of unary calls gives what its calls give one by one. batch_runs.py describes the check."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.property.batch_runs import SEEDS, run


@pytest.mark.slow
def test_batched_calls_give_the_same_results_as_single_calls() -> None:
    """Whatever their users, request ids and deadlines. The runs must reach every kind of ending."""
    endings = sum(map(run, range(SEEDS)), Counter())

    refused = ("CONDITION_FAILED", "PERMISSION_DENIED", "INVALID", "BAD_TOKEN", "BUSY", "DEADLINE")
    assert {*(f"{reason} REFUSED" for reason in refused), "BUSY UNKNOWN", "DEADLINE UNKNOWN"} <= set(endings)
    assert endings["OK"] > endings.total() / 3
