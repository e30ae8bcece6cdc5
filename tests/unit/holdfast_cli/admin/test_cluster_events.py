"""holdfast_cli.admin.cluster_events: the table."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from click.testing import CliRunner
from holdfast.errors import Reason, error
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


def test_a_node_that_ignores_the_shard_does_not_list_all_events_as_its_own(monkeypatch):
    """Such a node is of release 0.7.0, and has no GetSuccessors."""

    async def get_successors(_request):
        raise error(Reason.INVALID, "no such method", field="method")

    async def list_events(_request):
        return ListEventsResponse(events=[{"kind": "election", "text": "about another shard"}])

    admin = SimpleNamespace(get_successors=get_successors, list_events=list_events)
    monkeypatch.setattr(cluster_events, "call_admin", lambda _, work: asyncio.run(work(admin)))

    shown = CliRunner().invoke(root, ["cluster", "events", "--shard", "5"])

    assert (shown.exit_code != 0, "about another shard" in shown.output) == (True, False)
