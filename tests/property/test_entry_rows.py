"""Rows of entries, and of their replies, give the same as single messages on the general path.

Two drivers of node 1 get the same random events. One gets each message as a row, if a row can say it. The
other members are played by the test: they lead with logs that may contradict this one, and reply late or not
at all.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest
from holdfast_raft.consensus import progress
from holdfast_raft.consensus.log import LogLimits
from holdfast_raft.node.driver import Driver
from holdfast_raft.simulation import SimDisk
from holdfast_raft.snapshots.files import SnapshotStore
from holdfast_raft.transport.messages import (
    Append,
    AppendReply,
    Appends,
    AppendsReply,
    Commits,
    PeerMessage,
    RaftMessage,
    VoteReply,
    append_of,
    append_reply_of,
)
from holdfast_raft.wal.wal import Wal, WalOptions

from tests.sim.tape import Tape

GROUP, PEERS = 2, (2, 3)
SEEDS, TURNS = 20, 400
PROGRESS = progress.Progress.__slots__


def _as_row(message: PeerMessage) -> PeerMessage:
    match message:
        case RaftMessage(group, term, AppendReply(True, index)):
            return AppendsReply([group, term, index, 0])
        case RaftMessage(group, term, Append(entries=entries) as body) if {it[0] for it in entries} == {term}:
            return Appends([group, term, *body[:3], len(entries)], [it[1] for it in entries])
    return message


def _singly(message: PeerMessage) -> list[str]:
    """Describes the message, or each of its rows as a message of its own."""
    if isinstance(message, AppendsReply):
        rows = message.rows
        return [repr(append_reply_of(*rows[at : at + 3])) for at in range(0, len(rows), 4)]
    if not isinstance(message, Appends):
        return [repr(message)]
    described, commands = [], iter(message.commands)
    for at in range(0, len(message.heads), 6):
        *head, count = message.heads[at : at + 6]
        described.append(repr(append_of(*head, [next(commands) for _ in range(count)])))
    return described


class Replica:
    """A driver with one group. It is also the driver's clock, runner and transport."""

    def __init__(self, *, takes_rows: bool) -> None:
        self.now, self._takes_rows = 1000.0, takes_rows
        self.effects: list[object] = []  # of the current turn
        self.taken: Counter[tuple[type, bool]] = Counter()  # rows by kind, and whether they were their case
        self.syncs: list[tuple[Callable[[], object], Callable[[BaseException | None], None]]] = []
        disk = SimDisk(random.Random(1))
        self.wal = Wal.open(disk, WalOptions(segment_bytes=8 << 20))
        self.driver = Driver(
            1,
            clock=self,
            wal=self.wal,
            store=SnapshotStore(disk),
            transport=self,
            runner=self,
            rng=random.Random(2),
            fatal=self.effects.append,
            log_limits=LogLimits(append_entries=2),
        )
        for name in ("append_entry", "truncate", "set_hard_state"):
            self._record(self.wal, name)
        self._post, self.driver.post = self.driver.post, self._post_recorded
        self.tape = Tape({})
        self.group = self.driver.create_group(GROUP, (1, *PEERS), self.tape)
        self.group.handle_row = self._counted(Append, self.group.handle_row)
        self.group.handle_row_reply = self._counted(AppendReply, self.group.handle_row_reply)

    def _post_recorded(self, peer: int, message: PeerMessage, lsn: int, *, bulk: bool = False) -> bool:
        self.effects += [("post", peer, each, lsn, bulk) for each in _singly(message)]
        return self._post(peer, message, lsn, bulk=bulk)

    def receive(self, peer: int, message: PeerMessage) -> None:
        self.driver.received(peer, _as_row(message) if self._takes_rows else message)

    def _record(self, owner: object, name: str) -> None:
        method = getattr(owner, name)

        def recorded(*arguments: object, **options: object) -> object:
            self.effects.append((name, repr(arguments), options.get("bulk", False)))
            return method(*arguments, **options)

        setattr(owner, name, recorded)

    def _counted(self, kind: type, take: Callable[..., bool]) -> Callable[..., bool]:
        def counted(*row: Any) -> bool:
            is_taken = take(*row)
            self.taken[kind, is_taken] += 1
            return is_taken

        return counted

    def monotonic(self) -> float:
        return self.now

    elapsed = monotonic

    def wall_ms(self) -> int:
        return int(self.now * 1000)

    def soon(self, act: Callable[[], None]) -> None: ...

    def later(self, delay: float, act: Callable[[], None]) -> Callable[[], None]:
        return lambda: None

    def on_wal_thread(self, job: Callable[[], object], done: Callable[[BaseException | None], None]) -> None:
        self.syncs.append((job, done))

    on_file_thread = on_wal_thread

    def attach(self, receiver: object) -> None: ...
    def flush(self) -> None: ...

    def is_connected(self, peer: int) -> bool:
        return True

    def queued_bytes(self, peer: int) -> int:
        return 0

    def send(self, peer: int, message: PeerMessage, *, bulk: bool = False) -> bool:
        self.effects += [("sent", peer, each, bulk) for each in _singly(message)]
        return True

    def turn(self, *, ends_sync: bool) -> None:
        if ends_sync and self.syncs:
            job, done = self.syncs.pop(0)
            job()
            done(None)  # runs a turn
        else:
            self.driver.turn()

    def propose(self, data: bytes) -> None:
        self.group.propose(data, None, self.now + 1, self.note)

    def note(self, outcome: object) -> None:
        self.effects.append(repr(outcome))

    def log(self) -> list[tuple[int, bytes]]:
        """Term and command of each entry, from index 1."""
        journal = self.group.journal
        return [(journal[at][2], journal[at][0]) for at in range(journal.last_index)]

    def state(self) -> dict[str, object]:
        """Everything that must be equal. Takes the effects since the last call."""
        group, effects = self.group, self.effects[:]
        self.effects.clear()
        followers = group.leadership.followers if group.leadership else {}
        return {
            "effects": effects,
            "log": self.log(),
            "status": group.status(),
            "verified": group.engine.verified_index,
            "election": group._election.due_at,
            "progress": [repr([getattr(p, name) for name in PROGRESS]) for p in followers.values()],
            "applied": self.tape.items,
            "noted": self.driver.committed.get(GROUP),
        }


class Events:
    """Random events for both replicas, chosen by the state of the first."""

    def __init__(self, seed: int, *replicas: Replica) -> None:
        self._rng = random.Random(seed)
        self._replicas = replicas
        self._group = replicas[0].group
        self._leader, self._term, self._commit = 0, 0, 0  # of the last peer that led
        self._log: list[tuple[int, bytes]] = []  # that peer's
        self._sent: list[tuple[int, PeerMessage]] = []

    def turn(self) -> None:
        rng = self._rng
        for _ in range(rng.choice((0, 1, 1, 1, 2, 3))):
            self._choose()()
        passed, ends_sync = rng.choice((0.0, 0.0005, 0.003, 0.02)), rng.random() < 0.4
        for replica in self._replicas:
            replica.now += passed
            replica.turn(ends_sync=ends_sync)

    def _choose(self) -> Callable[[], None]:
        weights = {self._peer_leads: 2, self._lead: 1.5, self._repeat: 6, self._fill_disk: 3}
        if self._group.leadership is not None:
            weights |= {self._propose: 25, self._reply: 50, self._reconnect: 1, self._transfer: 5}
        elif self._log and self._term == self._group.term:
            weights |= {self._append: 50, self._notice: 8}
        return self._rng.choices(list(weights), list(weights.values()))[0]

    def _deliver(self, peer: int, message: PeerMessage) -> None:
        self._sent.append((peer, message))
        for replica in self._replicas:
            replica.receive(peer, message)

    def _command(self) -> bytes:
        return b"\0%d" % self._rng.getrandbits(32)

    def _peer_leads(self) -> None:
        """Its log has the committed entries, and may differ behind them."""
        self._finish_turn()
        group, rng = self._group, self._rng
        self._leader, self._term = rng.choice(PEERS), group.term + 1
        self._commit, last = group.commit_index, group.journal.last_index
        self._log = self._replicas[0].log()[: rng.randint(self._commit, last)]
        self._log += [(self._term, self._command()) for _ in range(rng.randint(1, 4))]
        self._send_append(rng.randint(self._commit, len(self._log)))
        self._finish_turn()

    def _append(self) -> None:
        rng, log = self._rng, self._log
        log += [(self._term, self._command()) for _ in range(rng.randint(0, 2))]
        previous = self._group.journal.last_index + rng.choice((0, 0, 0, 0, 0, -1, -3, 1))
        self._send_append(max(1, min(previous, len(log))))

    def _send_append(self, previous: int) -> None:
        """Some have no entries, as the commit notices of earlier releases."""
        entries = tuple(self._log[previous : previous + self._rng.randint(0, 4)])
        append = Append(previous, self._log[previous - 1][0], self._next_commit(), entries)
        self._deliver(self._leader, RaftMessage(GROUP, self._term, append))

    def _next_commit(self) -> int:
        if self._rng.random() < 0.4:
            self._commit = self._rng.randint(self._commit, len(self._log))
        return self._commit

    def _notice(self) -> None:
        self._deliver(self._leader, Commits(0, ((GROUP, self._term, self._next_commit()),)))

    def _repeat(self) -> None:
        """A late message, possibly of an earlier term."""
        if self._sent:
            self._deliver(*self._rng.choice(self._sent[-40:]))

    def _lead(self) -> None:
        self._finish_turn()
        for replica in self._replicas:
            replica.group._candidacy.campaign(transfer=False)
        self._deliver(self._rng.choice(PEERS), RaftMessage(GROUP, self._group.term, VoteReply(granted=True)))
        self._finish_turn()

    def _finish_turn(self) -> None:
        """The replicas take the messages that wait, so that the next event can rely on their state."""
        for replica in self._replicas:
            replica.turn(ends_sync=False)

    def _propose(self) -> None:
        data = self._command()
        for replica in self._replicas:
            replica.propose(data)

    def _reply(self) -> None:
        rng, peer = self._rng, self._rng.choice(PEERS)
        follower = self._group.leadership.followers[peer]
        last = min(follower.next, self._group.journal.last_index)
        index = rng.choice((last, rng.randint(max(1, follower.match - 1), last)))
        self._deliver(peer, RaftMessage(GROUP, self._group.term, AppendReply(rng.random() < 0.93, index)))

    def _reconnect(self) -> None:
        peer = self._rng.choice(PEERS)
        for replica in self._replicas:
            replica.driver.connected(peer)

    def _transfer(self) -> None:
        peer = self._rng.choice(PEERS)
        for replica in self._replicas:
            replica.group.transfer(peer, replica.now + 0.1, replica.note)

    def _fill_disk(self) -> None:
        """Or frees it."""
        shortage = "full" if self._rng.random() < 0.15 else ""
        for replica in self._replicas:
            replica.wal._no_space_message = shortage


@pytest.mark.slow
def test_rows_give_the_same_as_the_general_path(monkeypatch: pytest.MonkeyPatch) -> None:
    """After each turn: the log, WAL records, indexes, progress, applied entries, and messages with LSNs."""
    monkeypatch.setattr(progress, "MESSAGES_IN_FLIGHT_MAX", 2)  # so that replies release waiting entries
    taken: Counter[tuple[type, bool]] = Counter()
    truncations = applied = 0

    for seed in range(SEEDS):
        general, rows = Replica(takes_rows=False), Replica(takes_rows=True)
        events = Events(seed, general, rows)
        for turn in range(TURNS):
            events.turn()
            truncations += sum(effect[0] == "truncate" for effect in general.effects)
            assert rows.state() == general.state(), f"seed {seed}, turn {turn}"
        assert not general.group.stopped, f"seed {seed}"
        taken += rows.taken
        applied += len(rows.tape.items)

    assert min(taken[kind, is_row] for kind in (Append, AppendReply) for is_row in (True, False)) > 300
    assert truncations > 20
    assert applied > 1000
