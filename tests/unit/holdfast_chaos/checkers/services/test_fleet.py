"""The checker of fleets, on the versions that updates have returned."""

import math

import pytest
from holdfast_chaos.checkers.services import fleet
from holdfast_chaos.history.record import Event, Type


def update(revision, version, began_ns=0):
    value = {"patch": {"a": revision}, "began_ns": began_ns, "revision": revision, "version": version}
    return Event(0, Type.NOTE, fleet.UPDATE, 10 * revision, key="lamp", value=value)


@pytest.mark.parametrize(
    ("versions", "is_wrong"),
    [([1, 2, 5], False), ([1, 0, 2], True), ([1, 3, 3], True), ([4, 0, 3], True)],
    ids=["reports between", "unknown", "another update's", "a later write's"],
)
def test_the_versions_of_updates_must_rise_with_their_revisions(versions, is_wrong):
    result = fleet.check(update(revision, version) for revision, version in enumerate(versions, 1))

    assert ("wrong version" in {finding.rule for finding in result.findings}) is is_wrong


@pytest.mark.parametrize(
    ("second", "is_wrong"),
    [(update(2, 0), False), (update(2, 3), False), (update(2, 3, began_ns=15), True)],
    ids=["unknown", "overlapping", "one after the other"],
)
def test_below_level_8_only_an_overlapping_update_may_have_given_its_version(second, is_wrong):
    result = fleet.check([update(1, 3), second], strict_since_ns=math.inf)

    assert ("wrong version" in {finding.rule for finding in result.findings}) is is_wrong
