"""When a host tells systemd that it has started."""

from __future__ import annotations

import pytest
from holdfast_node.monitoring.health import NodeCondition, ReplicaCondition
from holdfast_node.process.readiness import ATTEMPTS_MAX, STAGE_WAIT_S, HostStart, Report, Stage, judge

SERVING = Report(Stage.SERVING, "serving")
EMPTY = Report(Stage.EMPTY, "empty")
PROGRESS = Report(Stage.STARTING, "loading", has_progressed=True)


class Host:
    def __init__(self, processes: int) -> None:
        self.now = 0.0
        self.lines: list[str] = []
        self.start = HostStart(processes, lambda: self.now, lambda text: self.lines.extend(text.split("\n")))

    def count(self, prefix: str) -> int:
        return sum(line.startswith(prefix) for line in self.lines)


def test_a_host_is_ready_once_when_all_its_nodes_are():
    host = Host(2)
    host.start.record(1, SERVING)
    assert host.lines == ["STATUS=process 2 of 2: starting"]

    host.start.record(2, SERVING)
    host.start.record(2, SERVING)
    assert host.lines[1:] == ["STATUS=all 2 processes: serving", "READY=1"]


@pytest.mark.parametrize("stage", [Stage.EMPTY, Stage.LIMITED])
def test_a_node_that_waits_holds_the_start_up_for_a_bounded_time(stage):
    host = Host(1)
    host.now = 1000.0  # the time for loading does not count
    host.start.record(1, Report(stage, "why"))
    assert host.lines == ["STATUS=why"]

    host.now += STAGE_WAIT_S[stage]
    host.start.record(1, Report(stage, "why"))
    assert host.lines == ["STATUS=why", "READY=1"]


def test_an_empty_node_gets_time_to_join_once_the_first_one_serves():
    host = Host(2)
    host.start.record(2, EMPTY)
    host.now += 60
    host.start.record(2, EMPTY)
    host.start.record(1, SERVING)

    assert not host.count("READY")


def test_only_progress_extends_the_start():
    host = Host(1)
    for _ in range(100):
        host.now += 100
        host.start.record(1, PROGRESS)
        host.start.record(1, PROGRESS._replace(has_progressed=False))

    assert (host.count("EXTEND_TIMEOUT_USEC=120000000"), host.count("READY")) == (100, 0)


def test_a_process_that_keeps_ending_lets_the_start_fail_with_its_cause():
    host = Host(2)
    host.start.record(1, SERVING)
    for _ in range(10):
        host.now += 30
        host.start.record(2, PROGRESS)
        host.start.record(2, Report(Stage.FAILED, "the log is damaged"))
        host.start.ended(2, 1)

    assert (host.count("EXTEND"), host.count("READY")) == (ATTEMPTS_MAX, 0)
    assert host.lines[-1] == "STATUS=process 2 of 2: the log is damaged"


def test_a_host_that_stops_does_not_become_ready():
    host = Host(1)
    host.start.stopping()
    host.start.record(1, SERVING)

    assert host.lines == ["STOPPING=1", "STATUS=serving"]


def test_a_status_is_one_line_of_a_size_that_systemd_takes():
    host = Host(1)
    host.start.record(1, Report(Stage.FAILED, "first\nsecond " + "𝄞" * 5000))

    (line,) = host.lines
    assert line.startswith("STATUS=first second")
    assert len(line.encode()) < 4000


@pytest.mark.parametrize(
    ("second", "behind", "changes", "stage"),
    [
        (ReplicaCondition(2, True, ""), [], {}, Stage.SERVING),
        (ReplicaCondition(2, True, ""), [2], {}, Stage.STARTING),
        (ReplicaCondition(2, False, ""), [], {}, Stage.LIMITED),
        (ReplicaCondition(2, False, ""), [1], {}, Stage.STARTING),
        (ReplicaCondition(2, False, "", is_placement=True), [], {}, Stage.LIMITED),
        (ReplicaCondition(2, False, "a defect"), [], {}, Stage.FAILED),
        (ReplicaCondition(2, False, ""), [], {"disk_fault": "it hangs"}, Stage.FAILED),
        (ReplicaCondition(2, True, ""), [], {"disk_full": True}, Stage.LIMITED),
        (ReplicaCondition(2, True, ""), [2], {"disk_full": True}, Stage.STARTING),
    ],
)
def test_the_stage_of_a_node_is_that_of_its_worst_replica(second, behind, changes, stage):
    facts = NodeCondition((ReplicaCondition(1, True, ""), second), 0, False, False)._replace(**changes)

    assert judge(facts, behind, has_progressed=False).stage is stage
