"""Runs many schedules on several processes, in chunks. The result of each chunk is saved.

The results file contains one JSON object for each chunk. A saved chunk is valid only for the code that it ran
(`code_digest`). If a campaign is started again, it runs only the missing chunks.
"""

from __future__ import annotations

import gc
import hashlib
import json
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from tests.sim.crash_points import crash_points
from tests.sim.evictions import EVICTIONS_SEEN
from tests.sim.idempotency import KEYS_SEEN
from tests.sim.leases import LEASES_SEEN
from tests.sim.ledger import QUEUES_SEEN
from tests.sim.plan import PROFILES, SPREAD, Profile, make_plan
from tests.sim.reshape_schedule import schedule_of
from tests.sim.rounds import ROUNDS_SEEN
from tests.sim.violation import Violation

ROOT = Path(__file__).parents[2]
CODE = ("raft/holdfast_raft", "cachenode/holdfast_node", "client/holdfast", "tests/sim", "tests/property")
NOT_RUN = frozenset(("campaign.py", "__main__.py", "shrink.py", "crash_points.py"))
"""Modules of tests/sim that only start and count schedules."""
COUNTERS = ("steps", "acknowledged", "faults_each", "kinds", "faults", "counts", "crash_points")
KINDS_SEEN = ("split", "merge", "move", "placement")
RESHAPES_SEEN = (
    *(f"plans: {kind} {end}" for kind in KINDS_SEEN for end in ("done", "cancelled")),
    "copies begun",
)
"""A campaign of the profile `reshape` must have counted all of these."""
GARBAGE_EVERY = 8
"""Schedules between two garbage collections. Automatic collection takes a tenth of the time."""


class Chunk(NamedTuple):
    """Consecutive seeds. profile, replicas: None if each seed chooses."""

    first: int
    count: int
    profile: str | None
    replicas: int | None


@dataclass
class Result:
    """The totals of some schedules."""

    schedules: int = 0
    seconds: float = 0.0
    void: list[int] = field(default_factory=list)
    failures: list[dict[str, Any]] = field(default_factory=list)
    steps: Counter[str] = field(default_factory=Counter)
    acknowledged: Counter[str] = field(default_factory=Counter)
    faults_each: Counter[str] = field(default_factory=Counter)
    """Number of schedules by how many faults took effect. (`steps` is rounded down to hundreds.)"""
    kinds: Counter[str] = field(default_factory=Counter)
    """Number of schedules by profile and replicas."""
    faults: Counter[str] = field(default_factory=Counter)
    counts: Counter[str] = field(default_factory=Counter)
    crash_points: Counter[str] = field(default_factory=Counter)

    def add(self, other: Result) -> None:
        self.schedules += other.schedules
        self.seconds += other.seconds
        self.void += other.void
        self.failures += other.failures
        for name in COUNTERS:
            getattr(self, name).update(getattr(other, name))


def run_chunk(chunk: Chunk) -> Result:
    """Runs the schedules of a chunk, and continues after failures."""
    gc.disable()
    gc.freeze()  # the collections skip the modules
    result, began = Result(), time.perf_counter()
    for seed in range(chunk.first, chunk.first + chunk.count):
        if seed % GARBAGE_EVERY == 0:
            gc.collect()
        run_seed(seed, chunk.profile, chunk.replicas, result)
    result.seconds = time.perf_counter() - began
    gc.unfreeze()
    gc.enable()
    return result


def run_seed(seed: int, profile: str | None, replicas: int | None, result: Result) -> None:
    """Runs the schedule of one seed and adds it to `result`."""
    plan = make_plan(seed, profile, replicas)
    result.schedules += 1
    try:
        report = schedule_of(plan).run()
    except Violation as error:
        failure = {"seed": seed, "profile": plan.profile, "replicas": plan.replicas}
        result.failures.append(failure | {"invariant": error.invariant, "message": str(error)})
        return
    if not report.counted:
        result.void.append(seed)
    result.kinds[f"{plan.profile} {plan.replicas}"] += 1
    result.steps[str(report.steps // 100 * 100)] += 1
    result.acknowledged[str(report.acknowledged)] += 1
    result.faults_each[str(sum(report.faults.values()))] += 1
    result.counts["writes acknowledged"] += report.acknowledged
    result.faults += report.faults
    result.counts += report.counts
    result.crash_points.update(f"{site} {when}" for site, when in report.crash_points)


def code_digest() -> str:
    """Identifies all code that a schedule runs."""
    planted = [finder for finder in sys.meta_path if type(finder).__module__.startswith("tests.planted")]
    seen = hashlib.sha256(b"planted" * len(planted))
    for folder in CODE:
        paths = (ROOT / folder).rglob("*.py")
        for path in sorted(path for path in paths if "test_" not in path.name and path.name not in NOT_RUN):
            seen.update(str(path.relative_to(ROOT)).encode() + b"\0" + path.read_bytes())
    return seen.hexdigest()[:12]


class Campaign:
    """A range of seeds in chunks, with an optional results file."""

    def __init__(self, chunks: Iterable[Chunk], results: Path | None) -> None:
        self._chunks = list(chunks)
        self._file = results
        self._code = code_digest()
        self.total = Result()
        if results is not None and results.exists():
            for line in results.read_text().splitlines():
                self._take_up(json.loads(line))

    def _take_up(self, line: dict[str, Any]) -> None:
        chunk = Chunk(*line["chunk"])
        if line["code"] == self._code and chunk in self._chunks:
            self._chunks.remove(chunk)
            found = Result(**line["result"])
            for name in COUNTERS:
                setattr(found, name, Counter(getattr(found, name)))
            self.total.add(found)

    @property
    def left(self) -> int:
        """Number of schedules that still have to run."""
        return sum(chunk.count for chunk in self._chunks)

    def run(self, jobs: int) -> Iterator[Result]:
        """Runs the missing chunks and yields the result of each."""
        # A fork would inherit the garbage of earlier tests, and wait for their threads when it collects it.
        # With `max_tasks_per_child`, the pool spawns its workers instead.
        with ProcessPoolExecutor(jobs, max_tasks_per_child=sys.maxsize) as pool:
            running = {pool.submit(run_chunk, chunk): chunk for chunk in self._chunks}
            for done in as_completed(running):
                result = done.result()
                self.total.add(result)
                if self._file is not None:
                    self._write(running[done], result)
                yield result

    def _write(self, chunk: Chunk, result: Result) -> None:
        assert self._file is not None
        line = {"code": self._code, "chunk": list(chunk), "result": vars(result)}
        with self._file.open("a") as file:
            file.write(json.dumps(line, separators=(",", ":")) + "\n")


def problems(total: Result, profile: str | None) -> list[str]:
    """Why the campaign proves too little. Empty: it is good."""
    found = [f"{len(total.failures)} violations"] if total.failures else []
    if total.void:
        found.append(f"{len(total.void)} schedules in which too little happened: {total.void[:10]}")
    profiles = [PROFILES[profile]] if profile else [PROFILES[name] for name in SPREAD]
    kinds = {
        kind
        for each in profiles
        for kind in (*each.faults, *each.reshapes, *each.settings, *each.consumers, *each.scenes)
    }
    never = sorted(kind for kind in kinds if not total.faults[kind])
    if never:
        found.append(f"faults that never took effect:  {', '.join(never)}")
    for each in profiles:
        never = [what for what in _events_of(each) if not total.counts[what]]
        if never:
            found.append(f"events that never happened: {', '.join(never)}")
    return found


def _events_of(profile: Profile) -> tuple[str, ...]:
    """What a campaign of this profile must have counted."""
    if profile is PROFILES["idempotency"]:
        return KEYS_SEEN
    if profile is PROFILES["rounds"]:
        return ROUNDS_SEEN
    if profile.scenes:
        return LEASES_SEEN
    if profile.consumers:
        return QUEUES_SEEN
    if profile.settings:
        return EVICTIONS_SEEN
    if profile.placement_moves:
        return RESHAPES_SEEN
    return tuple(f"plans: {kind} done" for kind in KINDS_SEEN if kind in profile.reshapes)


def summary(total: Result, seconds: float) -> str:
    """The numbers of a campaign, as text."""
    rate = total.schedules / max(seconds, 0.001)
    writes = total.counts["writes acknowledged"]
    bad, void = len(total.failures), len(total.void)
    head = f"{total.schedules} schedules, {bad} violations, {void} did too little; {rate:.1f} a second"
    middle = (
        f"median of a schedule: {median(total.steps)} steps, {median(total.acknowledged)} acknowledged"
        f" writes, {median(total.faults_each)} faults; {writes} writes acknowledged in total"
    )
    lines = [
        head,
        middle,
        f"schedules: {_listed(total.kinds)}",
        f"faults that took effect:  {_listed(total.faults)}",
    ]
    lines.append(f"seen: {_listed(total.counts)}")
    sites, hits = crash_points(), total.crash_points
    hit = [place for place in sites if hits[f"{place} before"] + hits[f"{place} after"]]
    lines.append(f"crash points in wal/ and snapshots/: {len(hit)} of {len(sites)} reached")
    for place, what in sites.items():
        before, after = hits[f"{place} before"], hits[f"{place} after"]
        lines.append(f"  {place:22} {what:10} before {before:6} after {after:6}")
    return "\n".join(lines)


def median(counts: Counter[str]) -> int:
    """The lower median of counted numbers. 0 if there are none."""
    values = sorted((int(value), count) for value, count in counts.items())
    left = (sum(counts.values()) + 1) // 2
    for value, count in values:
        left -= count
        if left <= 0:
            return value
    return 0


def _listed(counts: Counter[str]) -> str:
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items()))
