"""Planted bugs of the cache: exactly once, restore, time, eviction."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

CACHE_BUGS = (
    Bug(
        "dedupe-off",
        "A repeated request is executed again: the comparison that detects the end of a result's record is"
        " reversed.",
        "docs/internals/state-machine.md#exactly-once",
        "An answer is lost, and the client repeats the request.",
        (
            Edit(
                "holdfast_node.cache.sessions",
                "        if known is None or known[1] < stamp_ms:\n",
                "        if known is None or known[1] > stamp_ms:\n",
            ),
        ),
    ),
    Bug(
        "dedupe-by-frame",
        "A frame is recorded only by its first operation. If that one is repeated in another frame, the"
        " other operations of this frame are executed again, or get the first one's answer.",
        "docs/internals/state-machine.md#exactly-once",
        "The answer to a frame with several operations is lost, and the client repeats them.",
        (
            Edit(
                "holdfast_node.cache.runs",
                "min(until, latest), space.stamp_ms)\n",
                "min(until, latest), space.stamp_ms)\n"
                "    head = ops[0] if ops else None\n"
                "    known = session.retry_result(head, head.check,"
                " space.stamp_ms) if type(head) is Op else None\n"
                "    if known is not None:\n"
                "        return [known] * len(ops)\n"
                "    first = _apply_in_order(space, sessions, session, ops[:1])\n"
                "    return first + [_apply_without_session(space, op) for op in ops[1:]]\n",
            ),
        ),
    ),
    Bug(
        "mark-ignored",
        "An operation below the client's acknowledged sequence, whose record was dropped, is executed again.",
        "docs/internals/state-machine.md#exactly-once",
        "A frame waits in a queue until its client has received the answer through another connection.",
        (
            Edit(
                "holdfast_node.cache.sessions",
                "        if op.sequence < self.mark:\n",
                "        if op.sequence < self.mark and op.sequence in self.applied:\n",
            ),
        ),
    ),
    Bug(
        "session-forgotten-early",
        "A session ends when the deadline of its first write has passed, although later writes extended it.",
        "docs/internals/state-machine.md#exactly-once",
        "An answer is lost, and the client repeats the request after a short-lived write of the session has"
        " passed.",
        (
            Edit(
                "holdfast_node.cache.sessions",
                "            heapq.heappush(self._wakes, (session.until, session_id))\n"
                "        elif until > session.until:\n"
                "            session.until = until\n"
                "        if answered_below",
                "            heapq.heappush(self._wakes, (session.until, session_id))\n"
                "        if answered_below",
            ),
        ),
    ),
    Bug(
        "callback-applies-twice",
        "If a caller's callback raises an exception, its entry does not count as applied, so this replica"
        " applies it again.",
        "D16",
        # Two edits, because writes.py would catch the caller's exception before it reaches the group.
        "A caller's callback fails. (A read inside a callback sees an index that is too low, with or"
        " without a failure.)",
        (
            Edit(
                "holdfast_raft.consensus.applier",
                "            engine.applied_index = index  # before any callback runs (D16)\n"
                "            if proposal is not None:\n"
                "                answer(proposal.done, _new(Applied, (index, term, result)))\n",
                "            if proposal is not None:\n"
                "                try:\n"
                "                    proposal.done(Applied(index, term, result))\n"
                "                except Exception:\n"
                '                    logger.exception("a caller\'s callback failed")\n'
                "                    self._node.mark(group)\n"
                "                    return 0\n"
                "            engine.applied_index = index\n",
            ),
            Edit(
                "holdfast_node.shard.writes",
                "            write.done(outcome, index)\n        except Exception:\n",
                "            write.done(outcome, index)\n        except RaftError:\n",
            ),
        ),
    ),
    Bug(
        "restore-order",
        "A restored state starts its CLOCK hand at the beginning, so it evicts other keys than a replica"
        " that was not restored.",
        "docs/internals/state-machine.md#entries-and-determinism",
        "A replica starts from a snapshot, or receives one, after an eviction.",
        (
            Edit(
                "holdfast_node.cache.encoding.snapshot",
                "        space.hand = head.hand\n",
                "        space.hand = space.hand\n",
            ),
        ),
    ),
    Bug(
        "expiry-by-local-clock",
        "An expiry entry also removes keys that are due by the replica's own wall clock, not only by the"
        " entry's timestamp.",
        "docs/internals/state-machine.md#time",
        "A node's wall clock jumps or drifts, or a key becomes due between the moments at which two"
        " replicas apply the entry.",
        (
            Edit(
                "holdfast_node.shard.shard",
                "    SET_POLICY,\n",
                "    EXPIRE,\n    SET_POLICY,\n",
            ),
            Edit(
                "holdfast_node.shard.shard",
                "            raise UnknownEntry(str(exc)) from exc\n",
                "            raise UnknownEntry(str(exc)) from exc\n"
                "        late, wall_ms = state._space.deadlines, self.clock.wall_ms()\n"
                "        if late.has_due(wall_ms) and data[0] == EXPIRE:\n"
                "            state._space.expire(late.due_keys(wall_ms, 1000))\n",
            ),
        ),
    ),
    Bug(
        "eviction-by-local-recency",
        "A read updates the recency of its keys immediately and only on its own replica, instead of through"
        " a log entry.",
        "docs/internals/state-machine.md#entries-and-determinism",
        "Reads at one replica while the memory budget is nearly full, followed by an eviction.",
        (
            Edit(
                "holdfast_node.eviction.driver",
                "from holdfast_node.cache.op import GET, Op\n",
                "from holdfast_node.cache.keyspace.eviction import touch_samples\n"
                "from holdfast_node.cache.op import GET, Op\n",
            ),
            Edit(
                "holdfast_node.eviction.driver",
                "                samples[key] = None\n",
                "                touch_samples(self._shard.state._space, (key,))\n",
            ),
        ),
    ),
)
