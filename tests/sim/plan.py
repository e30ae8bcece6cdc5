"""The plan of a schedule: its profile, its faults and their times, made from a seed.

A plan determines the whole run. The faults are independent of each other and of the clients, so a shrinker
can omit any of them.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import NamedTuple

from holdfast_node.cache.policy import Policy
from holdfast_raft.consensus.log import LogLimits
from holdfast_raft.wal.wal import WalOptions


class Act(NamedTuple):
    """One fault.

    Attributes:
        at, lasts: seconds from the start of the schedule, and until it is healed.
        kind: a key of faults.FAULTS.
        target: a node. 0: the leader of the first group at that time.
        how: a random number for the details, see faults.py.
    """

    at: float
    lasts: float
    kind: str
    target: int
    how: int


class Workload(NamedTuple):
    """The behaviour of the clients.

    Attributes:
        clients: their number.
        reads: share of reads.
        levels: weights of the read levels linearizable, session, bounded and any.
        ttls: share of puts with a TTL.
        ttls_ms: possible TTLs.
        think_seconds: mean pause between two requests of a client.
        patience_seconds: possible time limits for a write with all its retries.
        attempt_seconds: how long a client waits for one answer.
        again: share of frames that arrive a second time, later and perhaps at another node.
        read_backs: share of acknowledged writes whose key is immediately read with a linearizable read.
    """

    clients: int = 3
    reads: float = 0.4
    levels: tuple[int, int, int, int] = (4, 3, 2, 1)
    ttls: float = 0.15
    think_seconds: float = 0.08
    patience_seconds: tuple[float, ...] = (0.8, 2.0)
    attempt_seconds: float = 0.3
    again: float = 0.08
    read_backs: float = 0.1
    ttls_ms: tuple[int, ...] = (20, 60, 200, 600)


class Profile(NamedTuple):
    """A kind of schedule.

    Attributes:
        faults: kinds of faults, with weights.
        acts: minimal and maximal number of faults.
        seconds: the time in which they start.
        coalesce, split: see SimNetwork.
        groups: possible numbers of groups of a node.
        policy: of the shards' caches.
        log_limits, wal: small values, so that snapshots and new segments are frequent.
        reshapes: kinds of reshapes.ACTS, with weights. Empty: the shard map does not change.
        reshape_acts: minimal and maximal number of them.
        placement_moves: kinds of reshapes.ACTS, with weights. Every second seed has some of them, too.
        settings: kinds of evictions.ACTS, with weights. Empty: the namespace keeps CLOCK and has no limits.
        consumers: kinds of consumers.ACTS, with weights. Empty: the namespace has no consumers.
        scenes: kinds of leases.SCENES and rounds.SCENES, with weights. A schedule has one, and only one in
            RESHAPES_EVERY has reshapes.
    """

    faults: dict[str, int]
    workload: Workload = Workload()
    acts: tuple[int, int] = (5, 9)
    seconds: float = 1.5
    coalesce: float = 0.2
    split: float = 0.1
    groups: tuple[int, ...] = (1, 2)
    policy: Policy = Policy()
    log_limits: LogLimits = LogLimits()
    wal: WalOptions = WalOptions(segment_bytes=32 << 10, segments_max=4)
    reshapes: dict[str, int] = {}  # noqa: RUF012 - never changed
    reshape_acts: tuple[int, int] = (6, 10)
    placement_moves: dict[str, int] = {}  # noqa: RUF012 - never changed
    settings: dict[str, int] = {}  # noqa: RUF012 - never changed
    consumers: dict[str, int] = {}  # noqa: RUF012 - never changed
    scenes: dict[str, int] = {}  # noqa: RUF012 - never changed


OFTEN = LogLimits(snapshot_after_bytes=700, trailing_bytes=0)
CRASHES = {
    "kill": 4, "power": 4, "kill-all": 1, "power-all": 2, "crash-loop": 1, "crash-point": 5,
    "crash-client": 1,
}  # fmt: skip
NETWORK = {"cut": 3, "isolate": 3, "stall": 4, "reset": 3, "slow-link": 2}

PROFILES = {
    "crashes": Profile({**CRASHES, "slow-disk": 2, "reset": 1}),
    "network": Profile({**NETWORK, "pause": 3, "transfer": 2, "power": 1, "slow-disk": 1}, seconds=1.8),
    "disk": Profile(
        {"eio": 3, "full": 3, "slow-disk": 4, "power": 3, "crash-point": 6, "isolate": 1, "snapshot": 2,
         "kill": 1},
        log_limits=LogLimits(snapshot_after_bytes=6000, trailing_bytes=1000),
        wal=WalOptions(segment_bytes=24 << 10, segments_max=2),
    ),
    "snapshots": Profile(
        {
            "snapshot": 4, "isolate": 4, "cut": 2, "power": 2, "kill": 2, "crash-point": 9, "transfer": 2,
            "slow-disk": 3, "slow-link": 2, "pause": 1, "reset": 3,
        },
        Workload(think_seconds=0.06, reads=0.3),
        log_limits=OFTEN,
        wal=WalOptions(segment_bytes=24 << 10, segments_max=2),
    ),
    "reads": Profile(
        {"isolate": 4, "stall": 4, "pause": 4, "transfer": 4, "slow-link": 3, "cut": 2, "kill": 1, "power": 1,
         "slow-disk": 1},
        Workload(reads=0.65, levels=(6, 2, 3, 1), think_seconds=0.05, read_backs=0.6),
    ),
    "cache": Profile(
        {
            "kill": 3, "power": 2, "transfer": 3, "clock": 5, "poison": 3, "callback": 4, "pause": 2,
            "isolate": 3, "reset": 2, "snapshot": 2, "crash-client": 1, "policy": 2,
        },
        Workload(
            reads=0.3, ttls=0.35, attempt_seconds=0.08, patience_seconds=(0.25, 0.6, 2.0)
        ),
        policy=Policy(budget_bytes=900),
        log_limits=LogLimits(snapshot_after_bytes=5000, trailing_bytes=0),
    ),
    "elections": Profile(
        {
            "transfer": 3, "ping-pong": 6, "kill": 3, "power": 3, "isolate": 4, "slow-link": 4,
            "slow-disk": 4, "stall": 3, "pause": 2, "crash-point": 2,
        },
        Workload(reads=0.25),
        acts=(8, 13),
        seconds=1.8,
    ),
    "wipe": Profile({"wipe": 4, "power": 3, "kill": 2, "isolate": 2, "pause": 1, "transfer": 1}),
}  # fmt: skip
PROFILES["mixed"] = Profile(
    {kind: 1 for profile in PROFILES.values() for kind in profile.faults},
    Workload(reads=0.45, ttls=0.25, patience_seconds=(0.4, 2.0)),
    acts=(6, 11),
    seconds=1.8,
    groups=(2, 3),
    policy=Policy(budget_bytes=1500),
    log_limits=OFTEN,
    wal=WalOptions(segment_bytes=24 << 10, segments_max=3),
)

SPREAD = tuple(PROFILES)
"""The profiles of a campaign that selects none."""
PROFILES["reshape"] = Profile(
    {
        **CRASHES, **NETWORK, "pause": 3, "slow-disk": 3, "eio": 1, "full": 1, "transfer": 4, "snapshot": 3,
    },
    Workload(think_seconds=0.06, ttls=0.2, patience_seconds=(0.8, 2.0, 4.0)),
    acts=(5, 9),
    seconds=3.2,
    groups=(1, 2, 2),
    log_limits=LogLimits(snapshot_after_bytes=4000, trailing_bytes=1000),
    wal=WalOptions(segment_bytes=48 << 10, segments_max=3),
    reshapes={
        "split": 4, "merge": 4, "move": 5, "move-two": 1, "cancel": 4, "at-phase": 7, "old-word": 2,
        "late-copy": 2,
    },
    reshape_acts=(8, 12),
    placement_moves={"move-placement": 3, "cancel-placement": 1},
)  # fmt: skip
PROFILES["eviction"] = Profile(
    {"kill": 2, "power": 2, "isolate": 3, "stall": 1, "pause": 1, "slow-disk": 4, "transfer": 5,
     "snapshot": 3, "cut": 2},
    Workload(think_seconds=0.04, reads=0.35, ttls=0.05, patience_seconds=(0.8, 2.0, 4.0)),
    seconds=3.0,
    groups=(1, 2),
    log_limits=LogLimits(snapshot_after_bytes=4000, trailing_bytes=0),
    wal=WalOptions(segment_bytes=48 << 10, segments_max=3),
    reshapes={"split": 4, "merge": 4, "move": 1},
    reshape_acts=(3, 6),
    settings={"evict-by": 5, "noevict": 2, "budget": 1, "limit": 2},
)  # fmt: skip
PROFILES["queues"] = Profile(
    {"kill": 3, "power": 3, "power-all": 1, "isolate": 3, "stall": 1, "pause": 2, "slow-disk": 2,
     "transfer": 3, "snapshot": 3},
    Workload(think_seconds=0.035, reads=0.1, ttls=0.2, patience_seconds=(0.2, 0.8, 2.0), read_backs=0.0),
    acts=(4, 7),
    seconds=3.0,
    groups=(1, 2),
    log_limits=LogLimits(snapshot_after_bytes=4000, trailing_bytes=0),
    wal=WalOptions(segment_bytes=48 << 10, segments_max=3),
    reshapes={"split": 4, "merge": 4, "move": 2, "at-phase": 1},
    reshape_acts=(5, 8),
    consumers={"crash-worker": 1, "table-down": 2},
)  # fmt: skip
PROFILES["readers"] = PROFILES["queues"]  # with workers that hold leases
PROFILES["time"] = Profile(  # all clocks are right
    {"pause-and-lead": 5, "pause": 2, "transfer": 3, "slow-disks": 4, "slow-link": 4, "kill": 2,
     "power-all": 1, "isolate": 2, "stall": 1},
    Workload(reads=0.55, levels=(8, 1, 1, 1), ttls=0.5, think_seconds=0.06, ttls_ms=(60, 200, 600, 1500)),
    seconds=3.0,
    reshapes={"split": 4, "merge": 5, "move": 2, "at-phase": 2},
    reshape_acts=(4, 7),
)  # fmt: skip
PROFILES["idempotency"] = Profile(
    {"kill": 3, "power": 3, "power-all": 2, "isolate": 3, "pause": 3, "slow-disk": 2, "transfer": 2,
     "snapshot": 3},
    Workload(reads=0.1, think_seconds=0.07, attempt_seconds=0.15, again=0.2, read_backs=0.0),
    seconds=3.5,
    log_limits=LogLimits(snapshot_after_bytes=4000, trailing_bytes=0),
    wal=WalOptions(segment_bytes=48 << 10, segments_max=3),
    reshapes={"split": 4, "merge": 5, "move": 2},
    reshape_acts=(5, 8),
)  # fmt: skip
PROFILES["sparse"] = Profile(  # groups often sleep when a fault begins
    {"isolate": 4, "stall": 4, "silence": 8, "pause": 3, "cut": 1, "transfer": 1, "power": 1},
    Workload(think_seconds=0.15, levels=(1, 1, 3, 1), ttls=0.05),
    acts=(4, 6),
    seconds=5.0,
    groups=(4, 6),
)
PROFILES["hangs"] = Profile(
    {"hung-disk": 8, "power": 2, "kill": 1, "transfer": 2, "snapshot": 2, "isolate": 1, "pause": 1},
    Workload(think_seconds=0.2),
    acts=(6, 9),
    seconds=12.0,
    log_limits=LogLimits(snapshot_after_bytes=4000, trailing_bytes=0),
)
PROFILES["restarts"] = Profile(
    {"start-by-wrong-clock": 1, "unsynced-name": 2},
    Workload(reads=0.2, ttls=0.4, ttls_ms=(600, 1500)),
    acts=(3, 3),
    seconds=3.0,
    log_limits=OFTEN,
)
PROFILES["tails"] = Profile({"replace-tail": 3, "slow-link": 1}, groups=(1,), acts=(5, 7))
PROFILES["leases"] = Profile(
    {"switch-leases": 6, "wall-jump": 3, "quick-restart": 2, "suspend": 1, "pause": 1, "no-promises": 2,
     "slow-link": 4, "slow-disk": 1, "transfer": 1, "reset": 1},
    Workload(clients=1, reads=0.75, levels=(1, 0, 0, 0), think_seconds=0.04, again=0.0, read_backs=0.3,
             attempt_seconds=0.12),
    acts=(2, 3),
    seconds=0.4,
    groups=(1, 1, 2),
    reshapes={"split": 3, "merge": 3, "move": 2},
    reshape_acts=(2, 3),
    scenes={"desert": 2, "proxy": 4, "last-followers": 3, "freeze-leader": 1, "suspend-leader": 1,
            "turn-back": 1, "late-timeout-now": 2, "late-request": 2, "slow-heir": 1, "freeze-midway": 1},
)  # fmt: skip
PROFILES["rounds"] = PROFILES["leases"]._replace(
    faults={"quick-restart": 1, "pause": 1, "slow-link": 4, "slow-disk": 1, "transfer": 1, "reset": 1},
    acts=(1, 2),
    groups=(1, 2),
    reshapes={},
    scenes={"desert": 1, "late-request": 1, "slow-heir": 1, "freeze-midway": 1, "unaware": 1,
            "late-confirmation": 1, "late-index": 1, "stale-tail": 1},
)  # fmt: skip
RESHAPES_EVERY = 19

# Replicas of the schedules in a campaign that selects no number.
REPLICAS = (3, 3, 5, 3, 1, 3, 5, 3)


NEEDS_PEERS = frozenset(NETWORK) | {
    "transfer", "ping-pong", "wipe", "clock", "pause-and-lead", "silence", "start-by-wrong-clock",
    "replace-tail",
}  # fmt: skip
SURE = frozenset(("power", "cut", "isolate", "stall", "silence", "slow-disk", "slow-link"))
"""Faults that work in any state of the cluster. A schedule has at least three of them."""


class Plan(NamedTuple):
    """The profile, faults and fault times of one run.

    `clients` and `seconds` are the profile's, unless a shrinker has reduced them.

    groups: number of groups of a node. pieces: how entries are sent, see schedule.PIECES.
    """

    seed: int
    profile: str
    replicas: int
    acts: tuple[Act, ...]
    clients: int
    seconds: float
    groups: int
    pieces: int


def has_reshapes(profile: Profile, seed: int) -> bool:
    """Whether the schedule runs whole nodes, whose shards change."""
    return bool(profile.reshapes) and not (profile.scenes and seed % RESHAPES_EVERY)


def make_plan(seed: int, profile: str | None = None, replicas: int | None = None) -> Plan:
    """The plan of a seed. The seed also chooses the profile and the number of replicas, unless they are
    given.
    """
    replicas = replicas or REPLICAS[seed // (len(SPREAD) if profile is None else 1) % len(REPLICAS)]
    profile = profile or SPREAD[seed % len(SPREAD)]
    what = PROFILES[profile]
    if what.scenes or NEEDS_PEERS.issuperset(what.faults):
        replicas = max(replicas, 3)
    rng = random.Random(f"{seed}/plan/{profile}/{replicas}")
    kinds = {kind: w for kind, w in what.faults.items() if replicas > 1 or kind not in NEEDS_PEERS}
    sure = {kind: weight for kind, weight in kinds.items() if kind in SURE} or kinds

    def act(kinds: dict[str, int]) -> Act:
        return Act(
            at=round(rng.uniform(0.15, what.seconds), 4),
            lasts=round(rng.choice((0.02, 0.1, 0.3, 0.5, 0.8)) * rng.uniform(0.5, 1.3), 4),
            kind=rng.choices(list(kinds), list(kinds.values()))[0],
            target=rng.choice((0, rng.randint(1, replicas), rng.randint(1, replicas))),
            how=rng.getrandbits(30),
        )

    if what.scenes:
        return _plan_of_scene(seed, profile, replicas, act, rng)
    acts = [act(sure) for _ in range(3)] + [act(kinds) for _ in range(rng.randint(*what.acts) - 3)]
    if what.reshapes:
        acts += [act(what.reshapes) for _ in range(rng.randint(*what.reshape_acts))]
    if what.placement_moves and seed % 2:
        acts += [act(what.placement_moves) for _ in range(rng.randint(1, 4))]
    if what.settings:
        acts += [act(what.settings) for _ in range(rng.randint(2, 5))]
    if what.consumers:
        acts += [act(what.consumers) for _ in range(rng.randint(2, 4))]
    shape = random.Random(f"{seed}/shape")
    groups, pieces = shape.choice(what.groups), shape.randrange(3)
    return Plan(
        seed, profile, replicas, tuple(sorted(acts)), what.workload.clients, what.seconds, groups, pieces
    )


def _plan_of_scene(
    seed: int, profile: str, replicas: int, act: Callable[[dict[str, int]], Act], rng: random.Random
) -> Plan:
    """The other acts begin around the scene, and end with it at the latest."""
    what, groups = PROFILES[profile], rng.choice(PROFILES[profile].groups)
    others = [act(what.faults) for _ in range(rng.randint(*what.acts))]
    at = rng.choice((0.16, 0.16, 0.16, 0.62 if groups > 1 else 0.25))  # late: the idle group sleeps
    if has_reshapes(what, seed):
        at, groups = 0.62, 2  # a move needs the nodes' first reports
        others += [act(what.reshapes) for _ in range(rng.randint(*what.reshape_acts))]
    at, lasts = round(at + rng.uniform(0, 0.075), 4), round(rng.uniform(0.4, 0.6), 4)
    acts = [act(what.scenes)._replace(at=at, lasts=lasts)]
    for other in others:
        begin = round(at + rng.uniform(-0.15, 0.1), 4)
        acts.append(other._replace(at=begin, lasts=round(min(other.lasts, at + lasts - begin), 4)))
    return Plan(seed, profile, replicas, tuple(sorted(acts)), 1, what.seconds, groups, rng.randrange(3))


def as_words(plan: Plan) -> str:
    """The parts of a plan that a shrinker can change, on one line."""
    acts = ";".join(f"{a.at},{a.lasts},{a.kind},{a.target},{a.how}" for a in plan.acts)
    return f"{plan.clients} {plan.seconds} {acts}"


def from_words(plan: Plan, words: str) -> Plan:
    """The plan from the output of `as_words`. Raises ValueError."""
    clients, seconds, acts = words.split(" ")
    read = []
    for act in acts.split(";") if acts else []:
        at, lasts, kind, target, how = act.split(",")
        read.append(Act(float(at), float(lasts), kind, int(target), int(how)))
    return plan._replace(clients=int(clients), seconds=float(seconds), acts=tuple(read))
