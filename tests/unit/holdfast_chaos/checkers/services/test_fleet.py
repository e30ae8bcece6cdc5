"""The checker of fleets, on the versions that updates have returned."""

import pytest
from holdfast_chaos.checkers.services import fleet
from holdfast_chaos.history.record import Event, Type


def update(revision, version):
    value = {"patch": {"a": revision}, "began_ns": 0, "revision": revision, "version": version}
    return Event(0, Type.NOTE, fleet.UPDATE, 10 * revision, key="lamp", value=value)


@pytest.mark.parametrize(
    ("versions", "is_wrong"),
    [([1, 2, 5], False), ([1, 0, 2], True), ([1, 3, 3], True), ([4, 0, 3], True)],
    ids=["reports between", "unknown", "another update's", "a later write's"],
)
def test_the_versions_of_updates_must_rise_with_their_revisions(versions, is_wrong):
    result = fleet.check(update(revision, version) for revision, version in enumerate(versions, 1))

    assert ("wrong version" in {finding.rule for finding in result.findings}) is is_wrong
