"""Another cluster of the same name is reported while its nodes keep in contact."""

from __future__ import annotations

from holdfast_node.monitoring.other_cluster import FORGET_AFTER_S, OtherCluster


def test_only_a_process_that_stays_is_reported_and_only_while_it_does(caplog):
    """A node that ends at each of its starts is no cluster. The log has one line for each address."""
    now = 0.0
    other = OtherCluster("blue", lambda: now)
    for now in range(6):
        other.met("restarts:1", now)
        other.met("stays:1", 7)
    assert other.addresses() == ["stays:1"]
    assert caplog.text.count("two clusters are named 'blue': the other one is at stays:1.") == 1
    now += FORGET_AFTER_S
    assert other.problems() == []
