"""The profile `leases`: short schedules around one change of leader, with clocks that differ.

Each has one of SCENES, which takes a leader's majority away without telling it, and a few other faults at
about the same time. Clients read linearizably, but seldom in the millisecond in which a wrong lease shows. So
`LeaseRules` asks every leader after every event whether it would serve a read.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding.commands import encode_batch
from holdfast_raft.consensus.reads.leases import DRIFT
from holdfast_raft.transport.messages import (
    Commits,
    Heartbeats,
    PeerMessage,
    RaftMessage,
    ReadRound,
    ReadRoundReply,
    TimeoutNow,
)

from tests.sim import violation as rule
from tests.sim.book import WALL_MS
from tests.sim.clients import KEYS, Client, _get
from tests.sim.faults import Fault, Heal
from tests.sim.roaming import Roamer
from tests.sim.shards import SimShard
from tests.sim.violation import Violation

if TYPE_CHECKING:
    from holdfast_raft.consensus.group import Group

    from tests.sim.cluster import SimNode
    from tests.sim.plan import Act
    from tests.sim.schedule import Schedule
    from tests.sim.shards import ShardCluster

SLOW = 0.955
RATES = (SLOW, SLOW * (1 + DRIFT))
"""The slowest and the fastest clock: as far apart as leases allow."""
LEASES_SEEN = (
    "reads by a lease", "checks of leaders behind", "checks of deposed leaders", "late TimeoutNow",
    "late ReadRound", "plans: split done", "plans: merge done", "plans: move done",
)  # fmt: skip
"""A campaign must have counted all of these."""


class _Puts(Client):
    """Writes only puts without a time to live, which no wrong clock can change."""

    def _operation(self, rng: random.Random) -> pb.Operation:
        return pb.Operation(key=rng.choice(KEYS), put=pb.Put(value=self._value()))

    def read_at(self, node: int, group: int) -> None:
        self._read_at(node, group, Level.LINEARIZABLE, [_get(KEYS[0])])


class LeaseClient(_Puts):
    """Writes only to the first group, so that the others sleep."""

    def _write(self) -> None:
        groups, self._groups = self._groups, self._groups[:1]
        super()._write()
        self._groups = groups


class LeaseRoamer(_Puts, Roamer):
    """The same for shards that change."""


class LeaseRules:
    """A replica with a lease is the latest leader, and has all that any replica has applied.

    once: called after the next events, each until it returns true.
    """

    def __init__(self, cluster: ShardCluster) -> None:
        self.counts: Counter[str] = Counter()
        self.once: list[Callable[[], bool]] = []
        self._cluster = cluster
        self._leader_changes = 0
        self._leaders: list[tuple[SimNode, object, Group]] = []

    def check(self, owner: int) -> None:
        """Runs after each event. Raises Violation."""
        oracle = self._cluster.oracle
        oracle.check(owner)
        if oracle.leader_changes != self._leader_changes:
            self._leader_changes = oracle.leader_changes
            self._leaders = [
                (node, node.driver, group)
                for node in self._cluster.nodes.values()
                for group in (node.driver.groups.values() if node.driver is not None else ())
                if group.engine.is_leader and isinstance(group.machine, SimShard)
            ]
        for node, driver, group in self._leaders:
            book, engine = oracle.books[group.id], group.engine
            is_behind = engine.applied_index < book.applied_max or engine.term < max(book.leaders, default=0)
            if is_behind and node.driver is driver and group.leadership is not None:
                self._check_behind(node, group)
        if self.once:
            self.once = [act for act in self.once if not act()]

    def _check_behind(self, node: SimNode, group: Group) -> None:
        book = self._cluster.oracle.books[group.id]
        latest = max(book.leaders, default=0)
        self.counts["checks of deposed leaders" if group.term < latest else "checks of leaders behind"] += 1
        if not group.has_lease():
            return
        where = f"node {node.number} has a lease for group {group.id} in term {group.term}"
        if group.applied_index < book.applied_max:
            why = f"would read index {group.applied_index}, but {book.applied_max} is applied elsewhere"
            raise Violation(rule.LINEARIZABLE, f"{where} and {why}")
        raise Violation(rule.LEASE_ENDS, f"{where}, but node {book.leaders[latest]} leads in term {latest}")


def set_rates(cluster: ShardCluster, rng: random.Random) -> None:
    """Most clocks are at one of the limits."""
    cluster.oracle.judges_ages = False
    for number in cluster.nodes:
        cluster.world.set_rate(number, rng.choice((*RATES, *RATES, rng.uniform(*RATES))))


def tell_wishes(cluster: ShardCluster) -> None:
    """Lets the running shards take `cluster.unleased`."""
    for node in cluster.nodes.values():
        for machine in node.machines.values() if node.driver is not None else ():
            if isinstance(machine, SimShard):
                machine.want_leases(is_wanted=False)


class Stage:
    """The leader of one shard and its followers, in random order, for one act.

    needed: so many followers make a majority with the leader.
    """

    def __init__(self, schedule: Schedule, act: Act, group: Group, leader: SimNode) -> None:
        self.schedule, self.act, self.group, self.leader = schedule, act, group, leader
        self.cluster, self.network = schedule.cluster, schedule.cluster.network
        self.rules: LeaseRules = schedule.rules  # type: ignore[attr-defined]
        self.rng = random.Random(act.how)
        self.followers = [self.cluster.nodes[number] for number in group.others()]
        self.rng.shuffle(self.followers)
        self.needed = len(group.members) // 2
        self.undo: list[Heal] = []
        self.is_over = False

    def heal(self) -> None:
        self.is_over = True
        for undo in self.undo:
            undo()

    def later(self, low: float, high: float, act: Callable[[], object]) -> None:
        def run() -> None:
            if not self.is_over:
                act()

        self.schedule.later(self.rng.uniform(low, high), run)

    def stall(self, source: SimNode, target: SimNode) -> None:
        self.network.stall(source.number, target.number)
        self.undo.append(lambda: self.network.unstall(source.number, target.number))

    def silence(self, followers: Iterable[SimNode], inside: Iterable[SimNode] = ()) -> None:
        """Nothing passes between these and the leader, or those that are inside with it."""
        for follower in followers:
            for node in (self.leader, *inside):
                self.stall(node, follower)
                self.stall(follower, node)

    def close(self, followers: Iterable[SimNode], inside: Iterable[SimNode] = ()) -> None:
        """A proxy closes the connections: to these followers, the leader's process seems to have ended."""
        for follower in followers:
            for node in (self.leader, *inside):
                pair = node.number, follower.number
                self.network.cut(*pair, closed_by=node.number)
                self.undo.append(lambda pair=pair: self.network.heal(*pair))  # type: ignore[misc]

    def restart(self, followers: Iterable[SimNode]) -> None:
        """Within milliseconds."""
        for node in followers:
            if node.driver is not None:
                node.kill()
                self.schedule.later(self.rng.uniform(0.001, 0.02), lambda n=node: self.schedule.start(n))  # type: ignore[misc]

    def read_at(self, node: SimNode) -> None:
        self.schedule.clients[0].read_at(node.number, self.group.id)  # type: ignore[attr-defined]

    def transfer(self, to: SimNode, seconds: float) -> None:
        if self.leader.driver is not None and self.leader.driver.groups.get(self.group.id) is self.group:
            self.group.transfer(to.number, self.leader.monotonic() + seconds, lambda _: None)

    def tamper(self, change: Callable[[int, int, PeerMessage], PeerMessage | None]) -> None:
        """Until the act is healed."""
        earlier = self.network.tamper

        def both(source: int, target: int, message: PeerMessage) -> PeerMessage | None:
            left = earlier(source, target, message) if earlier else message
            is_off = self.is_over or self.schedule.healthy
            return left if left is None or is_off else change(source, target, left)

        self.network.tamper = both

    def hold(self, kind: type, source: SimNode, target: SimNode, then: Callable[[Heal], None]) -> None:
        """Stalls a lane before its next message of this kind. then: gets the function that delivers it."""
        held: list[PeerMessage] = []
        pair = source.number, target.number

        def change(sender: int, receiver: int, message: PeerMessage) -> PeerMessage | None:
            if held or (sender, receiver) != pair or _kind_for(self.group.id, message) is not kind:
                return message
            held.append(message)
            self.stall(source, target)
            connection, world = self.network.connection(*pair), self.cluster.world

            def arrive() -> None:
                if self.network.connection(*pair) == connection and not self.is_over:
                    self.rules.counts[f"late {kind.__name__}"] += 1
                    target.transport.receiver.received(sender, message)

            self.later(0, 0, lambda: then(lambda: world.at(world.now, arrive, receiver) and None))  # type: ignore[arg-type]
            return None

        self.tamper(change)


def _kind_for(group: int, message: PeerMessage) -> type | None:
    """What a message says to a group. Of the rows of a round, only those of a follower count."""
    match message:
        case RaftMessage() if message.group == group:
            return type(message.body)
        case ReadRound() if group in message.followed[::2]:
            return ReadRound
        case ReadRoundReply() if group in (*message.confirmed, *message.indexes[::3]):
            return ReadRoundReply
    return None


def on_stage(play: Callable[[Stage], None]) -> Fault:
    """The fault that plays a scene with one of the leaders."""

    def fire(schedule: Schedule, act: Act) -> Heal | None:
        led = [
            (group, node)
            for node in schedule.cluster.nodes.values()
            for group in (node.driver.groups.values() if node.driver is not None else ())
            if group.is_leader and group.others() and isinstance(group.machine, SimShard)
        ]
        if not led:
            return None
        stage = Stage(schedule, act, *random.Random(f"{act.at}").choice(led))
        play(stage)
        return stage.heal

    return fire


# ---- scenes --------------------------------------------------------------------------------------------


def _desert(stage: Stage) -> None:
    """The majority hears nothing more. Of five replicas, one stays with the leader, and is read."""
    inside = stage.followers[: stage.needed - 1]
    stage.rng.choice((stage.silence, stage.close))(stage.followers[len(inside) :], inside)
    for node in (stage.leader, *inside, *inside):
        stage.later(0.33, 0.5, lambda node=node: stage.read_at(node))  # type: ignore[misc]


def _proxy(stage: Stage) -> None:
    """All its connections close, perhaps just after a read at a follower."""
    stage.read_at(stage.followers[0])
    stage.later(0.0, 0.02, lambda: stage.close(stage.followers))


def _last_followers(stage: Stage) -> None:
    """The leader is left with a bare majority. When the others ask for votes, it loses that too."""
    last = stage.followers[: stage.needed]
    stage.close(stage.followers[stage.needed :])

    def lose() -> None:
        stage.close(last)
        if stage.rng.random() < 0.7:
            stage.restart(last)

    stage.later(0.15, 0.4, lose)


def _stop(stage: Stage, stop: Callable[[int], None]) -> None:
    world, number = stage.cluster.world, stage.leader.number
    stop(number)
    stage.later(0.5 * stage.act.lasts, stage.act.lasts, lambda: stage.read_at(stage.leader))
    stage.undo.append(lambda: world.resume(number))
    if stage.rng.random() < 0.7:
        stage.close(stage.followers)


def _freeze(stage: Stage) -> None:
    _stop(stage, stage.cluster.world.pause)


def _suspend(stage: Stage) -> None:
    stage.cluster.oracle.judges_ages = False
    _stop(stage, stage.cluster.world.suspend)


def _turn_back(stage: Stage) -> None:
    """The leader is cut off, and its wall clock goes back a little, so that its lease seems younger."""
    stage.close(stage.followers)
    stage.later(0.1, 0.2, lambda: _jump(stage, stage.leader, -100))


def _late_timeout_now(stage: Stage) -> None:
    """The request to take over arrives when the leader has given the transfer up, and hears of no vote."""
    heir = stage.followers[0]

    def held(deliver: Heal) -> None:
        stage.stall(heir, stage.leader)
        stage.later(0.1, 0.3, deliver)

    stage.hold(TimeoutNow, stage.leader, heir, held)
    stage.transfer(heir, 0.03)


def _late_request(stage: Stage) -> None:
    """A follower's request for an index arrives when another node leads. A read waits at the old leader."""
    asker = stage.followers[0]

    def held(deliver: Heal) -> None:
        stage.stall(stage.leader, asker)
        stage.close(stage.followers[1:])
        stage.later(0.35, 0.45, lambda: stage.read_at(stage.leader))
        stage.later(0.45, 0.5, deliver)

    stage.hold(ReadRound, asker, stage.leader, held)
    stage.read_at(asker)


def _slow_heir(stage: Stage) -> None:
    """A new leader has not learned of the last commit, and needs long for the first entry of its term."""
    heir = stage.followers[0]

    def slow_down() -> bool:
        group = heir.driver.groups.get(stage.group.id) if heir.driver is not None else None
        if stage.is_over or stage.schedule.healthy or group is None:
            return True
        if group.engine.is_leader:
            for node in stage.cluster.others(heir):
                stage.undo.append(lambda n=node, was=node.seconds["wal"]: n.seconds.update(wal=was))  # type: ignore[misc]
                node.seconds["wal"] = (0.1, 0.2)
            stage.later(0.005, 0.05, lambda: stage.read_at(stage.followers[1]))
            stage.later(0.005, 0.05, lambda: stage.read_at(heir))
        return group.engine.is_leader

    stage.tamper(lambda _, __, sent: None if isinstance(sent, Commits) else sent)
    propose(stage.leader, stage.group, 1)
    stage.transfer(heir, 0.3)
    stage.rules.once.append(slow_down)


def _freeze_midway(stage: Stage) -> None:
    """The leader's process is frozen between a commit, which its followers learn, and the apply."""
    engine = stage.group.engine

    def freeze() -> bool:
        is_late = stage.is_over or stage.schedule.healthy
        if not is_late and engine.is_leader and engine.commit_index > engine.applied_index:
            _stop(stage, stage.cluster.world.pause) if stage.rng.random() < 0.3 else _pause(stage)
            return True
        return is_late

    propose(stage.leader, stage.group, 12)
    stage.rules.once.append(freeze)


def _pause(stage: Stage) -> None:
    world, number = stage.cluster.world, stage.leader.number
    world.pause(number)
    stage.undo.append(lambda: world.resume(number))
    stage.later(0.01, 0.02, lambda: stage.read_at(stage.leader))
    stage.later(0.03, 0.1, lambda: world.resume(number))


def propose(leader: SimNode, group: Group, count: int) -> None:
    """Entries without operations, whose commit the followers learn at once, as that of a Seal."""
    entry = encode_batch(leader.shard(group.id).time_ms() or WALL_MS, [])
    for _ in range(count):
        group.propose(entry, None, leader.monotonic() + 1, lambda _: None, notify_followers_now=True)


# ---- other faults --------------------------------------------------------------------------------------


def _switch(stage: Stage) -> None:
    """Switches the leases of one shard off, and on again, on each node at its own time."""
    cluster = stage.cluster
    unleased = cluster.unleased
    assert unleased is not None

    def change(how: Callable[[tuple[int, int]], None], number: int) -> None:
        how((number, stage.group.id))
        tell_wishes(cluster)

    for number in cluster.nodes:
        stage.later(0.0, 0.02, lambda number=number: change(unleased.add, number))  # type: ignore[misc]
        stage.undo.append(lambda number=number: change(unleased.discard, number))  # type: ignore[misc]


def _jump(stage: Stage, node: SimNode, by_ms: int) -> None:
    offsets = stage.cluster.world.wall_offset_ms
    offsets[node.number] = offsets.get(node.number, 0) + by_ms


def _wall_jump(stage: Stage) -> None:
    node, by_ms = stage.schedule.target(stage.act), stage.rng.choice((-3_600_000, -400, -60, 60, 400))
    _jump(stage, node, by_ms)
    stage.undo.append(lambda: _jump(stage, node, -by_ms))


def _quick_restart(stage: Stage) -> None:
    stage.restart([stage.schedule.target(stage.act)])


def _suspend_any(stage: Stage) -> None:
    world, number = stage.cluster.world, stage.schedule.target(stage.act).number
    stage.cluster.oracle.judges_ages = False
    world.suspend(number)
    stage.undo.append(lambda: world.resume(number))


def _no_promises(stage: Stage) -> None:
    """The followers do not read the request for a promise, like those of an earlier release."""
    stage.tamper(lambda _, __, sent: sent._replace(leased=()) if isinstance(sent, Heartbeats) else sent)


SCENES = {
    "desert": _desert,
    "proxy": _proxy,
    "last-followers": _last_followers,
    "freeze-leader": _freeze,
    "suspend-leader": _suspend,
    "turn-back": _turn_back,
    "late-timeout-now": _late_timeout_now,
    "late-request": _late_request,
    "slow-heir": _slow_heir,
    "freeze-midway": _freeze_midway,
}
OTHERS = {
    "switch-leases": _switch,
    "wall-jump": _wall_jump,
    "quick-restart": _quick_restart,
    "suspend": _suspend_any,
    "no-promises": _no_promises,
}
ACTS: dict[str, Fault] = {name: on_stage(play) for name, play in (SCENES | OTHERS).items()}
