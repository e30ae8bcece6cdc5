"""Finds a seed for `sealed-for-nobody`, which is too rare for search.py. Copy it into recorded.json.

python -m tests.planted sealed-for-nobody tests.planted.rare_seed
"""

from __future__ import annotations

import itertools
import random

import click

from tests.sim.plan import Act, Plan, make_plan
from tests.sim.reshapes import placement_nodes
from tests.sim.shrink import breaks


def _nodes(move: Act) -> list[int]:
    return placement_nodes([1, 2, 3, 4], random.Random(move.how))


def is_promising(plan: Plan) -> bool:
    """Node 4 loses its copy for a long time, and the next move of the placement group depends on it."""
    moves = [act for act in plan.acts if act.kind == "move-placement"]
    late = [act for act in plan.acts if act.kind == "late-copy" and act.lasts > 0.5]
    if not (moves and any(0 < moves[0].at - act.at < 0.4 for act in late)):
        return False
    first = set(_nodes(moves[0]))
    following = (set(_nodes(act)) for act in moves if 0.2 < act.at - moves[0].at < 0.8)
    return len(first) == 3 and any({4} <= nodes < first for nodes in following)


if __name__ == "__main__":
    plans = (make_plan(seed, "reshape", 3) for seed in itertools.count(1, 2))
    for needed, plan in enumerate(filter(is_promising, plans), 1):
        if problem := breaks(plan):
            click.echo(f"seed {plan.seed}, invariant {problem.invariant!r}, needed {needed}")
            break
