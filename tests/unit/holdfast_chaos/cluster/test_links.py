"""Links between two parties."""

from __future__ import annotations

import random

import pytest
from holdfast_chaos.cluster.links import CLIENTS, Links, between, both_ways

pytestmark = pytest.mark.extended


def test_a_link_is_one_direction():
    links = Links()
    links.cut([(1, 2)])

    assert links(1, 2).is_cut
    assert not links(2, 1).is_cut
    assert links(2, 1).is_plain


def test_healing_restores_every_link():
    """Cuts, delays and limits are removed."""
    links = Links()
    links.cut(between({1}, {2, 3}))
    links(3, CLIENTS).change(delay_s=0.1, jitter_s=0.1, bytes_per_s=10)
    links.heal()

    assert all(link.is_plain for link in links)


def test_a_partition_cuts_both_directions():
    assert between({1}, {2, 3}) == {(1, 2), (2, 1), (1, 3), (3, 1)}
    assert both_ways({(1, 2)}) == {(1, 2), (2, 1)}


def test_a_delay_consists_of_delay_jitter_and_transfer_time():
    """Separately, and together."""
    link = Links()(1, 2)
    link.change(delay_s=0.5, bytes_per_s=1000)
    assert link.late_s(100, random.Random(1)) == 0.6
    link.change(jitter_s=0.2)
    assert 0.6 <= link.late_s(100, random.Random(1)) <= 0.8


def test_waiting_streams_are_notified():
    """Once for every change."""
    calls: list[int] = []
    link = Links()(1, 2)
    link.waiting.add(lambda: calls.append(1))
    link.change(is_cut=True)
    link.change(is_cut=False)

    assert calls == [1, 1]
