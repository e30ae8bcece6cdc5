"""The findings about what fills up, expires or waits for an operator."""

from __future__ import annotations

import time

import pytest
from holdfast._shared.status.overview import Overview
from holdfast.v1 import access_pb2
from holdfast.v1 import placement_pb2 as pb
from holdfast_node.access.authorizer import Authorizer
from holdfast_node.access.table import FIRST_PERMISSIONS, REVOKED, TOKEN, AccessTable
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.status import upkeep

DAY_MS = 86_400_000


def texts(problems):
    return [problem.text for problem in problems]


def check_of(kind, message, count=1):
    rows = {}
    for name in map(str, range(count)):
        if kind == TOKEN:
            message.id = name
        rows[kind + name] = message.SerializeToString()
    return upkeep.AccessCheck(Authorizer(AccessTable(1, FIRST_PERMISSIONS | rows)))


@pytest.mark.parametrize(
    ("table", "highest_silent", "limit"),
    [("nodes", 54, 64), ("node ids", 55_704, 65_535), ("namespaces", 217, 256), ("shards", 870, 1024)],
)
def test_a_table_is_reported_above_85_percent(table, highest_silent, limit):
    def found(count):
        sizes = {"nodes": 1, "node ids": 1, "namespaces": 1, "shards": 1, table: count}
        nodes = [pb.Node(id=sizes["node ids"])] * sizes["nodes"]
        overview = Overview("test", 1, [None] * sizes["shards"], nodes, [], None, {})
        return texts(upkeep.table_problems(overview, [pb.Namespace()] * sizes["namespaces"]))

    assert found(highest_silent) == []
    assert found(highest_silent + 1) == [f"the cluster uses {highest_silent + 1} of at most {limit} {table}"]


@pytest.mark.slow
def test_revocations_fill_the_access_table_by_number_or_by_size():
    small = access_pb2.Revocation(key="a")
    large = access_pb2.Revocation(key="a" * 64, name="n" * 128)

    assert check_of(REVOKED, small, 15_000).problems(0) == []
    assert texts(check_of(REVOKED, small, 17_000).problems(0)) == [
        "the access table uses 17002 of at most 20000 entries, with 0 tokens and 17000 revocations"
    ]
    assert "2.8 MiB of at most 3" in check_of(REVOKED, large, 15_000).problems(0)[0].text


def test_tokens_stop_counting_when_they_expire():
    check = check_of(TOKEN, access_pb2.ApiToken(expires_ms=DAY_MS), 18_000)

    assert [problem.kind for problem in check.problems(0)] == ["access-table-full"]
    assert check.problems(DAY_MS) == []


@pytest.mark.parametrize(("age_days", "days_left", "count"), [(350, 13, 1), (350, 15, 0), (1, 1, 0)])
def test_only_a_long_lived_token_is_reported_before_it_expires(age_days, days_left, count):
    now_ms = round(1000 * time.time())
    token = access_pb2.ApiToken(created_ms=now_ms - age_days * DAY_MS, expires_ms=now_ms + days_left * DAY_MS)

    assert [problem.kind for problem in check_of(TOKEN, token).problems(now_ms)] == ["token-expiry"] * count


def test_an_upgrade_is_unfinished_until_all_nodes_have_it_and_it_is_finalized():
    old, new, unknown = pb.Node(version="1.0"), pb.Node(version="1.1"), pb.Node()

    assert texts(upkeep.upgrade_problems([old, new], LEVEL_MAX)) == [
        "the nodes run different versions: 1.0, 1.1"
    ]
    assert "not finalized" in texts(upkeep.upgrade_problems([new, new], LEVEL_MAX - 1))[0]
    assert texts(upkeep.upgrade_problems([new, unknown], LEVEL_MAX)) == []


def test_policies_that_only_optimize_may_stay_paused():
    planning = pb.Planning(paused=["POLICY_MERGE", "POLICY_BALANCE", "POLICY_REPLACE"])

    assert texts(upkeep.planner_problems(planning)) == ["the planner is paused for: replace"]
