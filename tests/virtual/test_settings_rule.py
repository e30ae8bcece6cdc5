"""Groups and own values on whole nodes, under faults."""

from __future__ import annotations

import pytest

from tests.virtual import settings_runs

pytestmark = pytest.mark.slow


def test_firmware_runs_what_the_model_predicts_under_kills_reshapes_and_a_restore():
    steps = settings_runs.run(1)

    assert min(steps[kind] for kind in ("kill", "split", "merge", "restore", "fetch", "abort", "undo")) > 0
