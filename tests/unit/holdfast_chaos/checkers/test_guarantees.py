"""The checker of session guarantees and of the age of reads."""

from __future__ import annotations

import pytest
from holdfast_chaos.checkers import guarantees

from tests.unit.holdfast_chaos.records import Script, rules

pytestmark = pytest.mark.extended

MINE = {"session": "mine"}


def violations(script: Script, **more: object) -> list[str]:
    return rules(guarantees.check(script.operations, script.notes, **more))


def two_writes() -> Script:
    return Script().put("a", at=(0, 1), revision=1, **MINE).put("b", at=(2, 3), revision=2, **MINE)


def test_a_session_reads_its_writes():
    """A SESSION read sees the writes of its own session, not necessarily those of others."""
    assert violations(two_writes().get("b", at=(4, 5), revision=2, level="SESSION", **MINE)) == []
    assert violations(two_writes().get("a", at=(4, 5), revision=1, level="SESSION", **MINE)) == [
        "read your writes"
    ]
    assert violations(two_writes().get(None, at=(4, 5), level="SESSION", **MINE)) == ["read your writes"]
    assert violations(two_writes().get("a", at=(4, 5), revision=1, level="SESSION")) == []


@pytest.mark.parametrize("first", ["SESSION", "BOUNDED", "ANY"])
def test_a_session_does_not_read_older_states(first):
    """A SESSION read sees what the session read before, at whatever level. A read at ANY may be older."""
    script = (
        Script()
        .put("a", at=(0, None))
        .put("b", at=(0, None))
        .get("b", at=(4, 5), revision=2, level=first, **MINE)
    )
    back = (
        Script()
        .put("a", at=(0, None))
        .put("b", at=(0, None))
        .get("b", at=(4, 5), revision=2, level=first, **MINE)
    )

    assert violations(script.get("a", at=(6, 7), revision=1, level="ANY", **MINE)) == []
    assert violations(back.get("a", at=(6, 7), revision=1, level="SESSION", **MINE)) == ["monotonic reads"]


def test_overlapping_operations_of_a_session_have_no_order():
    """They are concurrent if the client did not wait for the first one."""
    script = Script().put("a", at=(0, 1), revision=1).put("b", at=(2, 6), revision=2, **MINE)

    assert violations(script.get("a", at=(5, 7), revision=1, level="SESSION", **MINE)) == []


def test_operations_that_share_a_nanosecond_overlap():
    """Intervals are closed: a read that begins when a write ends need not see it."""
    script = Script().put("a", at=(0, 1), revision=1).put("b", at=(2, 5), revision=2, **MINE)

    assert violations(script.get("a", at=(5, 7), revision=1, level="SESSION", **MINE)) == []


def test_one_of_several_deletes_explains_an_absence():
    """Deletes before the revision that was seen do not count, and do not hide the later one."""
    script = (
        Script().put("a", at=(0, None)).delete(at=(0, 1), revision=1).put("b", at=(2, 3), revision=2, **MINE)
    )
    script.delete(at=(4, 5), revision=3)

    assert violations(script.get(None, at=(6, 7), level="SESSION", **MINE)) == []


def test_writes_of_a_session_have_growing_revisions():
    """For a key, and for a group, which has one counter for all its keys."""
    key = Script().put("a", at=(0, 1), revision=5, **MINE).put("b", at=(2, 3), revision=4, **MINE)
    shard = Script().put("a", at=(0, 1), revision=5, group=7, **MINE)
    shard.put("b", at=(2, 3), revision=4, group=7, key="other", **MINE)
    two = Script().put("a", at=(0, 1), revision=5, group=7, **MINE)
    two.put("b", at=(2, 3), revision=4, group=8, key="other", **MINE)

    assert [violations(script) for script in (key, shard, two)] == [
        ["monotonic writes"],
        ["monotonic writes"],
        [],
    ]


def test_writes_follow_reads():
    """A write gets a greater revision than anything its session has read."""
    script = Script().put("a", at=(0, None)).get("a", at=(1, 2), revision=5, level="ANY", **MINE)

    assert violations(script.put("b", at=(3, 4), revision=5, **MINE)) == ["writes follow reads"]


def test_a_token_carries_what_a_session_has_seen():
    """The session that receives it has seen everything that the other one had seen by then."""
    given = two_writes().note("token", {"from": "mine", "to": "yours"}, at=3.5)
    given.get("a", at=(4, 5), revision=1, level="SESSION", session="yours")
    earlier = two_writes().note("token", {"from": "mine", "to": "yours"}, at=1.5)
    earlier.get("a", at=(4, 5), revision=1, level="SESSION", session="yours")

    assert violations(given) == ["read your writes"]
    assert violations(earlier) == []


def test_a_replica_has_applied_what_the_session_has_seen():
    """The index in the answer is not below an index of the same group that the session has seen."""

    def script(group: int, level: str) -> Script:
        return (
            Script().put("a", at=(0, 1), revision=1, group=1, applied_index=9, **MINE)
            .get("x", at=(2, 3), revision=1, key="other", level=level, group=group, applied_index=8, **MINE)
        )  # fmt: skip

    assert violations(script(1, "SESSION")) == ["token"]
    assert violations(script(2, "SESSION")) == []
    assert violations(script(1, "ANY")) == []


def test_an_absence_needs_a_reason():
    """A possibly newer delete that had begun, a time to live, or eviction."""

    def absent(script: Script) -> Script:
        return script.get(None, at=(8, 9), level="SESSION", **MINE)

    assert violations(absent(two_writes())) == ["read your writes"]
    assert violations(absent(two_writes().delete(at=(4, None)))) == []
    assert violations(absent(two_writes().delete(at=(4, 5), revision=3))) == []
    assert violations(absent(two_writes().delete(at=(10, 11), revision=3))) == ["read your writes"]
    assert violations(absent(Script().put("a", at=(0, 1), revision=1, ttl_ms=5, **MINE))) == []
    assert violations(absent(two_writes()), evicting=True) == []


def test_an_older_delete_does_not_explain_an_absence():
    """The key was seen at revision 2, so a delete at revision 1 is older."""
    script = (
        Script().put("a", at=(0, None)).delete(at=(0, 1), revision=1).put("b", at=(2, 3), revision=2, **MINE)
    )

    assert violations(script.get(None, at=(4, 5), level="SESSION", **MINE)) == ["read your writes"]


def test_a_deleted_key_stays_absent_for_the_session():
    """One delete explains all later absences, also in its own session. A later write is seen again."""
    own = two_writes().delete(at=(4, 5), revision=3, **MINE)
    unknown = two_writes().delete(at=(4, None))
    for script in (own, unknown):
        for at in (6, 8, 10):
            script.get(None, at=(at, at + 1), level="SESSION", **MINE)
        script.put("c", at=(12, 13), revision=4).get("c", at=(14, 15), revision=4, level="SESSION", **MINE)

    assert violations(own) == []
    assert violations(unknown) == []


def test_a_deleted_key_does_not_reappear_in_a_session():
    """A session that saw the absence must not see the old value again."""
    for end, revision in ((3, 2), (None, None)):
        script = Script().put("a", at=(0, 1), revision=1, **MINE).delete(at=(2, end), revision=revision)
        script.get(None, at=(4, 5), level="SESSION", **MINE)

        assert violations(script.get("a", at=(6, 7), revision=1, level="SESSION", **MINE)) == [
            "monotonic reads"
        ]


def test_a_touch_does_not_change_the_revision_of_a_value():
    """After a touch, reads still return the revision of the last write."""
    script = (
        Script().put("a", at=(0, 1), revision=1, **MINE).op("touch", at=(2, 3), revision=2, ttl_ms=90, **MINE)
    )

    assert violations(script.get("a", at=(4, 5), revision=1, level="SESSION", **MINE)) == []


def test_a_linearizable_read_sees_acknowledged_writes():
    """Of any session."""
    script = two_writes()

    assert violations(script.get("a", at=(4, 5), revision=1)) == ["real time"]


def test_a_bounded_read_is_no_older_than_its_bound():
    """It sees everything that was acknowledged earlier than that; newer writes may be missing."""
    bounded = {"level": "BOUNDED", "bound_ms": 10}

    assert violations(two_writes().get("a", at=(12, 13), revision=1, **bounded)) == []
    assert violations(two_writes().get("a", at=(14, 15), revision=1, **bounded)) == ["bounded"]
    assert violations(two_writes().get("a", at=(14, 15), revision=1, **bounded), slack_ms=5) == []
    assert violations(two_writes().get(None, at=(14, 15), **bounded)) == ["bounded"]


def test_the_age_in_an_answer_is_within_the_bound():
    """Unless the read was served at a stronger level."""
    bounded = {"level": "BOUNDED", "bound_ms": 10, "age_ms": 11}

    assert violations(two_writes().get("b", at=(4, 5), revision=2, **bounded)) == ["age"]
    assert violations(two_writes().get("b", at=(4, 5), revision=2, served="LINEARIZABLE", **bounded)) == []


def test_reads_at_any_have_no_guarantee():
    """They may be arbitrarily old."""
    assert violations(two_writes().get("a", at=(900, 901), revision=1, level="ANY", **MINE)) == []
