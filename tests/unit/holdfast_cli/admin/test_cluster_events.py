"""holdfast_cli.admin.cluster_events: the table."""

from __future__ import annotations

from click.testing import CliRunner
from holdfast.v1.cluster_pb2 import ListEventsResponse
from holdfast_cli.admin import cluster_events
from holdfast_cli.app import root


def test_event_text_cannot_control_the_terminal_and_unknowns_are_stated(monkeypatch):
    """That is the end of a finding, and the events of a node. A repeated event has its latest time."""
    finding = {"kind": "finding", "text": "a\x1b[2J\nb", "last_ms": 9000, "state": "STATE_END_UNKNOWN"}
    storm = {"kind": "election", "text": "won", "last_ms": 60_000, "count": 40}
    missing = [{"node": 2, "problem": "runs an earlier release"}]
    answer = ListEventsResponse(events=[storm, finding], missing_nodes=missing, now_ms=70_000)
    monkeypatch.setattr(cluster_events, "call_admin", lambda *_: answer)

    shown = CliRunner().invoke(root, ["cluster", "events"])

    assert [" ".join(line.split()) for line in shown.stdout.splitlines()[1:]] == [
        "1970-01-01T00:01:00Z 10 s election 40 times in 60 s - won",
        r"- 70 s finding >= 9 s - a\x1b[2J\nb",
    ]
    assert shown.stderr == "events that only node 2 has seen are missing: it runs an earlier release\n"
