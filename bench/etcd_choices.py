"""Finds the best way to use etcd here: `python -m bench.etcd_choices`. The rows should use it.

Measures puts and linearizable gets of 256 callers over 1, 16 and 64 connections, to the leader or to all
members in turn. The choices take turns on one cluster.
If another choice than that in `rate_rows.py` is clearly better, the rows should change, so that the peer is
shown at its best.
"""

from __future__ import annotations

import itertools
import tempfile
from pathlib import Path

from bench import spread, turns
from bench.bench import Bench
from bench.driving import ROOT
from bench.rate_rows import PAIRINGS
from bench.turns import Entry

CHOICES = tuple(itertools.product((1, 16, 64), (False, True)))


def choices(row: str) -> turns.Row:
    taken, entries = PAIRINGS[row].asked, {}
    for conns, to_all in CHOICES:
        asked = taken._replace(conns=conns, to_all=to_all)
        name = f"{conns} connections, {'all members' if to_all else 'leader'}"
        entries["taken" if asked == taken else name] = Entry("etcd", asked)
    return entries


def main() -> None:
    with tempfile.TemporaryDirectory(dir=ROOT / ".cache", prefix="etcd-") as home:
        bench = Bench(Path(home))
        rows = {row: choices(row) for row in ("lget-256", "put-256")}
        found = turns.compared(bench.schedule, {"etcd": bench.etcd}, rows)
    for row, runs in found.items():
        taken = [run.rate for run in runs.pop("taken")]
        print(f"{row}, the choice taken: {spread.of(taken)} a second")
        for name, each in runs.items():
            print(f"  {name}: {spread.of_ratios([run.rate for run in each], taken)}")


if __name__ == "__main__":
    main()
