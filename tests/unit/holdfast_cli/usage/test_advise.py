"""holdfast_cli.usage.advise: the sentence that follows from a prediction."""

from __future__ import annotations

import pytest
from holdfast.v1 import placement_pb2 as pb
from holdfast_cli.usage.advise import advice_of
from holdfast_cli.usage.simulation import FACTORS, Prediction

from tests.unit.holdfast_cli.console import Console, serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin


@pytest.mark.parametrize(
    ("ratios", "advice"),
    [
        (
            (0.4, 0.5, 0.6, 0.7),
            "Raising --budget to 2.0 KiB would add 10.0 points and avoid 20 % of the misses.",
        ),
        ((0.0, 0.0, 0.0, 0.9), "Raising --budget to 4.0 KiB"),
        ((0.7, 0.9, 0.9, 0.9), "The size fits: half of it would lose 20.0 points"),
        ((1.0, 1.0, 1.0, 1.0), "Lowering --budget to 512 B"),
    ],
)
def test_the_advice_names_the_smallest_size_that_helps(ratios, advice):
    """Or says that a change is not worth it."""
    found = Prediction(5000, 60, ratios[1], 5000, 1000, dict(zip(FACTORS, ratios, strict=True)))

    assert advice_of(found, "budget_bytes", 1024).startswith(advice)


@pytest.mark.parametrize(
    ("settings", "setting", "advice"),
    [
        ({"eviction": "EVICTION_NOEVICT"}, "budget_bytes", "never evicts"),
        ({"limits": {"bytes": 1 << 30}}, "max_bytes", "Too few reads"),
        ({"limits": {"keys": 10}}, "max_keys", "Too few reads"),
    ],
)
def test_nothing_is_guessed(settings, setting, advice):
    """Without reads, or without evictions. The setting is the one that the namespace reaches first."""
    shop = pb.Namespace(name="shop", shards=1, budget_bytes=4096, keys=10, bytes=1000, **settings)
    scripted = ScriptedAdmin(
        ListNamespaces=pb.ListNamespacesResponse(namespaces=[shop]),
        GetNamespaceFigures=pb.GetNamespaceFiguresResponse(nodes=[{"node": 1}]),
        GetReadSample=pb.GetReadSampleResponse(),
    )
    with serving(scripted) as address:
        found = Console().json("namespace", "advise", "shop", "--endpoints", address)

    assert (found["predictions"], found["setting"], advice in found["advice"]) == ([], setting, True)
