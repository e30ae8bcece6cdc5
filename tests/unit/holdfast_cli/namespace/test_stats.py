"""holdfast_cli.namespace.stats: sums, rates, percentiles, and what `namespace show` says without them."""

from __future__ import annotations

from holdfast.v1 import placement_pb2 as pb

from tests.unit.holdfast_cli.console import Console, serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin

SHOP = pb.Namespace(name="shop", shards=2, budget_bytes=1024, bytes=512, limits={"operations_per_s": 100})
REFUSALS = [{"reason": "BUSY", "limit": "operations_per_s", "count": 20}]
FIGURES = pb.GetNamespaceFiguresResponse(
    latency_bounds_s=[0.001, 0.002],
    nodes=[
        {
            "node": 1,
            "total": {"reads": [500, 100, 0], "hits": 450, "misses": 150, "refusals": REFUSALS},
            "earlier": {"reads": [500, 0, 0], "hits": 350, "misses": 150},
            "earlier_ms_ago": 10_000,
        },
        {"node": 2, "total": {"reads": [0, 200, 0], "hits": 50, "misses": 150}, "earlier_ms_ago": 5000},
        {"node": 3, "problem": "it is down"},
    ],
)


def show(namespace=SHOP, **scripts):
    with serving(
        ScriptedAdmin(ListNamespaces=pb.ListNamespacesResponse(namespaces=[namespace]), **scripts)
    ) as address:
        words = ("namespace", "show", "shop", "--endpoints", address)
        return Console().json(*words), Console().run(*words)


def test_the_figures_are_sums_over_the_nodes():
    """Each node's rate is that of its own period."""
    found, text = show(GetNamespaceFigures=FIGURES)

    total, recent = found["partial"]["total"], found["partial"]["recent"]
    assert (total["reads"], total["hit_ratio"], total["read_p50_ms"], total["write_p50_ms"]) == (
        800,
        0.625,
        0.8,
        None,
    )
    assert (recent["reads_per_s"], recent["hit_ratio"], recent["read_p50_ms"]) == (50, 0.4, 1.5)
    assert recent["refusals_by_cause"] == {"limits.operations_per_s": 2}
    assert found["unanswered"] == [{"node": 3, "problem": "it is down"}]
    rows = [" ".join(line.split()) for line in text.stdout.splitlines()]
    assert {"budget 512 B 2.0 KiB 25 %", "max-rate >= 50 100 >= 50 %", "hit ratio 40.0 % 62.5 %"} <= set(rows)


def test_a_sum_that_lacks_a_node_is_not_given_as_the_total():
    """That node may have served everything."""
    found, _ = show(GetNamespaceFigures=FIGURES)
    assert {found["watches"], *found["total"].values(), *found["recent"].values()} == {None}

    whole = pb.GetNamespaceFiguresResponse(latency_bounds_s=FIGURES.latency_bounds_s, nodes=FIGURES.nodes[:2])
    found, _ = show(GetNamespaceFigures=whole)
    assert (found["watches"], found["total"]["reads"], found["partial"]) == (0, 800, None)


def test_figures_that_cannot_be_fetched_are_unknown():
    """The settings are shown all the same."""
    found, text = show()

    assert (found["shards"], found["total"], found["recent"]) == (2, None, None)
    assert (text.exit_code, "unknown" in text.stdout, "not support" in text.stderr) == (0, True, True)


def test_a_budget_is_not_shown_where_a_limit_on_bytes_takes_its_place():
    limited = pb.Namespace(name="shop", shards=2, budget_bytes=1024, limits={"bytes": 4096})

    found, text = show(limited, GetNamespaceFigures=FIGURES)

    assert (found["budget_bytes"], "budget" in text.stdout) == (1024, False)
    assert "budget bytes" in show(GetNamespaceFigures=FIGURES)[1].stdout
