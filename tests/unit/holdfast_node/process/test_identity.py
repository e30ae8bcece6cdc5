"""Which reports of peers stop a process, and what it stores about them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from holdfast_node.node.data_directory import (
    ClusterExistsError,
    DataDirectory,
    OutdatedError,
    RemovedError,
    SecondProcessError,
    check_not_removed,
)
from holdfast_node.process.identity import IdentityRules
from holdfast_node.recovery.survivor import GivenUpError

from tests.unit.holdfast_node.node.identities import metadata, placement

EPOCH = 5
RECOVERED_AS = 800
ELSEWHERE = "cache-9:7400"


class Process:
    """Node 3 of a cluster that was recovered without node 2. It is also its survivor."""

    def __init__(self, directory: DataDirectory) -> None:
        self.directory = directory
        self.stopping = asyncio.Event()
        self.given_up_as: list[int] = []
        self.reported: list[str] = []
        config = SimpleNamespace(node=3, advertise="cache-3:7400", data_dir=directory.path)
        core = SimpleNamespace(metadata=metadata(EPOCH, (1, 3), RECOVERED_AS), placement=placement())
        other_cluster = SimpleNamespace(met=lambda address, _boot: self.reported.append(address))
        self.rules = IdentityRules(config, directory, self.stopping, lambda *_: None)
        self.rules.connect(core, self, other_cluster)

    def latest(self) -> SimpleNamespace:
        return SimpleNamespace(incarnation=RECOVERED_AS, lost=[2])

    def give_up(self, incarnation: int) -> GivenUpError:
        self.given_up_as.append(incarnation)
        return GivenUpError(self.directory)


@pytest.fixture
def process(tmp_path: Path) -> Iterator[Process]:
    with DataDirectory.open(tmp_path, cluster_id="prod", node=3, shape=[], init=True) as directory:
        yield Process(directory)


STOPPING_REPORTS = {
    SecondProcessError: lambda rules: rules.identity_taken("another process runs"),
    OutdatedError: lambda rules: rules.met_unknown_node(4, ELSEWHERE),
    RemovedError: lambda rules: rules.left_out(EPOCH + 1),
    GivenUpError: lambda rules: rules.met_other_cluster(ELSEWHERE, 0, RECOVERED_AS + 1),
}


@pytest.mark.parametrize("reason", STOPPING_REPORTS)
def test_the_first_report_that_stops_a_process_stays_its_reason(process, reason):
    STOPPING_REPORTS[reason](process.rules)
    first = process.rules.displaced
    for report in STOPPING_REPORTS.values():
        report(process.rules)

    assert type(first) is reason
    assert process.rules.displaced is first
    assert process.stopping.is_set()
    assert process.given_up_as == ([RECOVERED_AS + 1] if reason is GivenUpError else [])


def test_a_removed_node_cannot_start_again(process):
    process.rules.left_out(EPOCH + 1)

    with pytest.raises(RemovedError):
        check_not_removed(process.directory.path)


def test_reports_that_prove_nothing_stop_nothing(process):
    process.rules.left_out(EPOCH)
    process.rules.met_unknown_node(2, ELSEWHERE)
    process.rules.met_other_cluster(ELSEWHERE, 0, RECOVERED_AS)

    assert process.rules.displaced is None
    assert not process.stopping.is_set()
    assert process.reported == [ELSEWHERE]


def test_a_blank_node_does_not_bootstrap_a_second_cluster(tmp_path):
    shape = [["default", "", "", 2, [1, 2, 3]]]
    with DataDirectory.open(tmp_path, cluster_id="prod", node=3, shape=shape, init=True) as directory:
        process = Process(directory)
        process.rules.met_other_cluster(ELSEWHERE, 0, RECOVERED_AS + 1)

    assert type(process.rules.displaced) is ClusterExistsError
    assert process.given_up_as == []


def test_only_a_node_that_was_given_up_learns_of_the_recovery(process):
    assert process.rules.recovered_without(2) == RECOVERED_AS
    assert process.rules.recovered_without(1) == 0
