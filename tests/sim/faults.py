"""The faults that a schedule can cause, and how each is healed.

A fault is a function of (schedule, act). It does the damage and returns the function that heals it. None
means that there was nothing to damage; then the fault does not count.
"""

from __future__ import annotations

import errno
import itertools
import random
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

from holdfast_node.cache.encoding.commands import Run, encode_batch
from holdfast_node.cache.policy import Eviction, Policy
from holdfast_raft.simulation import MachineGone, SimDisk, usual_seconds

from tests.sim.book import WALL_MS

if TYPE_CHECKING:
    from tests.sim.cluster import SimNode
    from tests.sim.plan import Act
    from tests.sim.schedule import Schedule

Heal = Callable[[], None]
Fault = Callable[["Schedule", "Act"], Heal | None]


def _nothing() -> None: ...


def _kill(schedule: Schedule, act: Act) -> Heal | None:
    node = schedule.target(act)
    if node.driver is None:
        return None
    node.kill()
    return lambda: schedule.start(node)


def _power(schedule: Schedule, act: Act) -> Heal | None:
    """Cuts the power of a machine: unsynced data can be lost. The process may already have ended.

    In half of the cases the peers see no closed connection, because a dead machine sends nothing.
    """
    node, cluster = schedule.target(act), schedule.cluster
    lanes = [
        lane
        for other in cluster.others(node)
        for lane in ((node.number, other.number), (other.number, node.number))
    ]
    if act.how % 2:
        for source, target in lanes:
            cluster.network.stall(source, target)
    node.lose_power()

    def heal() -> None:
        for source, target in lanes:
            cluster.network.unstall(source, target)
        schedule.start(node)

    return heal


def _all(how: Callable[[SimNode], None]) -> Fault:
    def fire(schedule: Schedule, act: Act) -> Heal | None:
        nodes = list(schedule.cluster.nodes.values())
        if not any(node.driver for node in nodes):
            return None
        for node in nodes:
            how(node)

        def heal() -> None:
            for node in nodes:
                schedule.start(node)

        return heal

    return fire


def _crash_loop(schedule: Schedule, act: Act) -> Heal | None:
    """Ends a node several times before it has finished its start."""
    node, rng = schedule.target(act), random.Random(act.how)
    if node.driver is None:
        return None

    def again(left: int) -> None:
        node.lose_power() if rng.random() < 0.5 else node.kill()
        if left:
            schedule.later(rng.uniform(0.001, 0.02), lambda: schedule.start(node))
            schedule.later(rng.uniform(0.02, 0.2), lambda: again(left - 1))

    again(rng.randint(2, 4))
    return lambda: schedule.start(node)


def _crash_point(schedule: Schedule, act: Act) -> Heal | None:
    """Ends a node just before or after one of its next disk calls. This can happen during a start, and
    repeatedly.
    """
    node, rng = schedule.target(act), random.Random(act.how)
    disk = node.disk
    if node.driver is None or disk.fail is not None or disk.after is not None:
        return None

    def arm(calls: tuple[str, ...], folders: tuple[str, ...], left: int) -> None:
        after, power = rng.random() < 0.5, rng.random() < 0.7

        def reached(what: str, path: str) -> None:
            nonlocal left
            if what not in calls or not path.startswith(folders):
                return
            left -= 1
            if left > 0:
                return
            disk.fail = disk.after = None
            schedule.fired["crash-point"] += 1
            place = call_site()
            schedule.crash_points.add((place, "after" if after else "before"))
            schedule.trace(
                f"node {node.number} ends {'after' if after else 'before'} {what} {path} at {place}"
            )
            node.lose_power() if power else node.kill()
            schedule.later(act.lasts, lambda: schedule.start(node))
            if not power and rng.random() < 0.6:  # the machine fails shortly after the process
                schedule.later(act.lasts + rng.uniform(0.005, 0.1), node.lose_power)
                schedule.later(act.lasts + 0.12, lambda: schedule.start(node))
            elif rng.random() < 0.5:
                arm(NAMES, (rng.choice(("wal", "snapshots")),), rng.choice((1, 1, 2, 3)))
            raise MachineGone

        if after:
            disk.after = reached
        else:
            disk.fail = reached

    schedule.fired["crash-point"] -= 1  # counted when it happens
    if rng.random() < 0.3:
        node.lose_power() if rng.random() < 0.5 else node.kill()
        arm(CHANGES, ("wal", "snapshots"), rng.choice((1, 2, 3, 4, 6)))
        schedule.start(node)
    else:
        calls = rng.choice((CHANGES, *((call,) for call in CHANGES)))
        arm(calls, (rng.choice(("wal", "snapshots")),), rng.choice((1, 1, 2, 3, 6)))
    return _nothing


NAMES = ("create", "rename", "unlink", "sync_dir")
ROOMY = SimDisk(random.Random(0)).space
CHANGES = ("write", "sync", *NAMES)
READS = frozenset(("open", "read"))


def call_site() -> str:
    """module:line of the code that made the current disk call, outside the simulated disk."""
    frame = sys._getframe(1)
    while "/sim" in frame.f_code.co_filename:
        assert frame.f_back is not None
        frame = frame.f_back
    return f"{frame.f_code.co_filename.rsplit('/', 1)[-1]}:{frame.f_lineno}"


def _pause(schedule: Schedule, act: Act) -> Heal | None:
    """Pauses a process (SIGSTOP), or several, depending on `how`."""
    cluster = schedule.cluster
    first = schedule.target(act)
    nodes = [first] if act.how % 4 else [n for n in cluster.nodes.values() if n is not first]
    nodes = [node for node in nodes if node.driver is not None]
    if not nodes:
        return None
    for node in nodes:
        cluster.world.pause(node.number)

    def heal() -> None:
        for node in nodes:
            cluster.world.resume(node.number)

    return heal


def _pause_and_lead(schedule: Schedule, act: Act) -> Heal | None:
    """Pauses a process, and then gives it all leaderships while it still applies old entries."""
    node, world = schedule.target(act), schedule.cluster.world
    if node.driver is None:
        return None
    world.pause(node.number)

    def hand_over() -> None:
        for other in schedule.cluster.others(node):
            for group in list(other.driver.groups.values()) if other.driver is not None else ():
                if group.is_leader and node.number in group.members and not world.is_paused(other.number):
                    group.transfer(node.number, other.monotonic() + 0.5, lambda _: None)

    def heal() -> None:
        world.resume(node.number)
        schedule.later(0.005, hand_over)

    return heal


def _cut(schedule: Schedule, act: Act) -> Heal | None:
    a, b = schedule.pair(act)
    if a == b:
        return None
    schedule.cluster.network.cut(a, b)
    return lambda: schedule.cluster.network.heal(a, b)


def _isolate(schedule: Schedule, act: Act) -> Heal | None:
    node, cluster = schedule.target(act), schedule.cluster
    if len(cluster.nodes) == 1:
        return None
    with_it = cluster.others(node)[: len(cluster.nodes) // 2] if act.how % 3 == 0 else []
    rest = cluster.others(node, *with_it)
    pairs = [(inside.number, outside.number) for inside in [node, *with_it] for outside in rest]
    for a, b in pairs:
        cluster.network.cut(a, b)

    def heal() -> None:
        for a, b in pairs:
            cluster.network.heal(a, b)

    return heal


def _stall(schedule: Schedule, act: Act) -> Heal | None:
    """Drops all messages silently: in one direction of one link, or all that a node sends or receives.

    `silence` drops both directions, so a leader does not hear of its successor.
    """
    node, cluster = schedule.target(act), schedule.cluster
    others = [other.number for other in cluster.others(node)]
    if not others:
        return None
    if act.how % 3 == 0:
        others = others[act.how % len(others) :][:1]
    outward = act.how % 2 == 0
    lanes = [(node.number, o) if outward else (o, node.number) for o in others]
    if act.kind == "silence":
        lanes += [(target, source) for source, target in lanes]
    for source, target in lanes:
        cluster.network.stall(source, target)

    def heal() -> None:
        for source, target in lanes:
            cluster.network.unstall(source, target)

    return heal


def _reset(schedule: Schedule, act: Act) -> Heal | None:
    """Resets the connections of a node up to three times. Messages in flight are lost."""
    node, cluster = schedule.target(act), schedule.cluster
    others = cluster.others(node)
    if not others or node.driver is None:
        return None

    def again(left: int) -> None:
        for other in others:
            cluster.network.reset(node.number, other.number)
        if left:
            schedule.later(0.05, lambda: again(left - 1))

    again(act.how % 3)
    return _nothing


def _slow_link(schedule: Schedule, act: Act) -> Heal | None:
    a, b = schedule.pair(act)
    if a == b:
        return None
    seconds = ((0.0001, 0.05), (0.03, 0.09), (0.1, 0.2))[act.how % 3]
    lanes = [(a, b), (b, a)] if act.how % 2 else [(a, b)]
    links, notice = schedule.cluster.network.link_seconds, schedule.cluster.network
    for lane in lanes:
        links[lane] = seconds
    notice.notice_seconds = (0.0, 0.3) if act.how % 5 == 0 else notice.notice_seconds

    def heal() -> None:
        for lane in lanes:
            links.pop(lane, None)
        notice.notice_seconds = (0.0, 0.0)

    return heal


def _slow_disk(schedule: Schedule, act: Act) -> Heal | None:
    node = schedule.target(act)
    thread = ("wal", "files")[act.how % 2]
    node.seconds[thread] = ((0.005, 0.03), (0.05, 0.1), (0.2, 0.4))[act.how % 3]

    def heal() -> None:
        node.seconds[thread] = usual_seconds()[thread]

    return heal


def _hung_disk(schedule: Schedule, act: Act) -> Heal | None:
    """Lets no job of one thread, or of both, end for up to 10 s: on one node, or on all."""
    world, rng = schedule.cluster.world, random.Random(act.how)
    nodes = list(schedule.cluster.nodes.values()) if rng.random() < 0.2 else [schedule.target(act)]
    threads = rng.choice((("wal",), ("files",), ("wal", "files"), ("wal", "files")))
    until = world.now + rng.choice((1.5, 4.0, 6.0, 10.0))
    for place in itertools.product((node.number for node in nodes), threads):
        world.hangs_until[place] = max(until, world.hangs_until.get(place, 0.0))
    return _nothing


def _slow_disks(schedule: Schedule, act: Act) -> Heal | None:
    """Slows down the WALs of all nodes: reads are confirmed as before, but entries commit late."""
    nodes = schedule.cluster.nodes.values()
    for node in nodes:
        node.seconds["wal"] = (0.2, 0.5)

    def heal() -> None:
        for node in nodes:
            node.seconds["wal"] = usual_seconds()["wal"]

    return heal


def _eio(schedule: Schedule, act: Act) -> Heal | None:
    """Lets one of the next writes, syncs or renames fail. The process ends, and the page cache no longer
    matches the disk.
    """
    node, rng = schedule.target(act), random.Random(act.how)
    disk, faulty = node.disk, schedule.cluster.oracle.disk_faulty
    if node.driver is None or disk.fail is not None or disk.after is not None:
        return None
    left, reads = rng.randint(1, 6), rng.random() < 0.3

    def fail(what: str, path: str) -> None:
        nonlocal left
        if (what in READS) != reads or (reads and not path.startswith("snapshots")):
            return
        left -= 1
        if left == 0:
            schedule.fired["eio"] += 1
            faulty.add(node.number)
            if path.startswith("wal"):
                schedule.failed_wals.add(node.number)
            raise OSError(errno.EIO, "Input/output error", path)

    disk.fail = fail
    schedule.fired["eio"] -= 1  # counted when the call fails

    def heal() -> None:
        disk.fail = None
        if node.driver is None or node.number in schedule.failed_wals:
            node.lose_power()
            schedule.start(node)
        faulty.discard(node.number)

    return heal


def _full(schedule: Schedule, act: Act) -> Heal | None:
    """Fills the disk, up to a few kB. In half of the cases the node restarts, because only a start always
    needs space. Half of these restarts follow a power loss.
    """
    node = schedule.target(act)
    disk = node.disk
    disk.space = disk.used() + act.how % 3 * 3000
    if act.how % 2 == 0:
        if act.how % 4:
            node.lose_power()
        else:
            node.kill()
        schedule.later(0.02, lambda: schedule.start(node))
    elif node.driver is not None:
        for group in node.driver.groups.values():
            group.want_snapshot()
    refusals = disk.refusals
    schedule.fired["full"] -= 1  # counted when a call found no space

    def heal() -> None:
        # A node that lacks space does not try calls that cannot succeed.
        is_short = node.driver is not None and node.wal.disk_full
        schedule.fired["full"] += is_short or disk.refusals > refusals
        disk.space = ROOMY

    return heal


def _transfer(schedule: Schedule, act: Act) -> Heal | None:
    cluster = schedule.cluster
    fired = False
    for node in cluster.nodes.values():
        for group in cluster.groups:
            if node.driver is not None and group in node.driver.groups and node.group(group).is_leader:
                to = act.target or None
                node.group(group).transfer(to, node.monotonic() + 0.5, lambda _: None)
                fired = True
    return _nothing if fired else None


def _ping_pong(schedule: Schedule, act: Act) -> Heal | None:
    """Moves the leadership away and back while replies to the first term are still in flight."""
    cluster = schedule.cluster
    number = min(cluster.groups)
    first = cluster.leader(number)
    if first is None:
        return None
    others = [node for node in cluster.others(first) if node.driver is not None and node.machines]
    if len(others) < 2:
        return None
    second = others.pop(act.how % len(others))
    links = cluster.network.link_seconds
    for slow in others:
        links[slow.number, first.number] = (0.1, 0.25)

    def transfer(node: SimNode, to: SimNode) -> None:
        if node.driver is not None and number in node.driver.groups:  # otherwise it was wiped in the meantime
            node.group(number).transfer(to.number, node.monotonic() + 0.3, lambda _: None)

    schedule.later(0.01, lambda: transfer(first, second))
    schedule.later(0.03 + act.how % 5 * 0.02, lambda: transfer(second, first))

    def heal() -> None:
        for slow in others:
            links.pop((slow.number, first.number), None)

    return heal


def _snapshot(schedule: Schedule, act: Act) -> Heal | None:
    """Takes a snapshot now, on one node or on all."""
    cluster = schedule.cluster
    nodes = list(cluster.nodes.values()) if act.how % 2 else [schedule.target(act)]
    groups = [group for node in nodes if node.driver for group in node.driver.groups.values()]
    for group in groups:
        group.want_snapshot()
    return _nothing if groups else None


def _clock(schedule: Schedule, act: Act) -> Heal | None:
    """Lets the wall clocks of a minority jump and drift, sometimes that of the next leader."""
    cluster = schedule.cluster
    minority = (len(cluster.nodes) - 1) // 2
    if not minority:
        return None
    number = (schedule.plan.seed + act.how % minority) % len(cluster.nodes) + 1
    offsets = cluster.world.wall_offset_ms
    jump = (-3_600_000, -1500, -300, 300, 1500, 60_000, 3_600_000)[act.how % 7]

    def leap() -> None:
        offsets[number] = offsets.get(number, 0) + jump

    if act.how % 2:
        leap()
    else:
        for group in cluster.groups:
            leader = cluster.leader(group)
            if leader is not None and leader.number != number:
                leader.group(group).transfer(number, leader.monotonic() + 0.3, lambda _: None)
        schedule.later(0.002 + act.how % 11 * 0.001, leap)

    def drift(left: int) -> None:
        offsets[number] = offsets.get(number, 0) + 10
        if left:
            schedule.later(0.05, lambda: drift(left - 1))

    drift(10)
    return _nothing


def _start_by_wrong_clock(schedule: Schedule, act: Act) -> Heal | None:
    """Ends all processes. A bare majority starts first, and one of its clocks is slow."""
    cluster = schedule.cluster
    nodes = list(cluster.nodes.values())
    majority = len(nodes) // 2 + 1
    cluster.world.wall_offset_ms[nodes[0].number] = -3_600_000
    for node in nodes:
        node.kill()

    def start(some: list[SimNode]) -> None:
        for node in some:
            schedule.start(node)

    def start_rest_when_led() -> None:
        if cluster.leader(min(cluster.groups)) is None:
            schedule.later(0.02, start_rest_when_led)
        else:
            start(nodes[majority:])

    def heal() -> None:
        start(nodes[:majority])
        start_rest_when_led()

    return heal


def _unsynced_name(schedule: Schedule, act: Act) -> Heal | None:
    """Ends a process just after it has named a snapshot. It restarts, and soon its machine fails."""
    node = schedule.target(act)
    disk = node.disk

    def renamed(what: str, path: str) -> None:
        if what != "rename" or not path.startswith("snapshots"):
            return
        disk.after = None
        node.kill()
        node.seconds["files"] = (0.1, 0.2)  # removing the older snapshot would sync the folder
        schedule.later(0.01, lambda: schedule.start(node))
        schedule.later(0.08, node.lose_power)
        schedule.later(0.1, lambda: schedule.start(node))
        raise MachineGone

    def arm() -> None:
        if disk.after is None:
            disk.after = renamed
        else:
            schedule.later(0.1, arm)

    arm()
    return _nothing


def _replace_tail(schedule: Schedule, act: Act) -> Heal | None:
    """A leader is cut off with entries of its own. It returns while a write waits for slow followers."""
    cluster = schedule.cluster
    group = min(cluster.groups)
    old = cluster.leader(group)
    if old is None:
        return None
    for other in cluster.others(old):
        cluster.network.cut(old.number, other.number, closed_by=old.number)
    entry = encode_batch(old.shard(group).time_ms() or WALL_MS, [])
    for _ in range(30):
        old.group(group).propose(entry, None, old.monotonic() + 1, lambda _: None)
    is_over = False

    def return_when_a_write_waits() -> None:
        if is_over:
            return
        heir = cluster.leader(group)
        if heir is not None and heir is not old:
            for node in cluster.others(heir):
                node.seconds["wal"] = (0.05, 0.1)
            if heir.group(group).journal.durable_index > heir.group(group).commit_index:
                cluster.rejoin(old)
                return
        schedule.later(0.005, return_when_a_write_waits)

    def heal() -> None:
        nonlocal is_over
        is_over = True
        cluster.rejoin(old)
        for node in cluster.nodes.values():
            node.seconds["wal"] = usual_seconds()["wal"]

    return_when_a_write_waits()
    return heal


def _poison(schedule: Schedule, act: Act) -> Heal | None:
    """Appends an entry with invalid operations. All replicas must give the same answer and continue."""
    cluster = schedule.cluster
    group = min(cluster.groups)
    leader = cluster.leader(group)
    if leader is None:
        return None
    garbage = (b"", b"\xff" * 9, b"\x08\x01", b"\x08\x05\x12\x01k\xa2\x06\x03abc")[act.how % 4]
    stamp_ms = leader.shard(group).time_ms() or WALL_MS
    entry = encode_batch(stamp_ms, [Run((b"", b"p" * 16)[act.how % 2], act.how % 3, [garbage, garbage])])
    leader.group(group).propose(entry, None, leader.monotonic() + 1, lambda _: None)
    return _nothing


def _callback(schedule: Schedule, act: Act) -> Heal | None:
    """Lets the callbacks of the next answers raise."""
    for client in schedule.clients:
        client.failing_callbacks += 1 + act.how % 3
    return _nothing


def _crash_client(schedule: Schedule, act: Act) -> Heal | None:
    schedule.clients[act.how % len(schedule.clients)].begin()
    return _nothing


def _policy(schedule: Schedule, act: Act) -> Heal | None:
    """Changes the settings: nodes that start from now on have another budget, or never evict."""
    cluster = schedule.cluster
    cluster.policy = (Policy(600), Policy(900, Eviction.NOEVICT), Policy(2500))[act.how % 3]
    node = schedule.target(act)
    node.kill()
    return lambda: schedule.start(node)


def _wipe(schedule: Schedule, act: Act) -> Heal | None:
    """Deletes the disks of a minority. Such a node has no replicas and must not act as if it had."""
    cluster = schedule.cluster
    node = schedule.target(act)
    if len({*cluster.wiped, node.number}) > (len(cluster.nodes) - 1) // 2:
        return None
    node.kill()
    cluster.wiped.setdefault(node.number, node.disk)
    node.disk = SimDisk(random.Random(act.how))
    node.notes = SimDisk(random.Random(act.how))
    return lambda: schedule.start(node)


FAULTS: dict[str, Fault] = {
    "kill": _kill,
    "power": _power,
    "kill-all": _all(lambda node: node.kill()),
    "power-all": _all(lambda node: node.lose_power()),
    "crash-loop": _crash_loop,
    "crash-point": _crash_point,
    "pause": _pause,
    "pause-and-lead": _pause_and_lead,
    "cut": _cut,
    "isolate": _isolate,
    "stall": _stall,
    "silence": _stall,
    "reset": _reset,
    "slow-link": _slow_link,
    "slow-disk": _slow_disk,
    "hung-disk": _hung_disk,
    "slow-disks": _slow_disks,
    "eio": _eio,
    "full": _full,
    "transfer": _transfer,
    "ping-pong": _ping_pong,
    "snapshot": _snapshot,
    "clock": _clock,
    "start-by-wrong-clock": _start_by_wrong_clock,
    "unsynced-name": _unsynced_name,
    "replace-tail": _replace_tail,
    "poison": _poison,
    "callback": _callback,
    "crash-client": _crash_client,
    "policy": _policy,
    "wipe": _wipe,
}
