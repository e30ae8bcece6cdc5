"""Random appends, syncs and crashes: the recovered WAL against a model that remembers every step."""

from __future__ import annotations

import copy
import errno
import random
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from holdfast_chaos.node.unsynced_disk import Fault, UnsyncedDisk
from holdfast_raft.wal.inspect import verify
from holdfast_raft.wal.segment_files import NoSpace
from holdfast_raft.wal.wal import Created, SyncJob, Wal, WalDamaged, WalOptions
from hypothesis import assume, given, settings
from hypothesis import strategies as st

pytestmark = pytest.mark.slow

SMALL = WalOptions(segment_bytes=4096, segments_max=3, total_bytes_max=1 << 20)
GROUPS = (1, 2, 3)


@dataclass
class ModelGroup:
    """What the WAL must contain for a group. copying: the group of which it is an unfinished copy."""

    term: int
    base: tuple[int, int]
    vote: int | None = None
    entries: list[tuple[bytes, int, int]] = field(default_factory=list)
    retired: bool = False
    copying: int | None = None
    about: bytes = b""

    @property
    def last(self) -> int:
        return self.entries[-1][1] if self.entries else self.base[0]

    def become_replica(self) -> None:
        """On another's state the birth is a vote for the first member, in the term after the base's."""
        if self.last > 1:
            self.term, self.vote = 2, 0


State = dict[int, ModelGroup]


class Always(random.Random):
    """A random source that always chooses yes."""

    def random(self) -> float:
        return 0.0


class Journey:
    """A WAL across power cuts and restarts, with every state that it had since the last of them."""

    def __init__(self, root: Path, scarcity: random.Random | None = None) -> None:
        """scarcity: decides which starts and writes find a full disk; None: none."""
        self.root = root
        self.scarcity = scarcity
        self.boots = 0
        self.disk = UnsyncedDisk(root, seed=self.boots)
        self.wal = Wal.open(self.disk, SMALL)
        self.state: State = {}
        self.steps: list[tuple[int, State]] = [(0, {})]  # (LSN after which it holds, state)
        self.running: SyncJob | None = None
        self.written_lsn = self.wal.durable_lsn

    # ---- what a replica does -------------------------------------------------------------------------

    def act(self, kind: int, group: int, size: int) -> None:
        """Changes one group. `kind` selects the change, if it is possible now."""
        log = self.state.get(group)
        if log is None or (log.copying is not None and kind in (6, 7)):
            lsn = self._begin(group, log, size)
        elif log.retired:
            return
        elif kind < 6:
            log.entries.append((bytes([size % 256]) * size, log.last + 1, log.term))
            lsn = self.wal.append_entry(group, log.last, log.term, log.entries[-1][0])
        elif kind == 6:
            log.term, log.vote = log.term + size % 2, log.vote if size % 2 == 0 else None
            log.vote = size % 3 if log.vote is None else log.vote
            lsn = self.wal.set_hard_state(group, log.term, log.vote)
        elif kind == 7 and log.entries:
            lsn = self._truncate(group, log, size)
        elif kind == 8:
            lsn = self._rebase(group, log, size)
        elif kind == 9 and size > 380:
            log.retired, log.entries, log.copying = True, [], None
            lsn = self.wal.retire(group)
        else:
            return
        if self.state != self.steps[-1][1]:
            self.steps.append((lsn, copy.deepcopy(self.state)))

    def _begin(self, group: int, log: ModelGroup | None, size: int) -> int:
        """Creates a group, or starts, restarts or finishes a copy."""
        about = bytes(size % 300)
        if log is None and size % 2:
            log = self.state[group] = ModelGroup(1, (group, 1), about=about)
            log.become_replica()
            return self.wal.create_group(Created(group, (0, 1, 2), group, 1, 7, about))
        if log is None or not log.last or size % 3 == 0:
            self.state[group] = ModelGroup(0, (0, 0), copying=9)
            return self.wal.begin_copy(group, 9)
        log.copying, log.about, log.term = None, about, 1
        log.become_replica()
        return self.wal.create_group(Created(group, (0, 1, 2), log.last, 1, 7, about))

    def _truncate(self, group: int, log: ModelGroup, size: int) -> int:
        at = log.entries[size % len(log.entries)][1]
        log.entries = [entry for entry in log.entries if entry[1] < at]
        return self.wal.truncate(group, at)

    def _rebase(self, group: int, log: ModelGroup, size: int) -> int:
        if size % 4 == 0 or not log.entries:
            log.base, log.entries = (log.last + 1 + size % 5, log.term), []
            return self.wal.set_base(group, *log.base, keep_suffix=False)
        _, index, term = log.entries[(size // 4) % len(log.entries)]
        log.base, log.entries = (index, term), [entry for entry in log.entries if entry[1] > index]
        return self.wal.set_base(group, index, term, keep_suffix=True)

    def entry_at(self, group: int, index: int) -> tuple[bytes, int]:
        log = self.state[group]
        data, at, term = log.entries[index - log.base[0] - 1]
        assert at == index

        return data, term

    # ---- what the driver does ------------------------------------------------------------------------

    def begin(self) -> None:
        if self.running is None:
            if self.wal.needs_mark:
                self.wal.append_mark()
            self.running = self.wal.begin_sync()

    def end(self) -> None:
        job, self.running = self.running, None
        if job is None:
            return
        if self.is_scarce():
            self.disk.fail(Fault("write", errno.ENOSPC, after=0, torn=True))
            with pytest.raises(NoSpace) as refusal:
                job.run()
            assert self.wal.postpone(job, refusal.value), "no sync has covered what was not written"
            assert self.wal.begin_sync() is None, "it waits until somebody looked for room"
            self.wal.retry_space_job()()
            assert self.wal.begin_sync() is job
        job.run()
        self.wal.end_sync(job)

    def is_scarce(self) -> bool:
        return self.scarcity is not None and self.scarcity.random() < 0.5

    def tidy(self) -> None:
        self.wal.compact(self.entry_at)
        self.end()
        job = self.wal.free_job()
        if job is not None:
            job()

    # ---- what goes wrong -----------------------------------------------------------------------------

    def power_cut(self, torn: bool, midway: bool) -> None:
        durable = self.wal.durable_lsn
        if self.running is not None and midway:
            self.disk.fail(Fault("sync", after=0))
            self._run_into_fault()
        self.disk.power_off(torn=torn)
        self.boots += 1
        self.disk = UnsyncedDisk(self.root, seed=self.boots)
        self._reopen(durable)

    def failed_sync(self) -> None:
        """The sync fails, the process stops, and a new one finds the unsynced data in the page cache."""
        durable = self.wal.durable_lsn
        self.begin()
        if self.running is not None:
            self.disk.fail(Fault("sync"))
            self._run_into_fault()
        self._reopen(durable)

    def cut_off_segment(self) -> None:
        """The process ends while it writes the first bytes of the last segment, and a new one starts."""
        durable = self.wal.durable_lsn
        self.begin()
        self.disk.fail(Fault("write", path=self.disk.names("wal")[-1], torn=True))
        self._run_into_fault()
        self._reopen(durable)

    def _run_into_fault(self) -> None:
        assert self.running is not None
        try:
            self.running.run()
        except OSError:
            return
        raise AssertionError("the failed sync went unnoticed")

    def _reopen(self, durable: int) -> None:
        self.running = None
        self.disk.faults.clear()
        verdict = verify(self.disk)
        assert verdict.ok, verdict.damage

        self.disk.space_bytes = 0 if self.is_scarce() else None
        self.wal = Wal.open(self.disk, SMALL)
        self.disk.space_bytes = None
        found = recovered_state(self.wal)
        possible = [n for n, (_, state) in enumerate(self.steps) if reopened(state) == found]
        assert possible, "it is a state that was passed through"
        reached = max(n for n, (lsn, _) in enumerate(self.steps) if lsn <= durable)
        assert possible[-1] >= reached, "nothing durable is missing"

        self.state = found
        self.steps = [(self.wal.durable_lsn, copy.deepcopy(found))]


def recovered_state(wal: Wal) -> State:
    return {
        group: ModelGroup(
            found.term, found.base, found.vote, found.entries, found.retired, found.copying,
            found.created.about if found.created else b"",
        )
        for group, found in wal.recovered.items()
    }  # fmt: skip


def reopened(state: State) -> State:
    """The state after a restart: an unfinished copy starts over."""
    return {
        group: ModelGroup(0, (0, 0), copying=log.copying) if log.copying is not None else log
        for group, log in state.items()
    }


change = st.tuples(st.just("act"), st.integers(0, 9), st.sampled_from(GROUPS), st.integers(0, 400))
step = st.one_of(
    change,
    change,
    change,
    st.tuples(st.just("begin")),
    st.tuples(st.just("end")),
    st.tuples(st.just("sync")),
    st.tuples(st.just("tidy")),
    st.tuples(st.just("cut"), st.booleans(), st.booleans()),
    st.tuples(st.just("failed")),
)


def travel(journey: Journey, steps: list[tuple]) -> None:
    for name, *rest in steps:
        if name == "act":
            journey.act(*rest)
        elif name == "begin":
            journey.begin()
        elif name == "end":
            journey.end()
        elif name == "sync":
            journey.end()
            journey.begin()
            journey.end()
        elif name == "tidy":
            journey.tidy()
        elif name == "cut":
            journey.power_cut(*rest)
        else:
            journey.failed_sync()


@settings(max_examples=60)
@given(st.integers(0, 2**32), st.booleans())
def test_long_runs_lose_nothing(seed, scarce):
    """The same rule for runs of 400 steps with many segments, chosen by a seed.

    In half of them a start or a write may find a full disk.
    """
    rng = random.Random(seed)
    names = rng.choices(["act", "begin", "end", "tidy", "cut", "failed"], [70, 10, 9, 6, 3, 2], k=400)
    few_bases = rng.random() < 0.5
    with tempfile.TemporaryDirectory() as folder:
        journey = Journey(Path(folder), rng if scarce else None)
        for name in names:
            if name == "act":
                kind = rng.choice([0, 1, 6, 7] if few_bases and rng.random() < 0.95 else range(10))
                journey.act(kind, rng.choice(GROUPS), rng.randrange(400))
            else:
                chances = (rng.random() < 0.5, rng.random() < 0.5) if name == "cut" else ()
                travel(journey, [(name, *chances)])

        journey.power_cut(torn=True, midway=True)


@settings(max_examples=100)
@given(st.integers(0, 2**32))
def test_a_segment_reused_on_a_full_disk_needs_no_older_one(seed):
    """The process ends while it writes the first bytes of a segment, and the next one finds a full disk.

    Then all older segments are removed, and the power fails.
    """
    rng = random.Random(seed)
    with tempfile.TemporaryDirectory() as folder:
        journey = Journey(Path(folder), Always())
        while journey.wal.segment_count == 1:
            journey.act(rng.choice([0, 1, 2, 6]), rng.choice(GROUPS), rng.randrange(400))
            if rng.random() < 0.3 and journey.wal.segment_count == 1:
                travel(journey, [("sync",)])
        assume(journey.wal.appended_lsn > journey.wal.durable_lsn)  # else a sync's mark began the segment
        journey.cut_off_segment()
        for group, log in list(journey.state.items()):
            if log.entries:
                journey.act(8, group, 4 * (len(log.entries) - 1) + 1)
        travel(journey, [("sync",), ("tidy",)])

        journey.power_cut(torn=True, midway=False)


@settings(max_examples=100)
@given(st.lists(step, max_size=120))
def test_recovery_returns_a_state_that_is_not_older_than_the_last_sync(steps):
    with tempfile.TemporaryDirectory() as folder:
        journey = Journey(Path(folder))
        travel(journey, steps)

        journey.power_cut(torn=True, midway=True)


@settings(max_examples=100)
@given(
    st.lists(change, min_size=5, max_size=80), st.lists(st.booleans(), min_size=80, max_size=80), st.data()
)
def test_a_flipped_byte_is_refused_or_costs_only_unmarked_records(changes, syncs, data):
    """Wherever the byte is, the start is refused or everything up to the highest mark is there."""
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder)
        journey = Journey(root)
        for (_, *rest), sync in zip(changes, syncs, strict=False):
            journey.act(*rest)
            if sync:
                travel(journey, [("sync",)])
        travel(journey, [("sync",)])
        marked = journey.wal.durable_lsn if data.draw(st.booleans(), label="marked") else 0
        if marked:
            journey.begin()
            journey.end()
        journey.disk.power_off()

        files = sorted(path for path in (root / "wal").iterdir() if path.stat().st_size)
        file = data.draw(st.sampled_from(files), label="file")
        used = len(file.read_bytes().rstrip(b"\0")) or 1
        at = data.draw(st.integers(0, used - 1), label="at")
        flip(file, at)

        try:
            wal = Wal.open(UnsyncedDisk(root), SMALL)
        except WalDamaged:
            return
        found = recovered_state(wal)
        possible = [n for n, (_, state) in enumerate(journey.steps) if reopened(state) == found]
        assert possible

        last_sync_but_one = max(n for n, (lsn, _) in enumerate(journey.steps) if lsn <= marked)
        # A flip in the last mark invalidates that mark, but no record before it.
        assert possible[-1] >= last_sync_but_one


def flip(file: Path, at: int) -> None:
    content = bytearray(file.read_bytes())
    content[at] ^= 0x40
    file.write_bytes(content)
