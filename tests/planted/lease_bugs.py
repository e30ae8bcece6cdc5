"""Planted bugs of leases."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit
from tests.planted.round_bugs import AT_ONCE, BARRIERS, LATE_REQUEST, READS

RULES, CLOCKS = (
    "docs/internals/replication.md#read-leases",
    "docs/internals/replication.md#what-leases-assume-of-clocks",
)
LEASES = "holdfast_raft.consensus.reads.leases"
GROUP, CANDIDACY = "holdfast_raft.consensus.group", "holdfast_raft.consensus.candidacy"
HEARTBEATS, TRANSFER = "holdfast_raft.node.heartbeats", "holdfast_raft.consensus.leader_transfer"

IS_RUNNING = "is_running = elapsed < until_elapsed and from_wall_ms <= wall_ms < until_wall_ms"
HOLDS = "leases.holds(self.id, self._others, self._led_since)"

LEASE_BUGS = (
    Bug(
        "promise-ends-with-connection",
        "A follower forgets its promise when the leader's connection is closed.",
        RULES,
        "A proxy closes the connections of a leader that goes on running.",
        (
            Edit(
                GROUP,
                "                self._election.lost_leader(",
                "                self._node.leases._promised_until.pop(self.id, None)\n"
                "                self._election.lost_leader(",
            ),
        ),
    ),
    Bug(
        "promise-forgotten-at-restart",
        "A process starts without promises.",
        RULES,
        "The leader's last follower restarts quickly while another one asks for votes.",
        (Edit(GROUP, "self._candidacy.keep_earlier_promise()", "pass  # no promise"),),
    ),
    Bug(
        "promise-assumed",
        "A leader takes its own length of a promise, and not the one in the reply.",
        RULES,
        "A follower promises nothing, like one of an earlier release, and then the leader is cut off.",
        (
            Edit(HEARTBEATS, "        if message.promise_ms:\n", "        if self._leases.wanted:\n"),
            Edit(HEARTBEATS, "accepted, message.promise_ms)", "accepted, int(1000 * PROMISE_S))"),
        ),
    ),
    Bug(
        "lease-from-before-the-switch",
        "A group whose leases were just switched on uses the promises that other groups have asked for.",
        RULES,
        "A leader of two groups is cut off while one has no leases, which are then switched on.",
        (Edit(LEASES, "request.groups.intersection(accepted),", "frozenset(accepted),  # requested or not"),),
    ),
    Bug(
        "lease-renewed-by-rounds",
        "A lease counts from `confirmed_at`, which read rounds raise too, although they renew no promise.",
        RULES,
        "A round is confirmed after the last heartbeat, and then a proxy closes the connections.",
        (
            Edit(
                GROUP,
                HOLDS,
                f"{HOLDS} or is_current and bool(leases._granted) and 0 < leadership._round_confirmed_at"
                " > self._node.clock.monotonic() - 0.27",
            ),
        ),
    ),
    Bug(
        "lease-from-the-reply",
        "A lease counts from the arrival of the reply, not from the sending of the heartbeat.",
        RULES,
        "Replies are slow, and the leader is cut off.",
        (
            Edit(LEASES, "request.elapsed + lease_ms / 1000", "self._clock.elapsed() + lease_ms / 1000"),
            Edit(LEASES, "request.wall_ms + lease_ms", "self._clock.wall_ms() + lease_ms"),
        ),
    ),
    Bug(
        "lease-after-failed-transfer",
        "A leader uses its lease again when a transfer has not ended in time.",
        RULES,
        "TimeoutNow arrives after the deadline of the transfer.",
        (
            Edit(
                TRANSFER,
                '            self.end(DeadlinePassed("the follower',
                "            if self._group.leadership is not None:\n"
                "                self._group.leadership.may_lease = True\n"
                '            self.end(DeadlinePassed("the follower',
            ),
        ),
    ),
    Bug(
        "sleepers-promise-nothing",
        "The shared exchange gives sleeping groups a lease, but only followers that are awake promise.",
        RULES,
        "A proxy closes the connections of a sleeping leader.",
        (Edit(HEARTBEATS, ".intersection(accepted))", ".intersection(accepted).difference(asleep))"),),
    ),
    Bug(
        "lease-before-apply",
        "A leader serves by its lease while it has committed entries that it has not applied.",
        RULES,
        "It tells its followers of a commit at once, as for a Seal, and is frozen before it has applied it.",
        (Edit(GROUP, " and engine.applied_index == engine.commit_index\n", "  # applied or not\n"),),
    ),
    Bug(
        "lease-before-own-entry",
        "A new leader serves by its lease before it has applied an entry of its own term.",
        RULES,
        "It has not learned of the last commit, and its first entry takes longer than a heartbeat.",
        (Edit(GROUP, "is_current = self.is_leader and engine.is_leader", "is_current = engine.is_leader"),),
    ),
    Bug(
        "lease-by-time-of-tick",
        "A leader judges its lease by the time of its latest heartbeat, and not after the read has arrived.",
        CLOCKS,
        "Its process is frozen for longer than the lease.",
        (
            Edit(
                LEASES,
                "        for peer in others:\n",
                "        for asked in self._requests.values():\n"
                "            elapsed, wall_ms = asked.elapsed, asked.wall_ms\n"
                "        for peer in others:\n",
            ),
        ),
    ),
    Bug(
        "lease-by-monotonic-clock",
        "A leader judges its lease only by the monotonic clock.",
        CLOCKS,
        "Its machine is suspended for longer than the lease.",
        (
            Edit(
                LEASES, IS_RUNNING, "is_running = self._clock.monotonic() < sent_at + PROMISE_S / (1 + DRIFT)"
            ),
        ),
    ),
    Bug(
        "lease-by-wall-clock",
        "A leader judges its lease only by the wall clock.",
        CLOCKS,
        "It is cut off, and its wall clock goes back.",
        (Edit(LEASES, IS_RUNNING, "is_running = from_wall_ms <= wall_ms < until_wall_ms"),),
    ),
    Bug(
        "lease-without-drift",
        "A lease lasts as long as its promises.",
        CLOCKS,
        "The leader's clock is slower than those of its followers, and it is cut off.",
        (Edit(LEASES, "promise_ms / (1 + DRIFT)", "promise_ms / 1"),),
    ),
    Bug(
        "request-feeds-lease",
        "A follower's request renews its promise, as the leader sees it.",
        READS,
        LATE_REQUEST,
        (
            Edit(
                BARRIERS,
                AT_ONCE,
                "            for sent_at_ns in list(self._node.leases._requests)[-1:]:\n"
                "                self._node.leases.handle_reply(follower, sent_at_ns, [group.id], 300)\n"
                f"{AT_ONCE}",
            ),
        ),
    ),
)
