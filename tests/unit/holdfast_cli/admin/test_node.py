"""holdfast_cli.admin.node: `node list` and `node show`."""

from __future__ import annotations

import time

from holdfast.v1 import placement_pb2

from tests.unit.holdfast_cli.console import Console, ScriptedPlacement, serving, shard


def test_list_as_json_has_the_promised_fields():
    """`node list -o json` gives id address http zone state pid version; null for an unknown pid."""
    nodes = [
        placement_pb2.Node(id=2, address="h:2", state=placement_pb2.Node.STATE_DOWN),
        placement_pb2.Node(id=1, address="h:1", http="h:3", zone="a", pid=7, version="0.1.0"),
    ]
    with serving(ScriptedPlacement([shard()], nodes, [])) as address:
        rows = Console().json("node", "list", "--endpoints", address)

    first = {
        "id": 1, "address": "h:1", "http": "h:3", "zone": "a", "state": "down", "pid": 7, "version": "0.1.0",
    }  # fmt: skip
    assert first.items() <= rows[0].items()
    assert (rows[1]["id"], rows[1]["state"], rows[1]["pid"]) == (2, "down", None)


def test_show_lists_the_existing_nodes_for_a_wrong_id():
    """Exit code 1, and the ids that exist."""
    with serving(ScriptedPlacement([shard()], [placement_pb2.Node(id=1)], [])) as address:
        result = Console().run("node", "show", "9", "--endpoints", address)

    assert (result.exit_code, "the nodes are 1" in result.stderr) == (1, True)


def placed(**more):
    """A node that the placement group knows."""
    fields = {"id": 3, "address": "h:3", "incarnation": 255, "weight": 50, "replicas": 4, "leaders": 1}
    return placement_pb2.Node(**{**fields, **more})


def test_fields_that_the_node_does_not_know_are_null():
    """A node that has no data of the placement group reports null for weight, load, replicas and leaders.

    The leader of that group knows the leaders and the load of a node only from the node's reports.
    """
    with serving(
        ScriptedPlacement([shard()], [placement_pb2.Node(id=1), placed(), placed(heard_ms_ago=9)], [])
    ) as address:
        unknown, silent, known = Console().json("node", "list", "--endpoints", address)

    names = ("weight", "replicas", "leaders", "incarnation")
    assert [known[name] for name in names] == [50, 4, 1, "00000000000000ff"]
    assert [unknown[name] for name in names] == [None, None, None, None]
    assert [silent[name] for name in (*names, "busy_percent")] == [50, 4, None, "00000000000000ff", None]


def test_a_node_is_serving_cordoned_draining_or_expected():
    """An expired cordon does not count."""
    later, past = int(time.time() * 1000) + 600_000, 1
    nodes = [
        placed(id=1),
        placed(id=2, cordoned_until_ms=past),
        placed(id=3, cordoned_until_ms=later),
        placed(id=4, draining=True, cordoned_until_ms=later),
        placed(id=5, expected=True),
    ]
    with serving(ScriptedPlacement([shard()], nodes, [])) as address:
        rows = Console().json("node", "list", "--endpoints", address)
        result = Console().run("node", "show", "3", "--endpoints", address)

    states = [row["standing"] for row in rows]
    assert states == ["serving", "serving", "cordoned", "draining", "expected"]
    assert "cordoned for 10 min more, weight 50" in result.stderr
