"""What a node says while it loads its data."""

import logging

from holdfast_node.process.start_progress import StartProgress


def test_only_a_long_start_reports_its_progress(caplog):
    caplog.set_level(logging.INFO)
    progress = StartProgress(iter([0, 1, 2, 3]).__next__)

    for done in (1, 2, 3):
        progress.report("log", done, 4)

    assert caplog.messages == ["node.loading part=log percent=50"]
    assert "has read 50 % of its log" in progress.text
