"""The stored directories are as unsettled as unsettled.py says, so the other tests prove what they claim."""

from __future__ import annotations

import pytest
from holdfast_node.cache.encoding import commands as shard_commands
from holdfast_node.cache.state import State
from holdfast_node.placement import commands
from holdfast_node.placement.plan import Phase
from holdfast_node.placement.state import PlacementState

from tests.release.migration import unsettled
from tests.release.migration.unsettled import CASES, CONDITIONAL, OVERWRITTEN, TAIL, UNDECIDED

pytestmark = pytest.mark.extended

NODES = (1, 2, 3)
PLACEMENT_GROUP = 1


class Directories:
    def __init__(self, name, home):
        unsettled.unpack(name, home)
        self.case = CASES[name]
        self.record = unsettled.record_of(name)
        self.levels = [unsettled.levels_of(home, node) for node in NODES]
        self.logs = {node: unsettled.logs_of(home, node) for node in NODES}

    def log(self, node, namespace):
        (group,) = self.record["groups"][namespace]
        return self.logs[node][group]

    def holders(self, namespace, key):
        """The nodes whose log has a write of this key."""
        groups = self.record["groups"][namespace]

        def has_it(node):
            entries = (entry for group in groups for entry in self.logs[node][group].values())
            return any(key.encode() in entry.data for entry in entries)

        return list(filter(has_it, NODES))

    def seals(self, node, namespace):
        """Whether each Seal in the namespace's logs decides its plan."""
        logs = (self.logs[node].get(group, {}) for group in self.record["groups"][namespace])
        return [seal.decides for log in logs for seal in unsettled.seals_in(log)]

    def placement(self, node):
        state = PlacementState()
        for command in unsettled.commands_in(self.logs[node][PLACEMENT_GROUP]):
            state.apply(commands.decode(command))
        return state


@pytest.fixture(scope="module", params=CASES)
def stored(request, tmp_path_factory):
    return Directories(request.param, tmp_path_factory.mktemp("unsettled"))


@pytest.mark.parametrize(("key", "node"), [(UNDECIDED, 1), (OVERWRITTEN, 3)])
def test_a_log_ends_with_an_entry_that_no_other_node_has(stored, key, node):
    log = stored.log(node, TAIL)

    assert stored.holders(TAIL, key) == [node]
    assert key.encode() in log[max(log)].data


def test_a_later_leader_has_put_another_entry_in_the_place_of_the_last_one_of_node_3(stored):
    log = stored.log(3, TAIL)

    assert stored.log(1, TAIL)[max(log)].term > log[max(log)].term


def test_node_3_lacks_acknowledged_writes(stored):
    missing = stored.record["missing on node 3"]

    assert CONDITIONAL in missing[TAIL]
    for namespace, keys in missing.items():
        assert [stored.holders(namespace, key) for key in keys] == [[1, 2]] * len(keys)


def test_the_plans_are_open(stored):
    plans = stored.record["plans"]

    for node in NODES:
        phases = {plan.namespace: plan.phase for plan in stored.placement(node).plans.values()}
        assert phases == {name: Phase.SEAL for name in plans if (node, name) != (3, "sealed")}
        assert {name: stored.seals(node, name) for name in plans} == {
            "moving": [],
            "merging": [False],
            "unsealed": [],
            "sealed": [] if node == 3 else [True],
        }


def test_the_move_has_its_copy(stored):
    (target,) = stored.placement(1).plans[stored.record["plans"]["moving"]].targets

    assert sum(target.group in stored.logs[node] for node in NODES) == 1


def test_the_levels_are_those_of_the_case(stored):
    case = stored.case
    active = 8 if case.is_active else case.level
    finalizing = 8 if case.finalized_by else case.level

    assert stored.levels == [(finalizing, active), (finalizing, active), (active, active)]
    assert stored.placement(1).level == active
    for groups in stored.record["groups"].values():
        logs = (stored.logs[node].get(group, {}) for node in NODES for group in groups)
        assert max(entry.level for log in logs for entry in unsettled.entries_in(log)) == case.level


def test_an_acknowledged_write_would_be_lost_under_the_rules_of_the_floor(stored):
    """Only where a device can be deleted that is not cached."""
    failures = []
    for level in (stored.case.level, 8):
        state = State()
        state.apply(shard_commands.encode_level(0, level))
        results = [state.apply(command) for command in unsettled.commands_in(stored.log(2, TAIL))]
        failures.append(sum(bool(result.error) for runs in results for run in runs for result in run))

    assert failures == [0, int(stored.case.has_tombstones)]
