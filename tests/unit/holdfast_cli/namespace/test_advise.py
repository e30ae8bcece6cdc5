"""holdfast_cli.namespace.advise: the sentence that follows from a prediction."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.v1 import placement_pb2 as pb
from holdfast_cli.namespace.advise import advice_of
from holdfast_cli.namespace.simulation import FACTORS, Prediction

from tests.unit.holdfast_cli.console import Console, serving
from tests.unit.holdfast_cli.scripted_admin import ScriptedAdmin, refusal


@pytest.mark.parametrize(
    ("ratios", "advice"),
    [
        (
            (0.4, 0.5, 0.6, 0.7),
            "Raising --budget to 4.0 MiB would add 10.0 points and avoid 20 % of the misses.",
        ),
        ((0.0, 0.0, 0.0, 0.9), "Raising --budget to 8.0 MiB"),
        ((0.7, 0.9, 0.9, 0.9), "The size fits: half of it would lose 20.0 points"),
        ((1.0, 1.0, 1.0, 1.0), "Lowering --budget to 1.0 MiB"),
    ],
)
def test_the_advice_names_the_smallest_size_that_helps(ratios, advice):
    """Or says that a change is not worth it."""
    found = Prediction(5000, 60, ratios[1], 5000, 1000, dict(zip(FACTORS, ratios, strict=True)))

    assert advice_of(found, "budget_bytes", 2 << 20, 1.0).startswith(advice)


@pytest.mark.parametrize(
    ("size", "used", "advice"),
    [(256 << 20, 0.02, "The cache is at most half full"), (1 << 20, 1.0, "The size fits")],
)
def test_a_lower_size_is_advised_only_if_it_saves_memory_and_can_be_set(size, used, advice):
    """Unused room takes no memory, and no budget is below 1 MiB."""
    found = Prediction(5000, 60, 0.9, 5000, 1000, dict.fromkeys(FACTORS, 0.9))

    assert advice_of(found, "budget_bytes", size, used).startswith(advice)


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


def test_a_missing_right_is_a_refusal():
    """A monitor gets the figures but no sample. Scripts see the reason and exit code of any other command."""
    scripted = ScriptedAdmin(
        ListNamespaces=pb.ListNamespacesResponse(namespaces=[{"name": "shop"}]),
        GetNamespaceFigures=pb.GetNamespaceFiguresResponse(nodes=[{"node": 1}]),
        GetReadSample=refusal(Reason.PERMISSION_DENIED),
    )
    with serving(scripted) as address:
        result = Console().run("namespace", "advise", "shop", "--endpoints", address)

    assert (result.exit_code, "PERMISSION_DENIED" in result.stderr) == (3, True)
